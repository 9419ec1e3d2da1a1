//! Direct writes through the io_uring that also flushes.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::io::Errno;

use crate::backend::direct::{DirectWriter, OnWritten, Pages, WriteOutcome};
use crate::backend::disk_file::DiskFile;
use crate::backend::uring::{Uring, Write};

pub(crate) struct UringWriter {
    uring: Arc<Uring>,
    /// Writes that were submitted, and writes that have ended. A quick one ends before it counts as
    /// submitted.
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
        // The last two end a write whose submitter has exited.
        Some(Errno::AGAIN | Errno::INTR | Errno::CANCELED | Errno::FAULT) => {
            WriteOutcome::Incomplete
        }
        Some(Errno::INVAL | Errno::OPNOTSUPP) => WriteOutcome::Unsupported,
        _ => WriteOutcome::Failed(error),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::mpsc;

    use super::*;
    use crate::backend::disk::Disk;
    use crate::backend::{Dir, File};
    use crate::tests::skip;

    #[test]
    fn only_an_error_of_the_disk_or_the_ring_is_final() {
        let of = |errno: Errno| outcome_of(Err(errno.into()));
        for errno in [Errno::AGAIN, Errno::INTR, Errno::CANCELED, Errno::FAULT] {
            assert_matches!(of(errno), WriteOutcome::Incomplete, "{errno}");
        }
        for errno in [Errno::IO, Errno::NOSPC, Errno::ROFS] {
            assert_matches!(of(errno), WriteOutcome::Failed(_), "{errno}");
        }
        let of_ring = io::Error::new(io::ErrorKind::WouldBlock, io::Error::from(Errno::AGAIN));
        assert_matches!(outcome_of(Err(of_ring)), WriteOutcome::Failed(_));
    }

    /// Writes 5,000 sevens to a file of zeros, and returns the outcome and the file. Skips the test
    /// where there are no direct writes.
    fn write_at(offset: u64) -> Option<(WriteOutcome, DiskFile)> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = Disk::new(dir.path()).create("f", 16384).expect("created");
        let Some(uring) = Uring::start(Some("7.3.0"))
            .ok()
            .filter(|_| file.takes_direct_writes())
        else {
            skip("the temporary directory has no direct writes through io_uring");
            return None;
        };
        let (report, outcomes) = mpsc::channel();
        let on_written = move |outcome| report.send(outcome).expect("the test waits");
        let writer = UringWriter::new(Arc::new(uring), Arc::new(on_written));
        let mut pages = Pages::with_capacity(8192);
        pages.fill(&[7; 5000]);
        let pages = Arc::new(pages);
        writer.start(file.clone(), offset, pages.clone());
        writer.poll(true);
        assert_eq!(Arc::strong_count(&pages), 1, "the writer has dropped them");
        Some((outcomes.try_recv().expect("reported"), file))
    }

    #[test]
    fn a_write_reaches_the_file() {
        let Some((outcome, file)) = write_at(4096) else {
            return;
        };
        assert_matches!(outcome, WriteOutcome::Durable);
        let mut found = [1; 8192];
        file.read_at(4096, &mut found).expect("read");
        assert!(found[..5000] == [7; 5000] && found[5000..] == [0; 3192]);
    }

    #[test]
    fn a_write_that_the_kernel_refuses_is_unsupported() {
        let Some((outcome, file)) = write_at(1) else {
            return;
        };
        let direct = file.direct().expect("it has direct I/O");
        if rustix::io::pwrite(direct, &[7], 1) != Err(Errno::INVAL) {
            return skip("the temporary directory takes direct writes at any offset");
        }
        assert_matches!(outcome, WriteOutcome::Unsupported);
    }
}
