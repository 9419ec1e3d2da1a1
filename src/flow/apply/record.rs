//! Gets the record of a typed machine's types into the log (`src/typed/record.rs`).
//!
//! Entry 1 has the record beside the settings. Later a node proposes the record as a setting
//! whenever its machine says that the applied entries lack it. The machine ignores a second copy.

use std::time::Duration;

use ringbuf::ManySender;
use ringraft_session::Request;

use crate::config::Config;
use crate::error::ProposeError;
use crate::flow::apply::settings::SettingSender;
use crate::flow::links::rings::Proposal;
use crate::flow::links::shared::{Shared, Stop};
use crate::request::pending::Pending;
use crate::state_machine::command_list::encode;
use crate::state_machine::{CommandFilter, StateMachine};
use crate::types::Index;

/// The smallest segment holds an entry 1 with the longest settings and a record of this length.
const ALWAYS_FITS_BYTES: usize = 12 << 10;

fn max_bytes(config: &Config) -> usize {
    config.group.max_entry_bytes.max(ALWAYS_FITS_BYTES)
}

fn command(filter: &CommandFilter, is_first: bool) -> Vec<u8> {
    let header = filter.is_framed.then_some(Request::PLAIN_HEADER);
    header
        .into_iter()
        .chain(filter.machine.record(is_first))
        .collect()
}

/// The part of entry 1 that follows the settings. It is empty for a machine without types.
pub(crate) fn for_first_entry(machine: &dyn StateMachine, config: &Config) -> Vec<u8> {
    let record = (machine.command_filter()).map(|it| command(&it, true));
    encode(
        record
            .as_deref()
            .filter(|it| it.len() <= max_bytes(config))
            .into_iter(),
    )
}

pub(super) struct RecordProposer {
    filter: CommandFilter,
    sender: SettingSender,
    max_bytes: usize,
    /// The last entry of the log at the first poll. `None` once the machine has applied it.
    replay_end: Option<Index>,
    /// The commit index when the node first knew a leader. The record may be among those entries.
    caught_up_at: Option<Index>,
    pending: Option<Pending>,
    /// When to look for the answer, or try again.
    due_us: u64,
}

impl RecordProposer {
    pub(super) fn new(
        filter: CommandFilter,
        propose: &ManySender<Proposal>,
        config: &Config,
    ) -> Self {
        Self {
            filter,
            sender: SettingSender::new(propose, config),
            max_bytes: max_bytes(config),
            replay_end: Some(Index::MAX),
            caught_up_at: None,
            pending: None,
            due_us: 0,
        }
    }

    pub(super) fn deadline_us(&self) -> u64 {
        if self.filter.machine.lacks_record() {
            self.due_us
        } else {
            u64::MAX
        }
    }

    #[inline]
    pub(super) fn poll(&mut self, shared: &Shared, applied: Index, now_us: u64) {
        if let Some(end) = &mut self.replay_end {
            // A leader may cut entries off, and a new node waits for its first entry.
            *end = shared.watermarks.last.get().min(*end);
            if applied >= (*end).max(1) {
                self.replay_end = None;
                self.filter.machine.note_replayed();
            }
        }
        if !self.filter.machine.lacks_record() {
            self.pending = None;
        } else if now_us >= self.due_us {
            self.advance(shared, applied, now_us);
        }
    }

    #[cold]
    fn advance(&mut self, shared: &Shared, applied: Index, now_us: u64) {
        self.due_us = now_us + self.sender.pause_us;
        match self
            .pending
            .take()
            .map(|it| it.wait_timeout(Duration::ZERO))
        {
            Some(Err(pending)) => return self.pending = Some(pending),
            // The node is out of the group, or a wrapper has kept the record from the machine.
            Some(Ok(Ok(_) | Err(ProposeError::Removed))) => return self.due_us = u64::MAX,
            Some(Ok(Err(_))) | None => {}
        }
        if shared.leader().is_none() || shared.stop() != Stop::No {
            return;
        }
        let committed = shared.watermarks.committed.get().max(1);
        if applied < *self.caught_up_at.get_or_insert(committed) {
            return;
        }
        let record = command(&self.filter, false);
        if record.len() > self.max_bytes {
            let ((node, group), bytes) = (shared.ids(), record.len());
            tracing::warn!(
                node,
                group,
                "types not recorded, so a change of them goes unchecked: raise max_entry_bytes to {bytes}"
            );
            return self.due_us = u64::MAX;
        }
        self.pending = self.sender.send(&shared.requests, &record, now_us);
    }
}
