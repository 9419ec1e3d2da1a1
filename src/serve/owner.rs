//! The session that a stream has claimed.
//!
//! The session table checks the key of a claim. Its answer lets the stream send commands as the
//! owner, so a command carries no key.
//!
//! A keep-alive may wait behind long requests, or behind unread answers. So the node repeats the
//! claim itself if a keep-alive is overdue while bytes move on the connection.
//!
//! In a typed service, a claim with the key of a tombstone (`state_machine/holders.rs`) makes the
//! stream the owner of the expired session, so that its retries get their first answers.

use std::sync::Arc;

use ringraft_session::Answer;
use ringraft_session::wire::{Claim, EXPIRED_EMPTY, EXPIRED_HOLDER};

use crate::entry::FROM_OWNER;
use crate::state_machine::holders::Holders;

/// Bounds the entries that the node writes for a stream by itself.
const MIN_KEEP_ALIVE_MS: u32 = 100;

#[derive(Debug, Default)]
pub(super) struct Owner {
    /// 0: none.
    session: u64,
    key: u64,
    /// The session that the last claim has named.
    claimed: u64,
    /// The last claim has found that its session has ended.
    has_ended: bool,
    holders: Option<Arc<Holders>>,
    /// The id of the last claim. The client has given up the earlier ones.
    call: u32,
    keep_alive_ms: u32,
    /// When the node has last proposed an entry for the session.
    pub(super) used_us: u64,
}

impl Owner {
    pub(super) fn on_claim(
        &mut self,
        call: u32,
        claim: Claim,
        holders: Option<&Arc<Holders>>,
        now_us: u64,
    ) {
        self.holders = holders.cloned();
        self.claimed = claim.session;
        self.call = call;
        self.key = claim.key;
        self.keep_alive_ms = claim.keep_alive_ms.max(MIN_KEEP_ALIVE_MS);
        self.used_us = now_us;
    }

    /// Takes the reply of the state machine to any call of the client.
    pub(super) fn on_reply(&mut self, call: u32, reply: &[u8]) {
        if self.key != 0 && call == self.call {
            let answer = Answer::decode(reply);
            self.has_ended = answer == Answer::Expired;
            self.session = match answer {
                Answer::Opened { session, .. } => session,
                Answer::Expired if self.was_holder(self.claimed).is_some() => self.claimed,
                _ => 0,
            };
        }
    }

    /// Returns the value and the bytes for a `reply` that is `Expired`, if this node has the
    /// tombstone of the stream's session.
    #[inline]
    pub(super) fn explain_expiry(&self, reply: &[u8]) -> Option<(u64, &'static [u8])> {
        if self.holders.is_none() || Answer::decode(reply) != Answer::Expired {
            return None;
        }
        let was_holder = self.was_holder(self.session)?;
        let why = if was_holder {
            EXPIRED_HOLDER
        } else {
            EXPIRED_EMPTY
        };
        Some((self.session, why))
    }

    /// `None`: this node has no tombstone of `session` with the stream's key.
    #[cold]
    fn was_holder(&self, session: u64) -> Option<bool> {
        let holders = self.holders.as_ref()?;
        holders.tombstone(session, |it| (it.key == self.key).then_some(it.was_holder))
    }

    /// Takes the reply to a keep-alive of the node. None follows after the end of the session.
    pub(super) fn on_kept(&mut self, call: u32, reply: &[u8]) {
        if call == self.call && Answer::decode(reply) == Answer::Expired {
            self.used_us = u64::MAX;
        }
    }

    /// The session for the headers of this stream's commands; 0 stays 0.
    pub(super) fn mark(&self, session: u64) -> u64 {
        if session == self.session && session != 0 {
            session | FROM_OWNER
        } else {
            session & !FROM_OWNER
        }
    }

    /// Returns the last claim with its id, if the client's keep-alive is half an interval late.
    pub(super) fn overdue_claim(&self, now_us: u64) -> Option<(u32, Claim)> {
        let is_late = now_us.saturating_sub(self.used_us) >= u64::from(self.keep_alive_ms) * 1500;
        let claim = Claim {
            session: self.session,
            key: self.key,
            acked_below: 0,
            keep_alive_ms: self.keep_alive_ms,
            closes: false,
        };
        (is_late && self.session != 0 && !self.has_ended).then_some((self.call, claim))
    }
}
