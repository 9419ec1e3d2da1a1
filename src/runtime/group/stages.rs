//! The stages of one group.

use storage::{Dir, SharedDisk};

#[cfg(feature = "sim")]
use crate::error::Fault;
use crate::flow::append::Append;
use crate::flow::apply::Apply;
use crate::flow::consensus::Consensus;
use crate::flow::network::Network;
use crate::flow::side::background::worker::BackgroundWorker;
use crate::flow::side::reply::ReplyStage;
use crate::flow::side::transfer::Transfer;
use crate::request::time_limits::Limits;
#[cfg(feature = "sim")]
use crate::runtime::loan::{self, Borrower, Lender};

/// The stages on the path of an entry.
pub(crate) struct Stages<A = Append<SharedDisk>> {
    pub(crate) consensus: Consensus,
    pub(crate) append: A,
    pub(crate) network: Network,
    pub(crate) apply: Apply,
    pub(crate) reply: ReplyStage,
}

/// The other stages. Each stage always has a thread that runs nothing else: worker and transfer
/// wait for disks, and `limits` must wait for nothing.
pub(crate) struct BackgroundStages<D: Dir = SharedDisk> {
    pub(crate) limits: Limits,
    pub(crate) worker: BackgroundWorker<D>,
    pub(crate) transfer: Transfer<D>,
}

/// The simulator runs the stages as `SharedAgent` does.
#[cfg(feature = "sim")]
impl<D: Dir> Stages<Lender<D>> {
    /// `disk` wakes the thread that runs the borrower.
    pub(crate) fn with_loan(
        stages: Stages<Append<D>>,
        disk: ringbuf::Waker,
    ) -> (Self, Borrower<D>) {
        let (append, borrower) = loan::split(stages.append, disk);
        let stages = Self {
            consensus: stages.consensus,
            append,
            network: stages.network,
            apply: stages.apply,
            reply: stages.reply,
        };
        (stages, borrower)
    }

    /// Whether any stage has work. Checked before the thread sleeps.
    pub(crate) fn has_work(&mut self) -> bool {
        self.consensus.has_work()
            || self.append.has_work()
            || self.network.has_work()
            || self.apply.has_work()
            || self.reply.has_work()
    }

    /// When a stage next has work without any input.
    pub(crate) fn deadline_us(&self) -> u64 {
        self.consensus
            .deadline_us()
            .min(self.append.deadline_us())
            .min(self.apply.deadline_us())
    }

    /// Releases the memory of empty rings and buffers: the group is quiescent.
    pub(crate) fn release_memory(&mut self) {
        self.consensus.release_memory();
        self.append.release_memory();
        self.network.release_memory();
        self.apply.release_memory();
        self.reply.release_memory();
    }

    /// Whether all accepted work is done, so that a draining node may end.
    pub(crate) fn drained(&mut self) -> bool {
        self.consensus.is_drained() && !self.has_work() && self.apply.caught_up()
    }

    /// Closes the stages in order. `syncs_log`: writes and flushes everything that waits for the
    /// disk first.
    pub(crate) fn close(&mut self, syncs_log: bool) -> Result<(), Fault> {
        self.consensus.close();
        let synced = if syncs_log {
            self.append.close()
        } else {
            Ok(())
        };
        self.apply.close();
        while self.reply.poll() > 0 {}
        self.apply.close_durable_state();
        synced
    }
}
