//! Lends the append stage to the thread `disk` for each turn that may wait for the disk. Consensus
//! and the network go on meanwhile, as they do beside a thread `append`.
//!
//! ```text
//!   thread node ── Wait::Disk, or the end ──▶ thread disk ── Wait::Flushes ──▶ pool
//!   (Lender)    ◀───── after the flush ────── (Borrower)  ◀───────────────────
//! ```
//!
//! The loan is the quick path in front of `offload.rs`. On a slow disk every batch takes this path,
//! which therefore has no lock and no allocation. The simulator asserts that the thread `disk`
//! waits for no flush (`sim/capacity/many_groups`).
//!
//! The stage moves in its box, so its log and its watermarks keep a single writer. All wakers of
//! the stage lead to the thread `node`.
//!
//! # The thread of each call
//!
//! A disk counts as *quick* while the log's latest flush is recent, and both that flush and the
//! running flush take a small fraction of an election timeout (`flow/append/mod.rs`).
//!
//! | `Wait` | the write | thread |
//! |---|---|---|
//! | `Never` | copies records into the page cache of a quick disk | consensus |
//! | `Disk` | may wait for one request: a vote, a purge, or any write to a slow disk | `disk` or `append` |
//! | `Flushes` | may wait for whole flushes: a new segment, a truncation | a pool; with a single group, `disk` or `append` |
//!
//! | call | thread |
//! |---|---|
//! | taking or requesting the next segment, with `statfs`; truncating, replacing, purging and closing the log; ending a loss recovery | `disk`, or its pool |
//! | writing records, votes, the commit index and the tail marker to the page cache, which can wait for a page or for ext4's journal | consensus on a quick disk; otherwise `disk`, which also takes the records' page faults |
//! | issuing a direct write, which can wait for ext4's journal | consensus, or `ringraft-submit` where the kernel needs it; a worker of the kernel after a request of 20 ms |
//! | the last `close` or `munmap` of a removed segment, which frees its space | the journal's thread, or the one that prepares segments |
//! | `fstat` and `close` of a full segment, `madvise` of an idle one | consensus: these calls need no disk request |
//! | reading old entries for a peer | `transfer` reads them ahead |
//! | reading through the map: the newest 4 MiB, the entries that a new leader's followers compare, and, with `Threads::Shared` or a driver, the entries to apply | consensus |
//!
//! So consensus still blocks if a quick disk stops suddenly, or if the kernel has evicted a page
//! that a read in the last row needs. A page that `disk` copies into the journal can block
//! consensus too.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ringbuf::Waker;
use storage::{Dir, Mailbox, SharedDisk};

use crate::error::Fault;
use crate::flow::append::{Append, Wait};
use crate::runtime::scheduler::{Agent, LongTurns};

/// The stage on its way between the two threads.
struct Loan<D: Dir> {
    lent: Mailbox<Append<D>>,
    returned: Mailbox<Append<D>>,
    has_lender_ended: AtomicBool,
    borrower: Waker,
}

/// The append stage as the thread of consensus runs it.
pub(crate) struct Lender<D: Dir = SharedDisk> {
    /// `None` while the stage is lent.
    stage: Option<Box<Append<D>>>,
    loan: Arc<Loan<D>>,
}

/// A group's part on the thread `disk`. The borrower ends after the lender, and closes the log.
pub(crate) struct Borrower<D: Dir = SharedDisk> {
    /// The stage stays between turns only for a long turn, or after a fault.
    stage: Option<Box<Append<D>>>,
    /// What the stage's next write has to wait for.
    needed: Wait,
    loan: Arc<Loan<D>>,
}

/// `borrower` wakes the thread `disk`.
pub(crate) fn split<D: Dir>(stage: Append<D>, borrower: Waker) -> (Lender<D>, Borrower<D>) {
    let loan = Arc::new(Loan {
        lent: Mailbox::new(),
        returned: Mailbox::new(),
        has_lender_ended: AtomicBool::new(false),
        borrower,
    });
    let borrower = Borrower {
        stage: None,
        needed: Wait::Never,
        loan: loan.clone(),
    };
    let stage = Some(Box::new(stage));
    (Lender { stage, loan }, borrower)
}

impl<D: Dir> Lender<D> {
    pub(crate) fn finish(&mut self, now_us: u64) -> Result<usize, Fault> {
        if self.stage.is_none() {
            self.stage = self.loan.returned.take();
        }
        self.stage.as_mut().map_or(Ok(0), |it| it.finish(now_us))
    }

    pub(crate) fn write_or_lend(&mut self, now_us: u64) -> Result<usize, Fault> {
        let Some(stage) = &mut self.stage else {
            return Ok(0);
        };
        let (work, needed) = stage.write(now_us, Wait::Never)?;
        if let Some(stage) = self.stage.take_if(|_| needed > Wait::Never && work == 0) {
            self.loan.lent.put(stage);
            self.loan.borrower.wake();
        }
        Ok(work)
    }

    /// On a slow disk, the borrower starts the flushes.
    pub(crate) fn flush_if_quick(&mut self, now_us: u64) -> Result<usize, Fault> {
        let stage = self.stage.as_mut().filter(|it| it.is_disk_quick(now_us));
        stage.map_or(Ok(0), |it| it.flush(now_us))
    }

    #[cfg(feature = "sim")]
    pub(crate) fn is_lent(&self) -> bool {
        self.stage.is_none()
    }

    pub(crate) fn has_work(&mut self) -> bool {
        match &mut self.stage {
            Some(stage) => stage.has_work(),
            None => !self.loan.returned.is_empty(),
        }
    }

    pub(crate) fn deadline_us(&self) -> u64 {
        self.stage.as_ref().map_or(u64::MAX, |it| it.deadline_us())
    }

    pub(crate) fn release_memory(&mut self) {
        if let Some(stage) = &mut self.stage {
            stage.release_memory();
        }
    }
}

/// Outside its runs with many groups, the simulator lends no stage, and checks the log directly.
#[cfg(feature = "sim")]
impl<D: Dir> std::ops::Deref for Lender<D> {
    type Target = Append<D>;

    fn deref(&self) -> &Append<D> {
        self.stage.as_ref().expect("the stage is not lent")
    }
}

#[cfg(feature = "sim")]
impl<D: Dir> std::ops::DerefMut for Lender<D> {
    fn deref_mut(&mut self) -> &mut Append<D> {
        self.stage.as_mut().expect("the stage is not lent")
    }
}

impl<D: Dir> Drop for Lender<D> {
    fn drop(&mut self) {
        if let Some(stage) = self.stage.take().or_else(|| self.loan.lent.take()) {
            self.loan.returned.put(stage);
        }
        self.loan.has_lender_ended.store(true, Ordering::Release);
        self.loan.borrower.wake();
    }
}

impl<D: Dir> Borrower<D> {
    fn write(&mut self, now_us: u64, allowed: Wait) -> Result<(), Fault> {
        let stage = self.stage.as_mut().expect("the stage is borrowed");
        (_, self.needed) = stage.write(now_us, allowed)?;
        Ok(())
    }
}

impl<D: Dir> Agent for Borrower<D> {
    const LONG_TURNS: LongTurns = LongTurns::DiskWaits;
    const ENDS_WHEN_DRAINED: bool = true;
    type Common = ();

    fn turn(&mut self, (): &mut (), now_us: u64) -> Result<usize, Fault> {
        let Some(stage) = self.loan.lent.take() else {
            return Ok(0);
        };
        debug_assert!(self.stage.is_none() && self.needed == Wait::Never);
        self.stage = Some(stage);
        self.write(now_us, Wait::Disk)?;
        // The stage returns before the write of the next group, which may wait.
        self.flush(now_us)?;
        Ok(1)
    }
    fn has_long_turn(&self) -> bool {
        self.needed == Wait::Flushes && !self.loan.has_lender_ended.load(Ordering::Acquire)
    }
    fn long_turn(&mut self, now_us: u64) -> Result<(), Fault> {
        self.write(now_us, Wait::Flushes)
    }
    /// Also returns the stage to the lender.
    fn flush(&mut self, now_us: u64) -> Result<usize, Fault> {
        if let (Some(stage), Wait::Never) = (&mut self.stage, self.needed) {
            stage.flush(now_us)?;
            let lender = stage.consensus_waker();
            let stage = self.stage.take().expect("the stage is borrowed");
            self.loan.returned.put(stage);
            lender.wake();
        }
        Ok(0)
    }
    fn has_work(&mut self) -> bool {
        !self.loan.lent.is_empty()
    }
    fn deadline_us(&self) -> u64 {
        u64::MAX
    }
    fn drained(&mut self) -> bool {
        self.loan.has_lender_ended.load(Ordering::Acquire)
    }
    fn close(&mut self) {}
    fn has_long_close(&self) -> bool {
        true
    }
    fn long_close(&mut self) {
        if let Some(mut stage) = self.stage.take().or_else(|| self.loan.returned.take()) {
            stage.close_or_fail();
        }
    }
    fn stage(&self) -> &'static str {
        "append"
    }
}
