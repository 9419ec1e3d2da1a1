//! Role, term and leader of this node, as published by the consensus stage.
//!
//! Readers that need all three of one moment read them under a sequence lock: `writes` is odd
//! during a change.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};

use crate::event::notifier::Changes;
use crate::status::Role;
use crate::types::NodeId;

#[derive(Debug, Default)]
struct Published {
    writes: AtomicU64,
    term: AtomicU64,
    /// `role << 32 | leader`; leader 0: none known.
    role_and_leader: AtomicU64,
    /// When the above last changed, by the node's clock.
    since_us: AtomicU64,
    is_in_loss_recovery: AtomicBool,
    is_removed: AtomicBool,
    is_quiescent: AtomicBool,
    is_cut_off: AtomicBool,
    leads_by_request: AtomicBool,
}

/// The read side.
#[derive(Debug)]
pub(crate) struct PublishedRole(Arc<Published>);

/// The write side; held by the consensus stage.
#[derive(Debug)]
pub(crate) struct RoleWriter(Arc<Published>, Arc<Changes>);

/// Makes both sides: a follower in term 0.
pub(crate) fn published_role(changes: Arc<Changes>) -> (PublishedRole, RoleWriter) {
    let published = Arc::<Published>::default();
    (
        PublishedRole(published.clone()),
        RoleWriter(published, changes),
    )
}

impl PublishedRole {
    pub(crate) fn term(&self) -> u64 {
        self.0.term.load(Ordering::Acquire)
    }

    pub(crate) fn role(&self) -> Role {
        role_of(self.0.role_and_leader.load(Ordering::Acquire))
    }

    /// Term, role and leader, if one is known, of one moment.
    pub(crate) fn read(&self) -> (u64, Role, Option<NodeId>) {
        loop {
            let before = self.0.writes.load(Ordering::Acquire);
            let term = self.0.term.load(Ordering::Acquire);
            let role_and_leader = self.0.role_and_leader.load(Ordering::Acquire);
            fence(Ordering::Acquire);
            if before.is_multiple_of(2) && self.0.writes.load(Ordering::Relaxed) == before {
                return (term, role_of(role_and_leader), leader_of(role_and_leader));
            }
            std::thread::yield_now();
        }
    }

    /// The leader, if one is known.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        leader_of(self.0.role_and_leader.load(Ordering::Acquire))
    }

    /// When role, term or leader last changed, by the node's clock.
    pub(crate) fn since_us(&self) -> u64 {
        self.0.since_us.load(Ordering::Relaxed)
    }

    /// Whether the node is recovering from data loss.
    pub(crate) fn is_in_loss_recovery(&self) -> bool {
        self.0.is_in_loss_recovery.load(Ordering::Acquire)
    }

    /// Whether the node was removed from the group.
    pub(crate) fn is_removed(&self) -> bool {
        self.0.is_removed.load(Ordering::Acquire)
    }

    /// Whether the node exchanges no heartbeats, because the group has nothing to do.
    pub(crate) fn is_quiescent(&self) -> bool {
        self.0.is_quiescent.load(Ordering::Relaxed)
    }

    pub(crate) fn is_cut_off(&self) -> bool {
        self.0.is_cut_off.load(Ordering::Acquire)
    }

    pub(crate) fn leads_by_request(&self) -> bool {
        self.0.leads_by_request.load(Ordering::Acquire)
    }
}

impl RoleWriter {
    pub(crate) fn publish(&mut self, term: u64, role: Role, leader: Option<NodeId>, now_us: u64) {
        let Self(published, changes) = self;
        let role_and_leader = (role as u64) << 32 | leader.map_or(0, NodeId::to_u64);
        if published.term.load(Ordering::Relaxed) == term
            && published.role_and_leader.load(Ordering::Relaxed) == role_and_leader
        {
            return;
        }
        let writes = published.writes.load(Ordering::Relaxed);
        published.writes.store(writes + 1, Ordering::Relaxed);
        fence(Ordering::Release);
        published.term.store(term, Ordering::Release);
        published
            .role_and_leader
            .store(role_and_leader, Ordering::Release);
        published.writes.store(writes + 2, Ordering::Release);
        published.since_us.store(now_us, Ordering::Relaxed);
        changes.announce();
    }

    pub(crate) fn set_leads_by_request(&mut self, leads: bool) {
        self.0.leads_by_request.store(leads, Ordering::Release);
    }

    pub(crate) fn set_cut_off(&mut self) {
        self.0.is_cut_off.store(true, Ordering::Release);
    }

    pub(crate) fn set_in_loss_recovery(&mut self, is_in_loss_recovery: bool) {
        self.0
            .is_in_loss_recovery
            .store(is_in_loss_recovery, Ordering::Release);
        self.1.announce();
    }

    pub(crate) fn set_removed(&mut self, is_removed: bool) {
        self.0.is_removed.store(is_removed, Ordering::Release);
        self.1.announce();
    }

    /// Wakes nobody: nothing has happened.
    pub(crate) fn set_quiescent(&mut self, is_quiescent: bool) {
        if self.0.is_quiescent.load(Ordering::Relaxed) != is_quiescent {
            self.0.is_quiescent.store(is_quiescent, Ordering::Relaxed);
        }
    }
}

fn leader_of(role_and_leader: u64) -> Option<NodeId> {
    Some(NodeId(role_and_leader as u32)).filter(|leader| *leader != NodeId::NONE)
}

fn role_of(role_and_leader: u64) -> Role {
    match role_and_leader >> 32 {
        0 => Role::Follower,
        1 => Role::Candidate,
        2 => Role::Leader,
        _ => Role::Learner,
    }
}
