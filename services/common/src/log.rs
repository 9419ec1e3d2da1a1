//! The log of a server: its options, and its lines on standard error as text or JSON.
//!
//! Logging never blocks and never fails: lines that the reader does not take are dropped and
//! counted.

use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;

use clap::{Args, ValueEnum};
use tracing::Level;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};

use crate::queue::Queue;

/// The options of a command line for the log.
#[derive(Clone, Debug, Args)]
#[command(about = None, long_about = None)]
pub struct LogOptions {
    /// The log filter: a level such as `warn`, or a filter such as `info,ringraft=debug` [default:
    /// RUST_LOG, or info]
    #[arg(long, value_name = "FILTER")]
    log: Option<String>,
    /// How to write the log to standard error
    #[arg(long, value_enum, value_name = "FORMAT", default_value_t = Format::Text)]
    log_format: Format,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Format {
    Text,
    Json,
}

/// The running log.
#[derive(Debug)]
pub struct Log {
    queue: Queue,
    format: Format,
}

impl LogOptions {
    /// Runs `work` with the log as the global `tracing` subscriber, and returns the exit code of
    /// the process. An error of `work` is the last line, after the name of the `program`. `level`
    /// holds if neither `--log` nor `RUST_LOG` is given.
    ///
    /// # Panics
    /// The process has a global subscriber already.
    pub fn run(
        &self,
        program: &str,
        level: Level,
        work: impl FnOnce(&Log) -> Result<(), String>,
    ) -> ExitCode {
        let fail = |text: &str, code| {
            // If standard error is closed, the exit code has to do.
            let _ = io::stderr().write_all(self.log_format.line(Level::ERROR, text).as_bytes());
            ExitCode::from(code)
        };
        let filter = match self.filter(level) {
            Ok(filter) => filter,
            Err(error) => return fail(&error, 2),
        };
        let log = match Log::start(filter, self.log_format) {
            Ok(log) => log,
            Err(error) => {
                return fail(
                    &format!("{program}: cannot start the log thread: {error}"),
                    1,
                );
            }
        };
        match work(&log) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                log.write(Level::ERROR, &format!("{program}: {error}"));
                ExitCode::FAILURE
            }
        }
    }

    fn filter(&self, level: Level) -> Result<EnvFilter, String> {
        if let Some(text) = &self.log {
            return parse_filter(text).map_err(|error| format!("--log {text:?}: {error}"));
        }
        // The variable may be meant for another program, so a bad one does not end this one.
        let variable = std::env::var(EnvFilter::DEFAULT_ENV).ok();
        let filter = variable.filter(|text| !text.is_empty());
        let filter = filter.and_then(|text| EnvFilter::try_new(text).ok());
        Ok(filter.unwrap_or_else(|| EnvFilter::new(level.as_str())))
    }
}

/// A single word that is no level would be the name of a module, and turn all others off.
fn parse_filter(text: &str) -> Result<EnvFilter, Box<dyn std::error::Error>> {
    for part in text.split(',').filter(|part| !part.contains('=')) {
        part.trim().parse::<LevelFilter>().map_err(|_| {
            format!(
                "{part:?} is no level; use off, error, warn, info, debug, trace or MODULE=LEVEL"
            )
        })?;
    }
    Ok(EnvFilter::try_new(text)?)
}

impl Log {
    fn start(filter: EnvFilter, format: Format) -> io::Result<Self> {
        let dropped =
            move |count| format.line(Level::WARN, &format!("{count} log lines were dropped"));
        let queue = Queue::start(io::stderr(), dropped)?;
        let writer = queue.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_writer(move || writer.clone())
            // Otherwise it reports its own errors with a macro that panics if standard error is
            // closed.
            .log_internal_errors(false);
        match format {
            Format::Text => subscriber.with_ansi(io::stderr().is_terminal()).init(),
            Format::Json => subscriber.json().flatten_event(true).init(),
        }
        Ok(Self { queue, format })
    }

    /// Writes a warning that no filter hides.
    pub fn line(&self, text: &str) {
        self.write(Level::WARN, text);
    }

    fn write(&self, level: Level, text: &str) {
        self.queue.send(self.format.line(level, text).into());
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        self.queue.drain();
    }
}

impl Format {
    /// A line that is no `tracing` event.
    fn line(self, level: Level, text: &str) -> String {
        match self {
            Self::Text => format!("{text}\n"),
            Self::Json => {
                let mut now = String::new();
                // A string takes everything.
                let _ = SystemTime.format_time(&mut Writer::new(&mut now));
                let line = serde_json::json!({ "timestamp": now, "level": level.as_str(), "message": text });
                format!("{line}\n")
            }
        }
    }
}
