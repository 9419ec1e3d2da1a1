//! Submits the joint requests of a shared session (`request/table/joint.rs`).

use std::task::Waker;
use std::time::Duration;

use storage::entries::{MAX_COMMAND_IN_RUN, PACKED_PREFIX};

use crate::flow::links::rings::{EntryKind, MAX_RUN_BYTES, ReadLevel, batch_bytes_of_run};
use crate::flow::links::shared::{Stop, intake};
use crate::node::Node;
use crate::request::failure::Failure;
use crate::request::table::Caller;
use crate::request::table::joint::{Contents, Joint};
use crate::request::table::run::MAX_RUN;
use crate::util::clock::{Clock, micros};

/// The limits of a run. A batch takes a run whole, so that its replies follow each other.
#[derive(Clone, Copy, Default)]
pub(crate) struct RunLimits {
    /// The length of one command.
    pub(crate) command_bytes: usize,
    pub(crate) count: usize,
    /// The length of all commands when they are packed.
    pub(crate) bytes: usize,
}

impl RunLimits {
    /// The limits that hold for two nodes.
    pub(crate) fn min(self, other: Self) -> Self {
        Self {
            command_bytes: self.command_bytes.min(other.command_bytes),
            count: self.count.min(other.count),
            bytes: self.bytes.min(other.bytes),
        }
    }

    /// Whether a command or query of this length can be in a run.
    #[inline]
    pub(crate) fn admit(self, len: usize) -> bool {
        self.count > 0 && len <= self.command_bytes && PACKED_PREFIX + len <= self.bytes
    }
}

impl Node {
    pub(crate) fn run_limits(&self) -> RunLimits {
        // The commands and their headers may each take half of a batch.
        let half_batch = self.inner.max_batch_bytes / 2;
        RunLimits {
            command_bytes: MAX_COMMAND_IN_RUN.min(self.inner.max_entry_bytes),
            count: MAX_RUN.min(half_batch / batch_bytes_of_run(1, 0)),
            bytes: MAX_RUN_BYTES.min(half_batch),
        }
    }

    /// Whether each command has to pass the state machine's filter, which a joint request skips.
    pub(crate) fn is_filtered(&self) -> bool {
        self.limits.is_filtered
    }

    /// Whether a task may poll for the answer to a read. Simulated time would not pass meanwhile.
    pub(crate) fn are_reads_quick(&self) -> bool {
        let shared = &self.inner.shared;
        matches!(shared.clock, Clock::System { .. })
            && shared.requests.table.steps().are_reads_quick()
    }

    /// Sends commands, or with a `level` queries, as a joint request. A refusal may also arrive as
    /// the answers.
    pub(crate) fn submit_joint(
        &self,
        level: Option<ReadLevel>,
        contents: Box<Contents>,
        timeout: Duration,
        waker: &Waker,
    ) -> Result<Joint, Failure> {
        let caller = Caller {
            is_read: level.is_some(),
            ..Caller::default()
        };
        let (shared, table) = (&self.inner.shared, &self.inner.shared.requests.table);
        let open = || {
            if level.is_none() {
                self.check(EntryKind::Joint.into(), &[])?;
            }
            if shared.stop() != Stop::No {
                return Err(Failure::Stopped);
            }
            let times = (shared.clock.now_us(), micros(timeout));
            Joint::open(table, caller, times, contents, waker).ok_or_else(|| self.no_capacity())
        };
        let joint = open().inspect_err(|failure| self.count_failure(failure, caller))?;
        let token = joint.token();
        let is_sent = match level {
            None => self.send(EntryKind::Joint.into(), token, &[]),
            Some(level) => self.send_read(token, level, true),
        };
        if !is_sent {
            table.fail(token, self.no_capacity());
        }
        self.answer_if_ended(token);
        Ok(joint)
    }

    /// Tells a node that paces its batches of a command that has joined a request in the ring.
    #[inline]
    pub(crate) fn note_joined(&self, command: &[u8]) {
        let shared = &*self.inner.shared;
        let intake = &shared.requests.intake;
        if !intake.is_open() && intake.arrive(intake::weight(command), || shared.clock.now_us()) {
            self.inner.ingress.propose.wake();
        }
    }
}
