//! Direct writes through the io_uring that also flushes.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::io::Errno;

use crate::medium::direct::{DirectWriter, OnWritten, Pages, WriteOutcome};
use crate::medium::disk_file::DiskFile;
use crate::medium::uring::{Uring, Write};

pub(crate) struct UringWriter {
    uring: Arc<Uring>,
    /// Writes that were submitted, and writes that have ended. A quick one ends before it counts as submitted.
    started: AtomicU64,
    ended: Arc<AtomicU64>,
    on_end: Arc<dyn Fn(io::Result<()>) + Send + Sync>,
}

impl UringWriter {
    pub(crate) fn new(uring: Arc<Uring>, on_written: OnWritten) -> Self {
        let ended = Arc::new(AtomicU64::new(0));
        let count = ended.clone();
        Self {
            uring,
            started: AtomicU64::new(0),
            ended,
            on_end: Arc::new(move |result| {
                count.fetch_add(1, Ordering::Relaxed);
                on_written(outcome_of(result));
            }),
        }
    }
}

impl DirectWriter<DiskFile> for UringWriter {
    fn start(&self, file: DiskFile, offset: u64, pages: Arc<Pages>) {
        self.uring.write(Write {
            file,
            offset,
            pages,
            on_end: self.on_end.clone(),
        });
        self.started.fetch_add(1, Ordering::Relaxed);
    }

    fn poll(&self, wait: bool) {
        if !wait {
            return self.uring.reap();
        }
        // Not for later writes: under load each one starts the next.
        let started = self.started.load(Ordering::Relaxed);
        let has_ended = || self.ended.load(Ordering::Relaxed) >= started;
        self.uring.wait_until(has_ended);
    }
}

/// An error of the ring itself has no number, and is final: the kernel may still make the write.
fn outcome_of(result: io::Result<()>) -> WriteOutcome {
    let Err(error) = result else {
        return WriteOutcome::Durable;
    };
    match Errno::from_io_error(&error) {
        Some(Errno::AGAIN | Errno::INTR | Errno::CANCELED) => WriteOutcome::Incomplete,
        Some(Errno::INVAL | Errno::OPNOTSUPP) => WriteOutcome::Unsupported,
        _ => WriteOutcome::Failed(error),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;
    use crate::medium::disk::Disk;
    use crate::medium::{Dir, File};

    #[test]
    fn only_an_error_of_the_disk_or_the_ring_is_final() {
        let of = |errno: Errno| outcome_of(Err(errno.into()));
        for errno in [Errno::AGAIN, Errno::INTR, Errno::CANCELED] {
            assert!(matches!(of(errno), WriteOutcome::Incomplete), "{errno}");
        }
        for errno in [Errno::IO, Errno::NOSPC, Errno::ROFS] {
            assert!(matches!(of(errno), WriteOutcome::Failed(_)), "{errno}");
        }
        let of_ring = io::Error::new(io::ErrorKind::WouldBlock, io::Error::from(Errno::AGAIN));
        assert!(matches!(outcome_of(Err(of_ring)), WriteOutcome::Failed(_)));
    }

    #[test]
    fn a_write_reaches_the_file_unless_the_kernel_refuses_its_offset() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = Disk::new(dir.path()).create("f", 16384).expect("created");
        let Some(uring) = Uring::start().ok().filter(|_| file.takes_direct_writes()) else {
            eprintln!("skipped: no direct writes in {}", dir.path().display());
            return;
        };
        let (report, outcomes) = mpsc::channel();
        let on_written = move |outcome| report.send(outcome).expect("the test waits");
        let writer = UringWriter::new(Arc::new(uring), Arc::new(on_written));
        let mut pages = Arc::new(Pages::with_capacity(8192));
        let mut write = |offset| {
            let unshared = Arc::get_mut(&mut pages).expect("the writer has dropped it");
            unshared.fill(&[7; 5000]);
            writer.start(file.clone(), offset, pages.clone());
            writer.poll(true);
            outcomes.try_recv().expect("reported")
        };
        assert!(matches!(write(4096), WriteOutcome::Durable));
        let mut found = [1; 8192];
        file.read_at(4096, &mut found).expect("read");
        assert!(found[..5000] == [7; 5000] && found[5000..] == [0; 3192]);
        // Some file systems make a write at such an offset through the page cache.
        let outcome = write(1);
        assert!(
            matches!(outcome, WriteOutcome::Unsupported | WriteOutcome::Durable),
            "{outcome:?}"
        );
    }
}
