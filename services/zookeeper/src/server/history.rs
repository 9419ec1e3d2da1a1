//! Fences off the clients of an earlier history. A history is the log since a bootstrap, a restore
//! or a reset of the members, and has an identifier (`Status::founding`).
//!
//! The leader records that identifier in the state. A state with another one comes from a backup or
//! a reset, and may lack changes that clients have seen, such as the end of a session. So the entry
//! that records the new identifier ends all sessions, and moves the zxids beyond the lost ones.
//!
//! Invariant: no handshake is taken while the state has another history than the group.
//!
//! The sessions of a backup from before version 1 of the commands end once that version is
//! effective.

use std::time::{Duration, SystemTime};

use common::event_loop::Service;
use ringraft::error::ProposeError;
use ringraft::{Index, Node, Pending, Term};

use super::Server;
use crate::store::command::Command;
use crate::store::state::FENCED_RESTORES;

/// 2026-01-01, in seconds since 1970.
const FIRST_EPOCH_SECONDS: u64 = 1_767_225_600;
/// Leaves a clock that is far ahead enough epochs below the sign bit of a zxid.
const MAX_EPOCH: u32 = 0x7000_0000;
/// Only a group that was restored has such terms (`Builder::restore`).
const MIN_RESTORED_TERM: Term = 1 << 20;

#[derive(Debug)]
pub(super) struct History {
    /// The identifier of the group's history.
    id: u64,
    /// The term in which this server led when it last read `id`.
    read_as_leader_in: Option<Term>,
    /// The last entry at the start, until it is applied. The log of a backup may hold the record.
    replays_to: Option<Index>,
    /// The record that has no answer yet.
    proposal: Option<Pending<ProposeError>>,
}

impl History {
    pub(super) fn new(node: &Node) -> Self {
        let status = node.status();
        Self {
            id: status.founding,
            read_as_leader_in: None,
            replays_to: Some(status.last),
            proposal: None,
        }
    }
}

impl Server {
    /// Whether the state is known to be from an earlier history.
    pub(super) fn has_earlier_history(&self) -> bool {
        ![0, self.history.id].contains(&self.clients.history)
    }

    /// Whether the sessions in the state may be resumed, and new ones opened.
    pub(super) fn is_history_current(&self) -> bool {
        self.history.replays_to.is_none() && !self.has_earlier_history()
    }

    pub(super) fn keep_history(&mut self, leads_in: Option<Term>) {
        let has_record = self.node.version_in_force() >= FENCED_RESTORES;
        let is_due = has_record && self.clients.history != self.history.id;
        let history = &mut self.history;
        if !is_due && history.replays_to.is_none() && history.read_as_leader_in == leads_in {
            return;
        }
        let status = self.node.status();
        history.id = status.founding;
        history.read_as_leader_in = leads_in;
        // A leader may have truncated the log.
        history
            .replays_to
            .take_if(|last| status.applied >= status.last.min(*last));
        let proposal = history.proposal.take();
        history.proposal = proposal.and_then(|it| it.wait_timeout(Duration::ZERO).err());
        // The news of the entries that are applied.
        self.deliver();
        if let Some(term) = leads_in
            && has_record
            && self.history.proposal.is_none()
            && self.clients.history != self.history.id
        {
            self.record_history(term);
        }
    }

    fn record_history(&mut self, term: Term) {
        // The backup of an earlier release records no history. Any other identifier stands in for
        // that record, so that the next one ends the sessions.
        let lacks_record = self.clients.history == 0 && MIN_RESTORED_TERM <= term;
        let id = if lacks_record {
            !self.history.id
        } else {
            self.history.id
        };
        let epoch = epoch_at(SystemTime::now());
        self.encoded.clear();
        Command::History { id, epoch }.write(&mut self.encoded);
        // After a failure, the next check tries again.
        self.history.proposal = self.node.propose_in_term(term, &self.encoded).ok();
        if self.history.proposal.is_some() {
            let ends_sessions = self.has_earlier_history();
            tracing::info!(ends_sessions, "recording the history {id:x}");
        }
    }
}

/// An epoch above that of any lost change. Nothing records those, and the same backup may have been
/// restored before. But an ensemble has less than one election a second, so the clock stays ahead.
fn epoch_at(time: SystemTime) -> u32 {
    let since_1970 = time
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    let seconds = since_1970.as_secs().saturating_sub(FIRST_EPOCH_SECONDS);
    seconds.min(MAX_EPOCH.into()) as u32
}
