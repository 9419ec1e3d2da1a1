//! Opens the session for the first command, claims it on each connection, keeps it and closes it.
//!
//! A claim shows the client's key. It makes the connection the owner of the session, and the group
//! applies the owner's commands in their order.
//!
//! The keeper asks for the expiry once for each session, and fits its interval to it. For a caller
//! that wants a lease, it asks after each claim.
//!
//! Invariants:
//! - The commands of a session are sent only on a connection on which a claim has succeeded, unless
//!   the session has ended.
//! - A lease counts from before the first attempt of the claim that has renewed it.
//!
//! A keep-alive passes the requests that wait in the client and in the node. If it is late behind a
//! long request or reply, the node sends one for the client.

use std::time::{Duration, SystemTime};

use ringraft_session::wire::{Call, Claim, Role, Status};
use ringraft_session::{LeaseError, keep_alive_interval, lease_time};

use crate::commands::{Commands, Session};
use crate::error::{Done, Error};
use crate::time::{NEVER, micros};

pub(crate) struct Keeper {
    key: u64,
    interval_us: u64,
    /// When the session has to be marked as used.
    pub(crate) due_us: u64,
    /// That time has come, perhaps during another call.
    is_due: bool,
    calling: Option<Calling>,
    answer: Option<Answer>,
    /// A claim of the session has succeeded on the present connection.
    is_owner: bool,
    /// Set once a caller has asked for a lease.
    lease: Option<Box<Lease>>,
    /// A claim of this session, sent at this moment, has succeeded. The expiry is asked for next.
    claimed: Option<(u64, Moment)>,
    /// The last session for which a node has answered that question.
    asked_for: u64,
}

/// The call in progress.
#[derive(Clone, Copy)]
enum Calling {
    /// The session is 0 while one is opened.
    Claim { session: u64, sent: Moment },
    /// The question for the expiry, after a claim that has succeeded.
    Expiry { session: u64, sent: Moment },
}

/// The monotonic clock stands still while the machine is suspended, and the wall clock may be set
/// back. A lease ends by the first of the two.
#[derive(Clone, Copy)]
struct Moment {
    us: u64,
    wall: SystemTime,
}

#[derive(Default)]
struct Lease {
    /// The last claim for which the expiry is known.
    renewed: Option<(u64, Moment)>,
    /// As of that claim. `None`: the group grants no leases, or its node does not tell.
    expiry: Option<Duration>,
}

enum Answer {
    Open {
        id: u64,
        window: u32,
    },
    Expiry {
        /// 0: none.
        after_us: u64,
        has_leases: bool,
    },
    Ended,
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
        }
    }

    /// Takes the outcome of the call without a tag, and passes those of the others on.
    pub(crate) fn filter<T>(&mut self, done: &mut impl Done<T>) -> impl Done<Option<T>> {
        move |tag: Option<T>, result: Result<(u64, &[u8]), Error>| match (tag, result) {
            // An earlier attempt may have closed the session.
            (Some(tag), Err(Error::Expired { .. })) => done(tag, Ok((0, &[]))),
            (Some(tag), result) => done(tag, result),
            (None, Ok((id, &[a, b, c, d]))) => {
                let window = u32::from_le_bytes([a, b, c, d]);
                self.answer = Some(Answer::Open { id, window });
                self.is_owner = true;
            }
            (None, Ok((after_us, flag @ ([] | [1])))) => {
                let has_leases = !flag.is_empty();
                self.answer = Some(Answer::Expiry {
                    after_us,
                    has_leases,
                });
            }
            (None, Err(Error::Expired { .. })) => self.answer = Some(Answer::Ended),
            (None, _) => self.answer = Some(Answer::Other),
        }
    }

    /// Puts the next keep-alive off, because the group has applied a command that was proposed at
    /// `proposed_us` or later. The time of its answer says nothing: it may have waited in a
    /// backlog. Only keep-alives renew a lease.
    pub(crate) fn on_command_applied(&mut self, proposed_us: u64) {
        if self.lease.is_none() {
            self.due_us = self.due_us.max(proposed_us + self.interval_us);
        }
    }

    fn postpone(&mut self, now_us: u64) {
        self.due_us = now_us + self.interval_us;
    }

    pub(crate) fn want_lease(&mut self) {
        if self.lease.is_none() {
            self.lease = Some(Box::default());
            self.due_us = 0;
        }
    }

    /// The rest of the lease of a session that has not ended, and the time at which the lease was
    /// last renewed.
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

    /// The time from which the session of the lease may expire; 0 without a lease.
    pub(crate) fn expires_us(&self) -> u64 {
        let lease = self.lease.as_deref();
        let renewal = lease.and_then(|lease| lease.renewed.zip(lease.expiry));
        renewal.map_or(0, |((_, sent), expiry)| sent.us + micros(expiry))
    }

    pub(crate) fn on_link_lost(&mut self) {
        self.is_owner = false;
    }

    /// Brings the session up to date with the last answer.
    pub(crate) fn update(&mut self, session: &mut Option<Session>) {
        let Some(answer) = self.answer.take() else {
            return;
        };
        match (self.calling.take(), answer) {
            (Some(Calling::Claim { session: old, sent }), Answer::Open { id, window }) => {
                if old == 0 {
                    *session = Some(Session::new(id, window));
                }
                let sends_keep_alives = self.interval_us < micros(Duration::MAX);
                if self.lease.is_some() || sends_keep_alives && self.asked_for != id {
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
                },
            ) => {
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
        !self.is_owner && session.is_some_and(|session| !session.has_ended)
    }

    /// Returns the call that is due. The caller makes it without a tag.
    pub(crate) fn next_call<T>(
        &mut self,
        commands: &Commands<T>,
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
            return Some(Call::EXPIRY);
        }
        let is_unused = std::mem::take(&mut self.is_due);
        let is_needed = commands.len() > 0
            && node.is_some_and(|node| node.has_sessions && node.role >= Role::Follower);
        let session = match commands.session {
            None if is_needed => {
                self.is_owner = false;
                0
            }
            Some(session) if !session.has_ended && (is_unused || is_needed && !self.is_owner) => {
                session.id
            }
            _ => return None,
        };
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
