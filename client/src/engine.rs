//! The engine of both `Client` and `Pipeline`, for one group: the requests, the link that carries
//! them, and the session. No call blocks.
//!
//! When a better node is found, the present one first answers the requests in flight. So a move
//! puts no outcome in doubt. It is left earlier if it cannot serve, or if it makes no progress with
//! requests that can be repeated.

use std::io;
use std::time::{Duration, Instant};

use net::channel::{ChannelError, Poller};
use ringbuf::{Expect, IdleStrategy, Turnaround};
use ringraft_session::LeaseError;
use ringraft_session::wire::{Call, MAX_REQUEST_BYTES, Outcome, Role};

use crate::calls::Calls;
use crate::commands::Commands;
use crate::error::{Done, Error};
use crate::finder::{self, Finder, OwnCluster, Way};
use crate::keeper::Keeper;
use crate::link::Link;
use crate::options::Options;
use crate::time::{NEVER, micros};

/// `T` is the caller's tag of a request.
pub(crate) struct Engine<T> {
    pub(crate) options: Options,
    epoch: Instant,
    /// The time of the last [`send`](Engine::send).
    pub(crate) sent_us: u64,
    finder: Finder,
    link: Option<Box<Link>>,
    /// A better node, and the time at which it was found.
    successor: Option<(Box<Link>, u64)>,
    /// When a request in flight was last answered, or a long frame has moved.
    progress_us: u64,
    /// When a command or a read was last carried out.
    served_us: Option<u64>,
    /// It is for one address. The timeout of a call counts from the last bytes of a long frame.
    pub(crate) is_pinned: bool,
    commands: Commands<T>,
    /// A call without a tag opens or keeps the session.
    calls: Calls<Option<T>>,
    keeper: Keeper,
    /// Made for the first caller that waits for the lease.
    lease_watch: Option<Box<LeaseWatch<T>>>,
    pub(crate) is_closed: bool,
    /// The request to close, while it waits for the commands.
    closing: Option<T>,
    /// The holders that rely on the lease. The close waits for them too, until `expires_us`.
    pub(crate) reliances: u32,
    expires_us: u64,
    command_times: Turnaround,
    call_times: Turnaround,
    /// What follows the last step of a quick request, until the thread takes it.
    pub(crate) expected: Option<Expect>,
}

/// The callers that wait for the next change of the lease.
struct LeaseWatch<T> {
    waiting: Vec<T>,
    /// The session, the verdict on its lease, and the time of its renewal, as of the last look.
    seen: Option<(u64, Option<LeaseError>, u64)>,
    /// When the lease lapses.
    due_us: u64,
}

impl<T> Engine<T> {
    /// An engine with connections of its own.
    pub(crate) fn new(
        addresses: impl IntoIterator<Item: ToString>,
        options: &Options,
    ) -> io::Result<(Self, Poller, net::Waker)> {
        let addresses = finder::parse(addresses)?;
        let options = &options.checked()?;
        let (poller, registry) = Poller::new()?;
        let waker = registry.waker.clone();
        let (way, cluster) = (Way::Sockets(registry), OwnCluster::default());
        let engine = Self::with(addresses, options, way, cluster, Instant::now());
        Ok((engine, poller, waker))
    }

    pub(crate) fn with(
        addresses: Vec<String>,
        options: &Options,
        way: Way,
        cluster: OwnCluster,
        epoch: Instant,
    ) -> Self {
        Self {
            options: options.clone(),
            epoch,
            sent_us: 0,
            finder: Finder::new(addresses, options, way, cluster),
            link: None,
            successor: None,
            progress_us: 0,
            served_us: None,
            is_pinned: false,
            commands: Commands::new(),
            calls: Calls::new(),
            keeper: Keeper::new(micros(options.keep_alive)),
            lease_watch: None,
            is_closed: false,
            closing: None,
            reliances: 0,
            expires_us: 0,
            command_times: Turnaround::default(),
            call_times: Turnaround::default(),
            expected: None,
        }
    }

    /// An engine for the same group with only one of the addresses. It gives up as soon as that
    /// node counts as silent, or lacks the group.
    pub(crate) fn pinned_to(&self, address: &str, way: Way) -> Self {
        let options = self
            .options
            .clone()
            .prefer_leader(false)
            .timeout(self.options.connection_timeout);
        let cluster = self.finder.cluster.clone();
        let mut engine = Self::with(vec![address.into()], &options, way, cluster, self.epoch);
        engine.finder.keep_to_group_of(&self.finder);
        engine.is_pinned = true;
        engine
    }

    /// The group, if the engine uses streams.
    pub(crate) fn group(&self) -> Option<u32> {
        match self.finder.way {
            Way::Sockets(_) => None,
            Way::Streams(group) => Some(group),
        }
    }

    pub(crate) fn links(&mut self) -> impl Iterator<Item = &mut Box<Link>> {
        let successor = self.successor.as_mut().map(|(link, _)| link);
        self.link
            .iter_mut()
            .chain(successor)
            .chain(self.finder.link())
    }

    pub(crate) fn address(&self, index: usize) -> Option<String> {
        self.finder.address(index).map(String::from)
    }

    pub(crate) fn set_addresses(&mut self, addresses: Vec<String>) {
        let successor = self.successor.as_mut().map(|(link, _)| link);
        let links = self.link.iter_mut().chain(successor);
        self.finder.set_addresses(addresses, links);
        self.successor.take_if(|(link, _)| link.address.is_none());
    }

    pub(crate) fn now_us(&self) -> u64 {
        micros(self.epoch.elapsed())
    }

    pub(crate) fn node(&self) -> Option<u32> {
        Some(self.link.as_ref()?.status?.node)
    }

    pub(crate) fn session(&self) -> Option<u64> {
        let session = self.commands.session?;
        (!session.has_ended).then_some(session.id)
    }

    pub(crate) fn want_lease(&mut self) {
        self.keeper.want_lease();
    }

    /// The rest of the lease of `session`.
    pub(crate) fn lease(&self, session: u64) -> Result<Duration, LeaseError> {
        if self.is_closed || self.session() != Some(session) {
            return Err(LeaseError::Ended);
        }
        self.keeper.lease(session, self.now_us()).0
    }

    /// Answers the tag when the lease is renewed, lapses or ends. Forgets the tags for which
    /// nobody waits any more.
    pub(crate) fn watch_lease(&mut self, tag: T, is_awaited: fn(&T) -> bool) -> Result<(), Error> {
        self.admit(&[], 0, 0)?;
        let watch = self.lease_watch.get_or_insert_with(|| {
            Box::new(LeaseWatch {
                waiting: Vec::new(),
                seen: None,
                due_us: 0,
            })
        });
        if watch.waiting.len() == watch.waiting.capacity() {
            watch.waiting.retain(is_awaited);
            watch.waiting.reserve(watch.waiting.len());
        }
        watch.waiting.push(tag);
        Ok(())
    }

    fn report_lease(&mut self, done: &mut impl Done<T>) {
        let session = self.session().filter(|_| !self.is_closed);
        let Some(watch) = &mut self.lease_watch else {
            return;
        };
        let lease = session.map(|session| (session, self.keeper.lease(session, self.sent_us)));
        watch.due_us = match lease {
            Some((_, (Ok(left), _))) => self.sent_us + micros(left) + 1,
            _ => NEVER,
        };
        let seen = lease.map(|(session, (left, renewed_us))| (session, left.err(), renewed_us));
        if std::mem::replace(&mut watch.seen, seen) != seen || self.is_closed {
            (watch.waiting.drain(..)).for_each(|tag| done(tag, Ok((0, &[]))));
        }
    }

    /// Whether no answer is about to arrive.
    pub(crate) fn is_quiet(&self) -> bool {
        self.in_flight() == 0
    }

    fn in_flight(&self) -> usize {
        self.commands.in_flight + self.calls.in_flight
    }

    /// Whether it was closed, and all requests have ended.
    pub(crate) fn has_ended(&self) -> bool {
        self.is_closed && self.closing.is_none() && self.calls.len() == 0
    }

    /// Closes all connections, once it has ended.
    pub(crate) fn disconnect(&mut self) {
        self.link = None;
        self.successor = None;
        self.finder.stop();
    }

    #[inline]
    pub(crate) fn propose(&mut self, tag: T, command: &[u8]) -> Result<(), Error> {
        self.admit(command, self.commands.len(), self.commands.bytes())?;
        self.commands.push(tag, command);
        Ok(())
    }

    pub(crate) fn call(&mut self, tag: T, call: Call<'_>) -> Result<(), Error> {
        match call {
            Call::Read { query, .. } => self.admit(query, self.calls.len(), self.calls.bytes)?,
            _ => self.admit(&[], 0, 0)?,
        }
        self.calls
            .push(Some(tag), call, self.now_us(), micros(self.options.timeout));
        Ok(())
    }

    /// The number that the next call gets, for [`cancel`](Engine::cancel).
    pub(crate) fn next_call(&self) -> u64 {
        self.calls.next
    }

    pub(crate) fn cancel(&mut self, fetch: u64) {
        self.calls.cancel(fetch);
    }

    pub(crate) fn close(&mut self, tag: T) -> Result<(), Error> {
        self.admit(&[], 0, 0)?;
        self.expires_us = self.keeper.expires_us();
        self.is_closed = true;
        self.closing = Some(tag);
        Ok(())
    }

    /// The time until which the close waits for the holders of the lease.
    fn held_until_us(&self) -> Option<u64> {
        Some(self.expires_us).filter(|end_us| self.reliances > 0 && self.sent_us < *end_us)
    }

    #[inline]
    fn admit(&self, request: &[u8], pending: usize, pending_bytes: usize) -> Result<(), Error> {
        if self.is_closed {
            Err(Error::Closed)
        } else if request.len() > MAX_REQUEST_BYTES {
            Err(Error::TooLarge {
                max: MAX_REQUEST_BYTES,
            })
        } else if pending >= self.options.max_pending
            || pending_bytes >= self.options.max_pending_bytes
        {
            Err(Error::Busy)
        } else {
            Ok(())
        }
    }

    /// When the next [`turn`](Engine::turn) is due without an event.
    pub(crate) fn due_us(&self) -> u64 {
        let search_us = match &self.successor {
            Some((link, _)) => link.due_us().min(self.move_us()),
            None if self.is_resting() => NEVER,
            None => self.finder.due_us(self.rank()),
        };
        let link_us = self.link.as_ref().map_or(NEVER, |link| link.due_us());
        search_us
            .min(link_us)
            .min(self.keeper.due_us)
            .min(self.lease_watch.as_ref().map_or(NEVER, |it| it.due_us))
            .min(self.held_until_us().unwrap_or(NEVER))
            .min(self.commands.due_us())
            .min(self.calls.due_us(self.sent_us))
    }

    /// Whether the search waits for the next request. Many idle groups without a node would
    /// otherwise keep the hosts busy.
    fn is_resting(&self) -> bool {
        self.role() < Some(Role::Follower)
            && self.group().is_some()
            && self.commands.len() + self.calls.len() == 0
            && self.finder.is_between_attempts()
    }

    /// Does all that is due, after its links have got their events.
    pub(crate) fn turn(&mut self, done: &mut impl Done<T>) {
        let now_us = self.now_us();
        if let Err(why) = self.receive(now_us, done) {
            self.lose_link(why, done);
        }
        self.search(now_us, done);
        self.give_up(now_us, done);
        self.send(done);
    }

    fn receive(&mut self, now_us: u64, done: &mut impl Done<T>) -> Result<(), ChannelError> {
        let (role, in_flight) = (self.role(), self.in_flight());
        let Some(link) = &mut self.link else {
            return Ok(());
        };
        // Another group may have chosen the cluster since the last turn.
        link.status
            .iter()
            .try_for_each(|status| self.finder.check(status, false))?;
        // Only an empty node can change its cluster, and its answers have the index 0.
        let mut has_entries = false;
        let mut has_done_command = false;
        let mut has_done_call = false;
        let first_deadline_us = self.commands.first_deadline_us();
        let is_moving = link.receive(now_us, |response| {
            let is_done = response.outcome == Outcome::Done;
            has_done_command |= is_done && !response.is_call;
            has_done_call |= is_done && response.is_call;
            has_entries |= is_done && response.value > 0;
            if response.outcome == Outcome::NotLeader {
                self.finder.wanted = Role::Leader;
            }
            if response.is_call {
                self.calls
                    .on_response(&response, now_us, &mut self.keeper.filter(done));
            } else {
                self.commands.on_response(&response, now_us, done);
            }
        })?;
        self.commands.release();
        if let Some(status) = &link.status {
            self.finder.check(status, has_entries)?;
        }
        let is_answered = self.in_flight() < in_flight;
        if is_moving || is_answered {
            self.progress_us = now_us;
        }
        if has_done_command && let Some(deadline_us) = first_deadline_us {
            let proposed_us = deadline_us - micros(self.options.timeout);
            self.keeper.on_command_applied(proposed_us);
        }
        if is_answered && (has_done_command || has_done_call) {
            self.served_us = Some(now_us);
        }
        if is_moving && self.is_pinned {
            self.calls.postpone(now_us + micros(self.options.timeout));
        }
        if role < self.role() {
            self.commands.resume();
            self.calls.resume();
        }
        Ok(())
    }

    fn search(&mut self, now_us: u64, done: &mut impl Done<T>) {
        let role = self.rank();
        // The successor may wait for long, so it gets pings too, and has to stay the better node.
        self.successor.take_if(|(link, _)| {
            link.receive(now_us, |_| ()).is_err()
                || link.flush().is_err()
                || link.role() <= role
                || link
                    .status
                    .is_some_and(|it| self.finder.check(&it, false).is_err())
        });
        if self.is_resting() {
            self.finder.forget_problems();
        } else if self.successor.is_none() {
            self.successor = self.finder.poll(now_us, role).map(|link| (link, now_us));
        }
        if self.move_us() <= now_us
            && let Some((link, _)) = self.successor.take()
        {
            self.lose_link(ChannelError::Lost("it did not lead".into()), done);
            self.link = Some(link);
        }
    }

    /// When the successor replaces the connected node.
    fn move_us(&self) -> u64 {
        let Some((_, found_us)) = self.successor else {
            return NEVER;
        };
        let (has_leader, has_session) = (
            self.role() >= Some(Role::Follower),
            self.commands.session.is_some(),
        );
        if self.is_quiet() || !has_leader && has_session {
            // A node without a leader may take long to answer, and a session needs no answers.
            0
        } else if has_leader
            && (!has_session && self.commands.in_flight > 0 || self.calls.has_read_in_flight())
        {
            // Only this node can tell the outcomes, and a long query would stall the next leader
            // too. The node answers within its own timeout.
            NEVER
        } else {
            found_us.max(self.progress_us) + micros(self.options.connection_timeout)
        }
    }

    /// Ends the requests that have timed out; or all, if every node refuses the client.
    fn give_up(&mut self, now_us: u64, done: &mut impl Done<T>) {
        let awaits_group = self.finder.first.is_some() && !self.is_pinned;
        let refusal = self.finder.take_refusal(awaits_group);
        let refusal = refusal.filter(|_| self.link.is_none());
        let until_us = if refusal.is_some() { NEVER } else { now_us };
        let in_flight = self.in_flight();
        let timeout = || Error::Unavailable(self.finder.problems());
        let error = || refusal.clone().unwrap_or_else(timeout);
        self.commands.give_up(until_us, error, done);
        self.calls
            .give_up(until_us, error, &mut self.keeper.filter(done));
        if self.in_flight() < in_flight {
            self.shed(now_us, done);
        }
    }

    /// Sheds load after a request has timed out in flight, although the node serves others. The
    /// queue is then too long: each further request would be sent just before its deadline, and the
    /// link would carry only requests whose answers come too late.
    fn shed(&mut self, now_us: u64, done: &mut impl Done<T>) {
        let half_us = micros(self.options.timeout) / 2;
        if self
            .served_us
            .take()
            .is_some_and(|served_us| now_us < served_us + half_us)
        {
            self.commands.shed(now_us + half_us, done);
            self.calls
                .shed(now_us + half_us, &mut self.keeper.filter(done));
        }
    }

    /// Sends the requests that wait, as far as there is room.
    pub(crate) fn send(&mut self, done: &mut impl Done<T>) {
        self.sent_us = self.now_us();
        self.commands
            .on_time(self.sent_us, micros(self.options.timeout));
        self.tend_session(done);
        self.report_lease(done);
        if let Err(why) = self.write(done) {
            self.lose_link(why, done);
        }
        self.note_step();
    }

    fn note_step(&mut self) {
        let (now_us, first, next) = (self.sent_us, self.commands.first, self.calls.next);
        let (commands, calls) = (self.commands.len() as u64, self.calls.len() as u64);
        if self.command_times.step(now_us, first + commands, first)
            | self.call_times.step(now_us, next, next - calls)
        {
            self.expected = Some(Expect::after_step(self.expects_step()));
        }
    }

    /// Whether a quick request is in flight, and may be polled for.
    pub(crate) fn expects_step(&self) -> bool {
        self.options.idle != IdleStrategy::Park
            && (self.command_times.expects_step() || self.call_times.expects_step())
    }

    /// Opens a session for the first command, keeps it, and closes it after the last one.
    fn tend_session(&mut self, done: &mut impl Done<T>) {
        let (now_us, timeout_us) = (self.sent_us, micros(self.options.timeout));
        self.keeper.update(&mut self.commands.session);
        let node = self.link.as_ref().and_then(|link| link.status);
        let may_close = self.commands.len() == 0 && self.held_until_us().is_none();
        if let Some(tag) = self.closing.take_if(|_| may_close) {
            return match self.commands.session.take() {
                Some(session) => {
                    let call = self.keeper.closing_call(session.id);
                    self.calls.push(Some(tag), call, now_us, timeout_us);
                }
                None => done(tag, Ok((0, &[]))),
            };
        }
        if let Some(call) = self.keeper.next_call(&self.commands, node, now_us) {
            self.calls.push(None, call, now_us, timeout_us);
        }
    }

    fn write(&mut self, done: &mut impl Done<T>) -> Result<(), ChannelError> {
        let Some(link) = &mut self.link else {
            return Ok(());
        };
        let least = if self.finder.has_searched() {
            Role::Leaderless
        } else {
            Role::Follower
        };
        if let Some(node) = link
            .status
            .filter(|node| node.role >= least && self.successor.is_none())
        {
            let may_propose =
                node.role >= Role::Follower && !self.keeper.owes_claim(self.commands.session);
            while let Some(outbox) = link.outbox()? {
                let has_called =
                    self.calls
                        .send(self.sent_us, &node, outbox, &mut self.keeper.filter(done));
                let has_proposed = may_propose && self.commands.send(&node, outbox, done);
                if !has_called && !has_proposed {
                    break;
                }
            }
        }
        link.flush()
    }

    fn lose_link(&mut self, why: ChannelError, done: &mut impl Done<T>) {
        if let Some(link) = self.link.take() {
            self.finder.note_loss(&link, why);
            self.commands.on_link_lost(done);
            self.calls.on_link_lost();
            self.keeper.on_link_lost();
        }
    }

    /// The role that another node has to exceed. Any fit node replaces one that is no longer
    /// listed.
    fn rank(&self) -> Option<Role> {
        match self.link.as_ref()?.address {
            Some(_) => self.role(),
            None => self.role().min(Some(Role::Leaderless)),
        }
    }

    fn role(&self) -> Option<Role> {
        self.link.as_ref()?.role()
    }
}
