//! Numbers each write, and defers messages until the writes they depend on are durable.
//!
//! A vote, a candidacy, an acknowledgement and a newly adopted term are promises: each depends on a
//! write (thesis §3.8). The core numbers its writes, the disk reports "all writes up to number n
//! are durable", and messages that depend on `n` or less are sent.
//!
//! Why numbers and not log indexes (compare etcd's `newStorageAppendRespMsg` and openraft's
//! `IOId`):
//!
//! 1. A follower appends entry 5 of term 1 (write 7). The write is in progress.
//! 2. The leader of term 2 truncates the entry (write 8) and writes its own entry 5 (write 9).
//! 3. The disk finishes write 7: "index 5 is durable". The entry of term 2 is not.
//! 4. If that report counted for the new entry 5, the node would acknowledge an entry that a power
//!    failure can still erase.
//!
//! With numbers the report of step 3 is "7", and messages that depend on write 9 keep waiting. The
//! acknowledgement to the old leader, which depends on write 7, is dropped because its term has
//! ended. `testdata/async_append_aba.txt` replays this.
//!
//! `sim/invariants/promises.rs` compares each message that is sent with its sender's disk.

use crate::lazy_deque::LazyDeque;
use crate::raft::Message;
use crate::types::NodeId;

/// Limit on deferred messages. Further messages are dropped, as the network may drop any message: a
/// peer that keeps sending requests while the disk is stalled costs no memory.
const MAX_DEFERRED: usize = 1024;

/// An action that waits for a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(
    clippy::large_enum_variant,
    reason = "almost all are messages, and a box would be an allocation for each"
)]
pub(crate) enum Action {
    Send {
        to: NodeId,
        message: Message,
    },
    /// Count the candidate's own vote and request the others.
    StartElection,
}

#[derive(Clone, Copy, Debug)]
struct Deferred {
    write: u64,
    term: u64,
    action: Action,
}

/// The writes that were issued, and the actions that wait for them.
#[derive(Debug, Default)]
pub(crate) struct Writes {
    last_issued: u64,
    last_durable: u64,
    /// The latest write of term and vote.
    vote: u64,
    /// When the write in `vote` was issued.
    vote_issued_us: u64,
    /// How long the last finished write of term and vote has taken.
    vote_took_us: u64,
    deferred: LazyDeque<Deferred>,
    /// `(write, term, last index)` of entries that this node appended as a leader.
    own: LazyDeque<(u64, u64, u64)>,
    /// When the disk last finished a write or a step of a write, or got a write while idle.
    progress_us: u64,
    last_took_us: u64,
}

impl Writes {
    /// Frees the spare memory for actions that do not wait.
    pub(crate) fn release_memory(&mut self) {
        self.deferred.release_memory();
        self.own.release_memory();
    }

    /// Returns the number of the next write.
    pub(crate) fn issue(&mut self, now_us: u64) -> u64 {
        if self.last_issued == self.last_durable {
            self.progress_us = now_us;
        }
        self.last_issued += 1;
        self.last_issued
    }

    /// Returns the number of the next write, which saves term and vote.
    pub(crate) fn issue_vote(&mut self, now_us: u64) -> u64 {
        self.vote = self.issue(now_us);
        self.vote_issued_us = now_us;
        self.vote
    }

    /// Notes that `write` stores entries up to `last`, appended as the leader of `term`.
    pub(crate) fn note_own_entries(&mut self, write: u64, term: u64, last: u64) {
        self.own.push_back((write, term, last));
    }

    /// The write that makes the current term and vote durable.
    pub(crate) fn vote(&self) -> u64 {
        self.vote
    }

    pub(crate) fn vote_took_us(&self) -> u64 {
        self.vote_took_us
    }

    /// The latest write. Once that write is durable, the whole log is durable.
    pub(crate) fn last_issued(&self) -> u64 {
        self.last_issued
    }

    /// Whether nothing is being written.
    pub(crate) fn are_durable(&self) -> bool {
        self.last_issued == self.last_durable
    }

    pub(crate) fn is_durable(&self, write: u64) -> bool {
        write <= self.last_durable
    }

    /// Keeps an action of `term` until `write` is durable.
    pub(crate) fn defer(&mut self, write: u64, term: u64, action: Action) {
        // An election is never dropped: a term has only one election, and the core itself waits for
        // the election.
        if self.deferred.len() < MAX_DEFERRED || action == Action::StartElection {
            self.deferred.push_back(Deferred {
                write,
                term,
                action,
            });
        }
    }

    #[cfg(test)]
    pub(crate) fn deferred_count(&self) -> usize {
        self.deferred.len()
    }

    /// Marks all writes up to `upto` as durable. Returns the last own entry of `term` that became
    /// durable with these writes.
    pub(crate) fn mark_durable(&mut self, upto: u64, term: u64, now_us: u64) -> Option<u64> {
        assert!(
            upto <= self.last_issued,
            "write {upto} was reported durable, but only {} were issued",
            self.last_issued
        );
        if upto <= self.last_durable {
            return None;
        }
        if self.last_durable < self.vote && self.vote <= upto {
            self.vote_took_us = now_us.saturating_sub(self.vote_issued_us);
        }
        self.last_durable = upto;
        self.last_took_us = now_us.saturating_sub(self.progress_us);
        self.progress_us = now_us;
        let mut own = None;
        while let Some(&(write, of_term, last)) = self.own.front()
            && write <= upto
        {
            self.own.pop_front();
            if of_term == term {
                own = Some(last);
            }
        }
        own
    }

    /// Takes the next action whose write is durable, in the order they were deferred. Actions of
    /// earlier terms are dropped.
    pub(crate) fn next_released(&mut self, term: u64) -> Option<Action> {
        while let Some(&deferred) = self.deferred.front()
            && deferred.write <= self.last_durable
        {
            self.deferred.pop_front();
            if deferred.term == term {
                return Some(deferred.action);
            }
        }
        None
    }

    /// The disk has finished a step of an outstanding write.
    pub(crate) fn note_progress(&mut self, now_us: u64) {
        if !self.are_durable() {
            self.progress_us = now_us;
        }
    }

    /// How long the disk took for the writes that it has finished last.
    pub(crate) fn last_took_us(&self) -> u64 {
        self.last_took_us
    }

    /// How long the disk has had nothing to do; 0 with writes outstanding.
    pub(crate) fn idle_us(&self, now_us: u64) -> u64 {
        now_us.saturating_sub(self.progress_us) - self.stalled_us(now_us)
    }

    /// How long the disk has finished nothing with writes outstanding; 0 for an idle disk.
    pub(crate) fn stalled_us(&self, now_us: u64) -> u64 {
        if self.last_issued == self.last_durable {
            0
        } else {
            now_us.saturating_sub(self.progress_us)
        }
    }
}
