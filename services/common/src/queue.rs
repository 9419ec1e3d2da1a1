//! Writes log lines from a separate thread.
//!
//! Invariant: logging neither blocks nor fails. If the output is closed or its disk is full, or if
//! [`MAX_QUEUED_LINES`] are queued, lines are dropped and counted; the count follows the next line
//! that can be written.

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

/// Accepts whole lines. Writing never fails.
#[derive(Clone, Debug)]
pub(crate) struct Queue {
    to: SyncSender<Item>,
    lost: Arc<AtomicU64>,
}

impl Queue {
    /// `dropped` makes the line that reports a number of dropped lines.
    pub(crate) fn start(
        out: impl Write + Send + 'static,
        dropped: impl Fn(u64) -> String + Send + 'static,
    ) -> io::Result<Self> {
        // Any thread -> log thread. If the queue is full, the line is dropped.
        let (to, items) = sync_channel(MAX_QUEUED_LINES);
        let lost = Arc::new(AtomicU64::new(0));
        let thread_lost = lost.clone();
        std::thread::Builder::new()
            .name("log".into())
            .spawn(move || write_out(&items, out, &thread_lost, dropped))?;
        Ok(Self { to, lost })
    }

    pub(crate) fn send(&self, line: Vec<u8>) {
        if self.to.try_send(Item::Line(line)).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Waits briefly for the queued lines. If the queue is full or the reader is stuck, they may be
    /// lost.
    pub(crate) fn drain(&self) {
        let (done, written) = sync_channel(1);
        if self.to.try_send(Item::Flush(done)).is_ok() {
            let _ = written.recv_timeout(FLUSH_TIMEOUT);
        }
    }
}

impl Write for Queue {
    /// `tracing-subscriber` writes each event with one call.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.send(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write_out(
    items: &Receiver<Item>,
    mut out: impl Write,
    lost: &AtomicU64,
    dropped: impl Fn(u64) -> String,
) {
    for item in items {
        match item {
            Item::Line(line) => {
                if out.write_all(&line).is_err() {
                    lost.fetch_add(1, Ordering::Relaxed);
                    continue;
                }
                let missing = lost.swap(0, Ordering::Relaxed);
                if missing > 0 && out.write_all(dropped(missing).as_bytes()).is_err() {
                    lost.fetch_add(missing, Ordering::Relaxed);
                }
            }
            Item::Flush(done) => {
                let _ = done.send(()); // The receiver may have timed out.
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn a_stuck_reader_costs_lines_and_learns_how_many() {
        let (mut reader, writer) = io::pipe().expect("a pipe");
        let queue = Queue::start(writer, |count| format!("{count}\n")).expect("a thread");
        let (line, sent) = (format!("{}\n", "x".repeat(1000)), 2 * MAX_QUEUED_LINES);
        (0..sent).for_each(|_| queue.send(line.clone().into()));
        drop(queue);
        let mut text = String::new();
        reader.read_to_string(&mut text).expect("text");
        let written = text.matches(&line).count();
        let dropped: usize = text
            .lines()
            .filter_map(|line| line.parse::<usize>().ok())
            .sum();
        assert!(dropped > 0);
        assert_eq!(written + dropped, sent);
    }
}
