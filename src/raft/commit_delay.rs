//! The commit delay: decides when followers learn of a new commit index.
//!
//! An append carries the commit index for free. A heartbeat that carries nothing else wakes the follower and its state machine,
//! just when the leader answers its client. So while commands follow each other closely, the leader waits a moment for the next
//! append. It does not wait if a follower is known to need the index: for a command that it has forwarded, for a read, for a change
//! of the members or of the leader. Nor does it for a command that came after a pause, since no other is likely to follow.
//!
//! Tests: `testdata/commit_delayed.txt`.

use crate::raft::Core;

#[derive(Debug, Default)]
pub(super) struct CommitDelay {
    /// A follower gets each commit index at once until it has this one.
    urgent_upto: u64,
    /// When the commit index last moved.
    committed_us: u64,
}

impl Core {
    /// As a leader: a follower waits for the last entry in the log to be committed.
    pub(crate) fn expedite_commit(&mut self) {
        self.expedite_commit_upto(self.log.last());
    }

    pub(super) fn expedite_commit_upto(&mut self, index: u64) {
        self.commit_delay.urgent_upto = self.commit_delay.urgent_upto.max(index);
    }

    /// Forgets an earlier leadership, whose entries may be gone.
    pub(super) fn reset_commit_delay(&mut self) {
        self.commit_delay = CommitDelay::default();
    }

    pub(super) fn note_commit(&mut self) {
        self.commit_delay.committed_us = self.now_us;
    }

    /// Whether a command that is proposed now comes after a pause.
    pub(super) fn follows_a_pause(&self) -> bool {
        let since_us = self.now_us.saturating_sub(self.commit_delay.committed_us);
        self.commit == self.log.last() && since_us >= self.config.commit_delay_us
    }

    /// Sends a peer the commit index if it lacks it, now or after the delay.
    pub(super) fn send_commit(&mut self, at: usize) {
        let due_us = self.now_us + self.config.commit_delay_us;
        let may_wait = self.config.commit_delay_us > 0 && self.transfer.is_none();
        let peer = &mut self.peers[at];
        if peer.sent_commit >= self.commit.min(peer.matched) {
            return;
        }
        match may_wait && peer.sent_commit >= self.commit_delay.urgent_upto {
            true => peer.commit_due_us = peer.commit_due_us.min(due_us),
            false => self.send_heartbeat(at),
        }
    }

    /// Sends the commit indexes that no append has carried by this time.
    pub(super) fn send_commits_due_by(&mut self, time_us: u64) {
        for at in 0..self.peers.len() {
            if self.peers[at].commit_due_us <= time_us {
                self.send_heartbeat(at);
            }
        }
    }

    pub(super) fn commit_deadline(&self) -> u64 {
        let due = self.peers.iter().map(|peer| peer.commit_due_us);
        due.min().unwrap_or(u64::MAX)
    }
}
