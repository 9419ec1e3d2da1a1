//! Counts the read guards of a group, which exclude a restore of its state. Also names the view
//! that was published last, for guards that do not wait for the apply stage.
//!
//! Neither side blocks. A reader counts itself and then looks at `restore`; the apply stage sets
//! `restore` and then looks at the count. So at least one of them sees the other, and gives way.

use crate::types::Index;
use crate::util::sync::{AtomicBool, AtomicU32, AtomicU64, Ordering};

#[derive(Debug, Default)]
pub(crate) struct RestoreLock {
    count: AtomicU32,
    /// The index of the last snapshot that has replaced the state, or is about to.
    restore: AtomicU64,
    /// That snapshot has waited long for the guards.
    is_overdue: AtomicBool,
    /// One more than the index of the last published view; 0 before the first.
    view: AtomicU64,
    /// An entry of the last batch from which a reply has left.
    answered: AtomicU64,
    /// A reader takes guards without asking the apply stage, so replies have to wait for the view.
    has_readers: AtomicBool,
}

impl RestoreLock {
    /// Counts a guard of the state at `index`. False: a snapshot replaces that state.
    pub(super) fn acquire(&self, index: Index) -> bool {
        // Refused readers must not keep the count above 0 by their attempts.
        if self.is_superseded(index) {
            return false;
        }
        self.count.fetch_add(1, Ordering::SeqCst);
        if self.is_superseded(index) {
            self.release();
            return false;
        }
        true
    }

    pub(super) fn release(&self) {
        let before = self.count.fetch_sub(1, Ordering::SeqCst);
        debug_assert_ne!(before, 0, "a read guard is released twice");
    }

    pub(super) fn is_superseded(&self, index: Index) -> bool {
        index < self.restore.load(Ordering::SeqCst)
    }

    /// Refuses further guards of the states before `snapshot`. Returns the number that are held.
    pub(crate) fn close_before(&self, snapshot: Index) -> u32 {
        self.restore.store(snapshot, Ordering::SeqCst);
        self.count.load(Ordering::SeqCst)
    }

    /// The index of the last published view, unless a reply has overtaken the view. Later batches
    /// hold their replies back.
    pub(crate) fn view(&self) -> Option<Index> {
        if !self.has_readers() {
            self.has_readers.store(true, Ordering::Relaxed);
        }
        let answered = self.answered.load(Ordering::Acquire);
        let view = self.view.load(Ordering::Acquire).checked_sub(1);
        view.filter(|view| answered <= *view)
    }

    pub(crate) fn set_view(&self, index: Index) {
        self.view.store(index + 1, Ordering::Release);
    }

    /// The reply to entry `index` is about to leave.
    #[inline]
    pub(super) fn set_answered(&self, index: Index) {
        self.answered.store(index, Ordering::Release);
    }

    #[inline]
    pub(crate) fn has_readers(&self) -> bool {
        self.has_readers.load(Ordering::Relaxed)
    }

    pub(crate) fn set_overdue(&self, is_overdue: bool) {
        self.is_overdue.store(is_overdue, Ordering::Relaxed);
    }

    /// The text for the status and the log, while a restore is overdue.
    pub(crate) fn alarm(&self) -> Option<String> {
        self.is_overdue.load(Ordering::Relaxed).then(|| {
            let index = self.restore.load(Ordering::Relaxed);
            let count = self.count.load(Ordering::Relaxed);
            format!(
                "the snapshot of index {index} cannot replace the state while the program holds read guards, now {count}. \
                 The node does not catch up until these reads end, or it is restarted"
            )
        })
    }
}
