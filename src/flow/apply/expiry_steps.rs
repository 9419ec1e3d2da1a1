//! Makes changed `SessionLimits` effective without ending a session within its lease.
//!
//! A lease lasts for two thirds of the expiry under which it was granted, and a holder that is cut
//! off learns of no change. So the expiry falls by at most a quarter at a time. Before each step
//! the node has seen the same expiry twice, one expiry apart: all earlier leases have run out then,
//! and the steps of several nodes do not add up.
//!
//! The node looks at the expiry only when it has just applied a request of its own, since its state
//! may be old at any other time. The *probe* is such a request, which changes nothing.

use std::sync::Arc;
use std::time::Duration;

use ringraft_session::{Request, SessionLimits};

use crate::state_machine::SessionExpiry;
use crate::util::clock::micros;

/// No session has this id.
pub(super) const PROBE: Request = Request::Keep {
    session: 0,
    acked_below: 0,
};

pub(super) struct ExpirySteps {
    target: SessionLimits,
    /// `StateMachine::session_expiry`
    effective: Arc<SessionExpiry>,
    /// The expiry at the last look.
    seen_us: u64,
    request: Request,
}

impl ExpirySteps {
    /// `None`: the command sets no expiry.
    pub(super) fn of(command: &[u8], effective: &Arc<SessionExpiry>) -> Option<Self> {
        match Request::decode(command)? {
            (Request::SetLimits(target), _) if target.expire_after.is_some() => Some(Self {
                target,
                effective: effective.clone(),
                seen_us: 0,
                request: PROBE,
            }),
            _ => None,
        }
    }

    /// The command to propose next.
    pub(super) fn command(&self) -> Vec<u8> {
        let mut command = Vec::new();
        self.request.encode(&mut command);
        command
    }

    /// The command has failed. By the next attempt the expiry may be another one.
    pub(super) fn on_failed(&mut self) {
        self.request = PROBE;
    }

    /// This node has applied the command. Returns the pause before the next one in µs, or `None`
    /// if the limits are effective.
    pub(super) fn on_applied(&mut self) -> Option<u64> {
        if self.request == Request::SetLimits(self.target) {
            return None;
        }
        let effective_us = self.effective.after().map_or(0, micros);
        let is_lowered = micros(self.target.expire_after?) < effective_us;
        if is_lowered && std::mem::replace(&mut self.seen_us, effective_us) != effective_us {
            self.request = PROBE;
            return Some(effective_us);
        }
        let step = Some(Duration::from_micros(effective_us / 4 * 3)).max(self.target.expire_after);
        self.request = Request::SetLimits(self.target.with_expire_after(step));
        Some(0)
    }
}
