//! Progress of long operations on standard error: a bar on a terminal, otherwise plain lines.

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};

use crate::clock;
use crate::output::thousands;

/// The interval between progress lines without a terminal.
const LINE: Duration = Duration::from_secs(5);
/// The minimum time between two updates of the bar.
const REDRAW: Duration = Duration::from_millis(50);

/// Shows how many keys are done.
pub struct Progress {
    doing: &'static str,
    bar: Option<ProgressBar>,
    unit: &'static str,
    is_quiet: bool,
    total: u64,
    start: Instant,
    last_print: Instant,
}

impl Progress {
    /// Starts a display for `total` keys, where 0 means unknown. With `json`, it prints only to a
    /// terminal.
    pub fn new(doing: &'static str, total: u64, json: bool) -> Progress {
        let is_terminal = io::stderr().is_terminal();
        let bar = is_terminal.then(|| bar(total.max(1)));
        Progress {
            doing,
            bar,
            unit: "keys",
            is_quiet: json && !is_terminal,
            total,
            start: clock::now(),
            last_print: clock::now(),
        }
    }

    /// Counts something other than keys.
    pub fn counting(mut self, unit: &'static str) -> Progress {
        self.unit = unit;
        self
    }

    /// Sets the number of keys processed.
    pub fn at(&mut self, keys: u64) {
        let unit = self.unit;
        let text = |doing: &str, total: u64| match total {
            0 => format!("{doing} {} {unit}", thousands(keys)),
            total => {
                let left = self.start.elapsed().as_secs_f64() * total.saturating_sub(keys) as f64
                    / keys.max(1) as f64;
                format!(
                    "{doing} {} of {} {unit}, {left:.0} s left",
                    thousands(keys),
                    thousands(total)
                )
            }
        };
        match &self.bar {
            Some(_) if self.last_print.elapsed() < REDRAW => {}
            Some(bar) => {
                self.last_print = clock::now();
                bar.set_position(keys.min(self.total.max(1)));
                bar.set_message(text(self.doing, self.total));
            }
            None if self.is_quiet || self.last_print.elapsed() < LINE => {}
            None => {
                self.last_print = clock::now();
                let _ = writeln!(io::stderr(), "{}", text(self.doing, self.total));
            }
        }
    }
}

/// A bar with a message beside it.
pub(crate) fn bar(length: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{bar:30} {msg}");
    ProgressBar::new(length).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}
