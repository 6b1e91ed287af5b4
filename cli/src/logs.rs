//! Logging setup: the filter, the format (text or JSON) and the destination (standard error or a
//! file).
//!
//! SIGHUP reopens the file, for logrotate, and reloads `log` from `node.toml`.

mod file;

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

use clap::Args as ClapArgs;
use quorate_node::config::{LogFormat, NodeConfig};
use quorate_tools::log_filter::{USUAL, parse};
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::prelude::*;
use tracing_subscriber::{Registry, reload};

use self::file::LogFile;
use crate::exit::Failure;

/// Overrides `log` in the configuration.
const VARIABLE: &str = "RUST_LOG";

/// Logging options. They override the configuration.
#[derive(Debug, ClapArgs)]
pub(crate) struct LogArgs {
    /// Log as text, or as one JSON object per line (json) [default: `log_format` in the
    /// configuration, or text]
    #[arg(long, value_name = "FORMAT")]
    log_format: Option<LogFormat>,
    /// Log to this file; SIGHUP reopens it [default: `log_file` in the configuration, or standard
    /// error]
    #[arg(long, value_name = "FILE")]
    log_file: Option<PathBuf>,
}

/// Handles to the reloadable parts of the logger.
pub(crate) struct Logs {
    filter: reload::Handle<Targets, Registry>,
    file: Option<LogFile>,
}

/// Installs the logger.
///
/// # Errors
/// `log` in the configuration is not a valid filter.
pub(crate) fn start(args: &LogArgs, config: &NodeConfig) -> Result<Logs, Failure> {
    let (filter, handle) = reload::Layer::new(wanted(config)?.0);
    let path = args.log_file.as_ref().or(config.log_file.as_ref());
    let file = path.and_then(|path| LogFile::start(path.clone()));
    let writer = match &file {
        Some(file) => BoxMakeWriter::new(file.clone()),
        None => BoxMakeWriter::new(io::stderr),
    };
    let layer = tracing_subscriber::fmt::layer()
        .with_writer(writer)
        .with_ansi(file.is_none() && io::stderr().is_terminal())
        .log_internal_errors(false);
    let layer = match args.log_format.or(config.log_format).unwrap_or_default() {
        LogFormat::Text => layer.boxed(),
        LogFormat::Json => layer.json().boxed(),
    };
    // This fails only on a second call, which would be a harmless bug.
    let _ = tracing_subscriber::registry().with(filter).with(layer).try_init();
    Ok(Logs { filter: handle, file })
}

/// Returns the effective filter and its source text.
fn wanted(config: &NodeConfig) -> Result<(Targets, String), Failure> {
    let variable = std::env::var(VARIABLE).ok().filter(|text| !text.is_empty());
    if let Some(text) = variable
        && let Ok(filter) = text.parse()
    {
        return Ok((filter, format!("{text} ({VARIABLE})")));
    }
    let text = config.log.as_deref().unwrap_or(USUAL);
    Ok((parse(text).map_err(Failure::usage)?, text.into()))
}

impl Logs {
    /// Spawns a thread that handles SIGHUP. `config` is the file to reload.
    pub(crate) fn obey(self, config: PathBuf) {
        let listen = || -> io::Result<(Runtime, Signal)> {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
            let hang_up = {
                let _inside = runtime.enter();
                signal(SignalKind::hangup())?
            };
            Ok((runtime, hang_up))
        };
        let listening = listen().and_then(|(runtime, mut hang_up)| {
            let obey = move || {
                runtime.block_on(async {
                    while hang_up.recv().await.is_some() {
                        self.renew(&config);
                    }
                });
            };
            std::thread::Builder::new().name("hang-up".into()).spawn(obey)
        });
        if let Err(error) = listening {
            tracing::warn!("SIGHUP will not reopen the log: {error}");
        }
    }

    /// Reopens the file, reloads the filter, and logs the result.
    fn renew(&self, config: &Path) {
        let place = match &self.file {
            Some(file) => {
                file.reopen();
                format!("the log goes to {}, reopened", file.path().display())
            }
            None => "the log goes to standard error".into(),
        };
        let config = NodeConfig::read(config).map_err(Failure::usage);
        match config.and_then(|config| wanted(&config)) {
            Ok((filter, text)) => {
                // This fails only while the process is exiting.
                let _ = self.filter.reload(filter);
                tracing::info!("SIGHUP: {place}, and has {text}");
            }
            Err(why) => tracing::warn!("SIGHUP: {place}; `log` stays as it was: {why}"),
        }
    }
}
