//! Writes log lines to standard error from a separate thread.
//!
//! Invariant: logging neither blocks nor fails. If standard error is closed or its disk is full, or if
//! [`MAX_QUEUED_LINES`] are queued, lines are dropped and counted; the count follows the next line that can be
//! written.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

/// Capacity of the queue for a slow reader.
const MAX_QUEUED_LINES: usize = 4096;
/// At the end of the process, time limit for writing the queued lines.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

enum Item {
    Line(Vec<u8>),
    /// Signals that all earlier lines are written or dropped.
    Flush(SyncSender<()>),
}

/// The log. On drop, it waits briefly for the last lines.
pub struct Log {
    lines: Lines,
}

/// Accepts whole lines for the log. Writing never fails.
#[derive(Clone)]
pub struct Lines {
    to: SyncSender<Item>,
    lost: Arc<AtomicU64>,
}

impl Log {
    pub fn start() -> io::Result<Self> {
        Self::start_on(io::stderr())
    }

    fn start_on(out: impl Write + Send + 'static) -> io::Result<Self> {
        // Any thread -> log thread. If the queue is full, the line is dropped.
        let (to, items) = sync_channel(MAX_QUEUED_LINES);
        let lost = Arc::new(AtomicU64::new(0));
        let thread_lost = lost.clone();
        std::thread::Builder::new()
            .name("log".into())
            .spawn(move || write_out(&items, out, &thread_lost))?;
        Ok(Self {
            lines: Lines { to, lost },
        })
    }

    pub fn lines(&self) -> Lines {
        self.lines.clone()
    }

    /// Writes one line.
    pub fn line(&self, text: &str) {
        self.lines.send(format!("{text}\n").into_bytes());
    }
}

impl Lines {
    fn send(&self, line: Vec<u8>) {
        if self.to.try_send(Item::Line(line)).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Write for Lines {
    /// `tracing-subscriber` writes each event with one call.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.send(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write_out(items: &Receiver<Item>, mut out: impl Write, lost: &AtomicU64) {
    for item in items {
        match item {
            Item::Line(line) => {
                if out.write_all(&line).is_err() {
                    lost.fetch_add(1, Ordering::Relaxed);
                    continue;
                }
                let missing = lost.swap(0, Ordering::Relaxed);
                if missing > 0 && writeln!(out, "{missing} log lines were dropped").is_err() {
                    lost.fetch_add(missing, Ordering::Relaxed);
                }
            }
            Item::Flush(done) => {
                let _ = done.send(()); // The receiver may have timed out.
            }
        }
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        let (done, written) = sync_channel(1);
        // If the queue is full or the reader is stuck, the last lines are lost.
        if self.lines.to.try_send(Item::Flush(done)).is_ok() {
            let _ = written.recv_timeout(FLUSH_TIMEOUT);
        }
    }
}
