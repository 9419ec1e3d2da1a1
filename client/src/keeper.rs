//! The *keeper* opens the session for the first command, claims it on each connection, keeps it
//! alive, and closes it.
//!
//! A *claim* is a call that carries the session's id and the client's secret random *key*. It makes
//! the connection the session's *owner*: the node takes the session's commands only from an owner,
//! and the group applies them in order. A claim of session 0 opens a new session. A repeated claim
//! is the *keep-alive*, which marks the session as used.
//!
//! The *expiry* is the time after which the group ends an unused session. The keeper asks for it
//! once for each session, and shortens its interval to a sixth of it. If a caller wants a *lease*,
//! which is the time for which the session is certain to last, the keeper asks after each claim.
//!
//! A session of a typed service is closed when it is idle and holds nothing. After the third
//! keep-alive without a command, the keeper asks the node whether the session holds something. That
//! keep-alive has acknowledged all commands, so the node that has applied it knows for good. Any
//! other node may be behind, so the answer counts only on the connection of the keep-alive.
//!
//! Invariants:
//!
//! - The keeper has at most one call in progress.
//! - A session's commands are sent only on a connection on which a claim was answered. For example,
//!   after a failover from node A to node B, the retries wait until B has answered a claim. That
//!   holds for an ended session too, whose answers B may still have for their owner.
//! - A lease counts from before the first attempt of the claim that renewed it. For example, the
//!   expiry is 30 s, and a claim is queued at second 0 and answered at second 8. The group may have
//!   applied it at second 0, so the lease of two thirds of the expiry ends at second 20, not at 28.
//!
//! A keep-alive passes the requests that are queued in the client and in the node. It cannot pass a
//! long request or reply on the wire, so the node then repeats the claim on the client's behalf.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use ringraft_session::wire::{Call, Claim, Role, Status};
use ringraft_session::{IDLE_KEEP_ALIVES, LeaseError, keep_alive_interval, lease_time};

use crate::commands::{Commands, Session};
use crate::error::{Done, Error};
use crate::time::{NEVER, micros};

pub(crate) struct Keeper {
    /// The secret that proves this client to be the session's owner.
    key: u64,
    /// The interval of keep-alives.
    interval_us: u64,
    /// The time of the next keep-alive.
    pub(crate) due_us: u64,
    /// A keep-alive is due, and waits for the keeper's call in progress to end.
    is_due: bool,
    calling: Option<Calling>,
    /// The outcome of the call in `calling`, until [`update`](Keeper::update) takes it.
    answer: Option<Answer>,
    /// A claim of the session was answered on the present connection.
    is_owner: bool,
    /// Set once a caller has asked for a lease.
    lease: Option<Box<Lease>>,
    /// The session and the sending time of a claim that has succeeded, if the keeper's next call
    /// has to ask for the expiry.
    claimed: Option<(u64, Moment)>,
    /// The last session for which a node has told the expiry.
    asked_for: u64,
    /// The number of the next command, as of the last claim.
    idle_at: u64,
    /// The claims in a row that were sent with that number and without a pending command, up to
    /// [`IDLE_KEEP_ALIVES`].
    idle_claims: u8,
    /// The node has just said that the session holds nothing.
    holds_nothing: bool,
    /// The last session whose id the caller has asked for.
    named: AtomicU64,
}

/// The keeper's call in progress.
#[derive(Clone, Copy)]
enum Calling {
    /// A claim. `session` is 0 if the claim opens a new session.
    Claim { session: u64, sent: Moment },
    /// The question for the expiry. `sent` is the sending time of the claim before it.
    Expiry { session: u64, sent: Moment },
    /// The close of an idle session.
    Close,
}

/// A point in time on both clocks. The monotonic clock stands still while the machine is suspended,
/// and the wall clock may be set back. So a lease ends as soon as either clock says so.
#[derive(Clone, Copy)]
struct Moment {
    us: u64,
    wall: SystemTime,
}

#[derive(Default)]
struct Lease {
    /// The session and the sending time of the last claim for which the expiry is known.
    renewed: Option<(u64, Moment)>,
    /// The expiry as of that claim. `None`: the group grants no leases.
    expiry: Option<Duration>,
    /// Each `SessionLease` has a clone.
    handles: Arc<()>,
}

/// The outcome of the keeper's call.
enum Answer {
    /// A claim has succeeded.
    Open { id: u64, window: u32 },
    Expiry {
        /// The expiry; 0 if sessions never expire.
        after_us: u64,
        has_leases: bool,
        holds_nothing: bool,
    },
    /// The session has ended.
    Ended,
    /// The call has failed for another reason, such as a timeout.
    Other,
}

impl Keeper {
    pub(crate) fn new(interval_us: u64) -> Self {
        Self {
            key: net::channel::draw_key(),
            interval_us,
            due_us: NEVER,
            is_due: false,
            calling: None,
            answer: None,
            is_owner: false,
            lease: None,
            claimed: None,
            asked_for: 0,
            idle_at: 0,
            idle_claims: 0,
            holds_nothing: false,
            named: AtomicU64::new(0),
        }
    }

    /// Wraps the callback `done`. The wrapper stores the outcome of the keeper's own call, which
    /// has no tag, and passes the outcomes of all other calls on.
    pub(crate) fn filter<T>(&mut self, done: &mut impl Done<T>) -> impl Done<Option<T>> {
        move |tag: Option<T>, result: Result<(u64, &[u8]), Error>| match (tag, result) {
            // Only a close can get this answer. The session is gone, perhaps through an earlier
            // attempt of the same close, so the close has succeeded.
            (Some(tag), Err(Error::Expired { .. })) => done(tag, Ok((0, &[]))),
            (Some(tag), result) => done(tag, result),
            // A claim's reply has the session's window in four bytes. The reply with the expiry is
            // empty, or has the byte 1 if the group grants leases, and another 1 if the session
            // holds nothing.
            (None, Ok((id, &[a, b, c, d]))) => {
                let window = u32::from_le_bytes([a, b, c, d]);
                self.answer = Some(Answer::Open { id, window });
                self.is_owner = true;
            }
            (None, Ok((after_us, flag @ ([] | [1] | [1, 1])))) => {
                let has_leases = !flag.is_empty();
                self.answer = Some(Answer::Expiry {
                    after_us,
                    has_leases,
                    holds_nothing: flag.len() == 2,
                });
            }
            (None, Err(Error::Expired { .. })) => {
                self.answer = Some(Answer::Ended);
                self.is_owner = true;
            }
            (None, _) => self.answer = Some(Answer::Other),
        }
    }

    /// Postpones the next keep-alive, because an applied command has marked the session as used.
    ///
    /// The command was proposed at `proposed_us` or later, and the interval counts from then. It
    /// must not count from the answer, which may have waited in a backlog. With a lease, nothing is
    /// postponed, since only keep-alives renew a lease.
    pub(crate) fn on_command_applied(&mut self, proposed_us: u64) {
        if self.lease.is_none() {
            self.due_us = self.due_us.max(proposed_us + self.interval_us);
        }
    }

    fn postpone(&mut self, now_us: u64) {
        self.due_us = now_us + self.interval_us;
    }

    /// Starts to maintain a lease, with an immediate keep-alive. The call counts as a use of the
    /// session, and no session is closed for being idle while a clone of the result exists.
    pub(crate) fn want_lease(&mut self) -> &Arc<()> {
        if self.lease.is_none() {
            self.due_us = 0;
        }
        self.idle_claims = 0;
        &self.lease.get_or_insert_default().handles
    }

    pub(crate) fn on_named(&self, session: u64) {
        self.named.store(session, Ordering::Relaxed);
    }

    /// Whether the caller may rely on `session`, even if the state machine ties nothing to it.
    pub(crate) fn is_wanted(&self, session: u64) -> bool {
        self.named.load(Ordering::Relaxed) == session
            || (self.lease.as_ref()).is_some_and(|it| Arc::strong_count(&it.handles) > 1)
    }

    /// Returns the remaining time of the lease of a session that has not ended, and the time from
    /// which the lease counts.
    pub(crate) fn lease(&self, session: u64, now_us: u64) -> (Result<Duration, LeaseError>, u64) {
        let lease = self.lease.as_deref();
        let renewed = lease.and_then(|it| it.renewed).filter(|it| it.0 == session);
        let Some((lease, (_, sent))) = lease.zip(renewed) else {
            return (Err(LeaseError::Lapsed), 0);
        };
        let Some(expiry) = lease.expiry else {
            return (Err(LeaseError::Disabled), sent.us);
        };
        let age = Duration::from_micros(now_us.saturating_sub(sent.us));
        let age = age.max(sent.wall.elapsed().unwrap_or_default());
        let left = Some(lease_time(expiry).saturating_sub(age)).filter(|left| !left.is_zero());
        (left.ok_or(LeaseError::Lapsed), sent.us)
    }

    /// The earliest time at which the leased session may expire; 0 without a lease.
    pub(crate) fn expires_us(&self) -> u64 {
        let lease = self.lease.as_deref();
        let renewal = lease.and_then(|lease| lease.renewed.zip(lease.expiry));
        renewal.map_or(0, |((_, sent), expiry)| sent.us + micros(expiry))
    }

    pub(crate) fn on_link_lost(&mut self) {
        self.is_owner = false;
    }

    /// Applies the outcome of the keeper's last call to the session and to the lease.
    pub(crate) fn update(&mut self, session: &mut Option<Session>) {
        let Some(answer) = self.answer.take() else {
            return;
        };
        debug_assert!(self.calling.is_some(), "an answer without a call");
        match (self.calling.take(), answer) {
            (Some(Calling::Claim { session: old, sent }), Answer::Open { id, window }) => {
                if old == 0 {
                    debug_assert!(session.is_none(), "session {id} would replace another one");
                    *session = Some(Session::new(id, window));
                }
                let sends_keep_alives = self.interval_us < micros(Duration::MAX);
                let is_idle = self.idle_claims == IDLE_KEEP_ALIVES;
                if self.lease.is_some() || is_idle || sends_keep_alives && self.asked_for != id {
                    self.claimed = Some((id, sent));
                }
            }
            (Some(Calling::Claim { .. }), Answer::Ended) => {
                session.iter_mut().for_each(|it| it.has_ended = true);
            }
            (
                Some(Calling::Expiry { session, sent }),
                Answer::Expiry {
                    after_us,
                    has_leases,
                    holds_nothing,
                },
            ) => {
                self.holds_nothing = holds_nothing && self.is_owner;
                let expiry = (after_us > 0).then(|| Duration::from_micros(after_us));
                self.asked_for = session;
                if let Some(lease) = &mut self.lease {
                    lease.renewed = Some((session, sent));
                    lease.expiry = expiry.filter(|_| has_leases);
                }
                if let Some(interval) = expiry.map(keep_alive_interval) {
                    self.interval_us = self.interval_us.min(micros(interval));
                    self.due_us = self.due_us.min(sent.us + self.interval_us);
                }
            }
            _ => {}
        }
    }

    /// Whether commands have to wait for a claim on the present connection.
    pub(crate) fn owes_claim(&self, session: Option<Session>) -> bool {
        !self.is_owner && session.is_some()
    }

    /// Returns the keeper's next call, if one is due. The engine queues it without a tag.
    ///
    /// A claim is due if commands wait for a healthy node with sessions, and the client has no
    /// session or has not claimed it on this connection. A claim is also due as a keep-alive.
    pub(crate) fn next_call<T>(
        &mut self,
        commands: &mut Commands<T>,
        node: Option<Status>,
        now_us: u64,
    ) -> Option<Call<'static>> {
        if self.due_us <= now_us {
            self.is_due = true;
            self.postpone(now_us);
        }
        if self.calling.is_some() {
            return None;
        }
        if let Some((session, sent)) = self.claimed.take() {
            self.calling = Some(Calling::Expiry { session, sent });
            return Some(Call::expiry_of(session));
        }
        if commands.len() > 0 || commands.first != self.idle_at {
            self.idle_at = commands.first;
            self.idle_claims = 0;
        }
        if std::mem::take(&mut self.holds_nothing)
            && self.idle_claims == IDLE_KEEP_ALIVES
            && let Some(session) = commands.session.take_if(|it| !self.is_wanted(it.id))
        {
            self.calling = Some(Calling::Close);
            self.due_us = NEVER;
            return Some(self.closing_call(session.id));
        }
        let is_unused = std::mem::take(&mut self.is_due);
        let is_needed = commands.len() > 0
            && node.is_some_and(|node| node.has_sessions && node.role >= Role::Follower);
        let session = match commands.session {
            None if is_needed => {
                self.is_owner = false;
                0
            }
            Some(session) if is_unused && !session.has_ended || is_needed && !self.is_owner => {
                session.id
            }
            _ => return None,
        };
        if commands.len() == 0 {
            self.idle_claims = IDLE_KEEP_ALIVES.min(self.idle_claims + 1);
        }
        let (us, wall) = (now_us, SystemTime::now());
        let sent = Moment { us, wall };
        self.calling = Some(Calling::Claim { session, sent });
        self.postpone(now_us);
        Some(Call::Claim(Claim {
            acked_below: commands.first,
            ..self.claim(session)
        }))
    }

    /// The call that closes the session.
    pub(crate) fn closing_call(&self, session: u64) -> Call<'static> {
        Call::Claim(Claim {
            closes: true,
            ..self.claim(session)
        })
    }

    fn claim(&self, session: u64) -> Claim {
        Claim {
            session,
            key: self.key,
            acked_below: 0,
            keep_alive_ms: (self.interval_us / 1000).try_into().unwrap_or(u32::MAX),
            closes: false,
        }
    }
}
