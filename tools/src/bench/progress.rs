//! Benchmark progress: a bar on a terminal, otherwise plain lines.

use std::cell::RefCell;
use std::io::{self, IsTerminal, Write};
use std::rc::Rc;
use std::time::Duration;

use super::plan::Load;
use super::report::Tally;
use crate::clock;
use crate::output::thousands;

/// The refresh interval of the progress bar.
const BAR: Duration = Duration::from_millis(250);
/// The interval between progress lines without a terminal.
const LINE: Duration = Duration::from_secs(5);

/// Shows progress until the future is dropped or aborted. With `--json`, it prints only to a
/// terminal.
pub(crate) async fn show(tally: Rc<RefCell<Tally>>, load: Load) {
    let is_terminal = io::stderr().is_terminal();
    if load.json && !is_terminal {
        return;
    }
    let begun = clock::now();
    let whole = load.warmed() + load.measured();
    let bar = is_terminal.then(|| crate::progress::bar(whole.as_millis() as u64));
    let (mut last, mut at) = (0, begun);
    loop {
        tokio::time::sleep(if bar.is_some() { BAR } else { LINE }).await;
        let now = clock::now();
        let (done, errors) = (tally.borrow().done(), tally.borrow().error_count());
        let rate = (done - last) as f64 / (now - at).as_secs_f64();
        (last, at) = (done, now);
        let elapsed = now - begun;
        let phase = if elapsed < load.warmed() { "warming up" } else { "measuring" };
        let errors = match errors {
            0 => String::new(),
            errors => format!(", {} errors", thousands(errors)),
        };
        let text = format!("{phase}: {} ops/s{errors}", thousands(rate as u64));
        match &bar {
            Some(bar) => {
                bar.set_position((elapsed.min(whole)).as_millis() as u64);
                bar.set_message(text);
            }
            None => {
                let line =
                    format!("{:.0} of {:.0} s, {text}", elapsed.as_secs_f64(), whole.as_secs_f64());
                let _ = writeln!(io::stderr(), "{line}");
            }
        }
    }
}
