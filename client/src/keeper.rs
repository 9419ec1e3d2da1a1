//! Opens the session for the first command, claims it on each connection, keeps it and closes it.
//!
//! A claim shows the client's key. Until all members read claims, the session has no owner and the
//! group does not enforce its order. It is claimed as soon as they do.
//!
//! Invariant: after a claim, commands are sent only on a connection on which a claim has succeeded,
//! unless the session has ended or the claim was withdrawn.
//!
//! The first claim is withdrawn if a fit node takes no claims, and so has applied none. Should an
//! attempt without an answer be applied after all, the group refuses unclaimed commands as expired.

use ringraft_session::wire::{Call, Claim, Role, Status};

use crate::commands::{Commands, Session};
use crate::error::{Done, Error};
use crate::time::NEVER;

pub(crate) struct Keeper {
    key: u64,
    interval_us: u64,
    /// When the session has to be marked as used.
    pub(crate) due_us: u64,
    /// The session of the call in progress; 0 while one is opened.
    calling: Option<u64>,
    answer: Option<Answer>,
    /// A claim was made for the present session, or for the one that is being opened.
    pub(crate) has_claimed: bool,
    /// A claim of the session has succeeded on any connection.
    is_confirmed: bool,
    /// A claim of the session has succeeded on the present connection.
    is_owner: bool,
}

enum Answer {
    Open { id: u64, window: u32 },
    Ended,
    Other,
}

impl Keeper {
    pub(crate) fn new(interval_us: u64) -> Self {
        Self {
            key: net::channel::draw_key(),
            interval_us,
            due_us: NEVER,
            calling: None,
            answer: None,
            has_claimed: false,
            is_confirmed: false,
            is_owner: false,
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
                self.is_owner = self.has_claimed;
                self.is_confirmed = self.has_claimed;
            }
            (None, Err(Error::Expired { .. })) => self.answer = Some(Answer::Ended),
            (None, _) => self.answer = Some(Answer::Other),
        }
    }

    /// Puts the next keep-alive off, because the session was used.
    pub(crate) fn postpone(&mut self, now_us: u64) {
        self.due_us = now_us + self.interval_us;
    }

    pub(crate) fn on_link_lost(&mut self) {
        self.is_owner = false;
    }

    /// Brings the session up to date with the last answer.
    pub(crate) fn update(&mut self, session: &mut Option<Session>) {
        if let Some(answer) = self.answer.take() {
            match (answer, self.calling.take(), session.as_mut()) {
                (Answer::Open { id, window }, Some(0), _) => {
                    *session = Some(Session::new(id, window))
                }
                (Answer::Ended, _, Some(session)) => session.has_ended = true,
                _ => {}
            }
        }
    }

    /// Whether the first claim cannot succeed, because an older member has turned up since.
    pub(crate) fn is_claim_premature(&self, node: &Status) -> bool {
        self.has_claimed && !self.is_confirmed && node.role >= Role::Follower && !node.takes_claims
    }

    /// Goes on without an owner. The caller has dropped the call, which also served as a
    /// keep-alive.
    pub(crate) fn withdraw_claim(&mut self, now_us: u64) {
        self.has_claimed = false;
        self.calling = None;
        self.due_us = now_us;
    }

    /// Whether commands have to wait for a claim at this node.
    pub(crate) fn owes_claim(&self, session: Option<Session>, node: &Status) -> bool {
        !self.is_owner
            && (self.has_claimed || node.takes_claims)
            && session.is_some_and(|session| !session.has_ended)
    }

    /// Returns the call that is due. The caller makes it without a tag.
    pub(crate) fn next_call<T>(
        &mut self,
        commands: &Commands<T>,
        node: Option<Status>,
        now_us: u64,
    ) -> Option<Call<'static>> {
        let is_unused = self.due_us <= now_us;
        if is_unused {
            self.postpone(now_us);
        }
        if self.calling.is_some() {
            return None;
        }
        let node = node.filter(|node| node.has_sessions && node.role >= Role::Follower);
        let has_commands = commands.len() > 0;
        let session = match commands.session {
            None => {
                self.has_claimed = node.filter(|_| has_commands)?.takes_claims;
                self.is_confirmed = false;
                self.is_owner = false;
                0
            }
            Some(session) => {
                // The first claim would make the group refuse the commands in flight.
                let claims = commands.in_flight == 0
                    && node.is_some_and(|node| self.owes_claim(commands.session, &node));
                if session.has_ended || !(is_unused || claims && has_commands) {
                    return None;
                }
                self.has_claimed |= claims;
                session.id
            }
        };
        self.calling = Some(session);
        self.postpone(now_us);
        let acked_below = commands.first;
        Some(match session {
            _ if self.has_claimed => Call::Claim(Claim {
                acked_below,
                ..self.claim(session)
            }),
            0 => Call::Open,
            _ => Call::Keep {
                session,
                acked_below,
            },
        })
    }

    /// The call that closes the session.
    pub(crate) fn closing_call(&self, session: u64) -> Call<'static> {
        if self.has_claimed {
            Call::Claim(Claim {
                closes: true,
                ..self.claim(session)
            })
        } else {
            Call::Close { session }
        }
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
