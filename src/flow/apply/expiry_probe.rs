//! Proposes an entry when the session of a holder (`state_machine/holders.rs`) is due to expire.
//!
//! A session expires only at an entry, and an idle client that holds nothing sends none. For
//! example, the process on node A holds a lock and is killed, while the process on node B only
//! watches for the lock to become free. Node B then proposes a *probe*, which changes nothing but
//! brings the log time to the session table. Every node does so, because the leader may run a
//! release that does not.
//!
//! The keep-alives of a live holder postpone the probe again and again.

use std::sync::Arc;

use ringbuf::ManySender;

use crate::config::Config;
use crate::flow::apply::expiry_steps::PROBE;
use crate::flow::apply::settings::SettingSender;
use crate::flow::apply::state::State;
use crate::flow::links::rings::Proposal;
use crate::flow::links::shared::{Shared, Stop};
use crate::request::pending::Pending;
use crate::state_machine::holders::Holders;
use crate::types::Index;

/// The shortest time between two probes: enough for a commit on a far link.
const RETRY_US: u64 = 1_000_000;

pub(super) struct ExpiryProbe {
    holders: Arc<Holders>,
    sender: SettingSender,
    /// The last applied entry when `due_us` was computed.
    applied: Index,
    /// The time of the next probe, on this node's clock.
    due_us: u64,
    /// No probe is due before this time.
    retry_us: u64,
    /// The last probe. Its answer is of no interest.
    _pending: Option<Pending>,
}

impl ExpiryProbe {
    pub(super) fn new(
        holders: Arc<Holders>,
        propose: &ManySender<Proposal>,
        config: &Config,
    ) -> Self {
        Self {
            holders,
            sender: SettingSender::new(propose, config),
            applied: 0,
            due_us: u64::MAX,
            retry_us: 0,
            _pending: None,
        }
    }

    pub(super) fn deadline_us(&self) -> u64 {
        self.due_us.max(self.retry_us)
    }

    pub(super) fn poll(&mut self, shared: &Shared, state: &State, now_us: u64) {
        if std::mem::replace(&mut self.applied, state.applied()) != state.applied() {
            self.due_us = self.holders.expiry_us().map_or(u64::MAX, |expiry_us| {
                now_us.saturating_add(expiry_us.saturating_sub(state.stamp().time_us))
            });
        }
        if now_us < self.deadline_us() {
            return;
        }
        self.retry_us = now_us + RETRY_US;
        if shared.leader().is_some() && shared.stop() == Stop::No {
            let mut probe = Vec::new();
            PROBE.encode(&mut probe);
            self._pending = self.sender.send(&shared.requests, &probe, now_us);
        }
    }
}
