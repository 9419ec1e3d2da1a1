//! The *engine* is the client of one group, behind both `Client` and `Pipeline`. It owns the queues
//! of requests, the link to the connected node, and the session. No method blocks.
//!
//! Each *turn* receives answers, advances the search for a better node, fails the requests that
//! have timed out, and sends the waiting requests.
//!
//! A better node that the finder has found is the *successor*. While there is one, the engine sends
//! nothing, and lets the connected node answer the requests in flight. So a move normally puts no
//! command in doubt. For example, the client is connected to follower A, and finds leader B. It
//! waits for A's answers, and then sends the next requests to B. [`Engine::move_us`] has the cases
//! in which the client leaves A earlier.

use std::io;
use std::sync::Arc;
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

/// The client of one group. `T` is the tag by which the caller recognizes a request's outcome.
pub(crate) struct Engine<T> {
    pub(crate) options: Options,
    /// The moment from which all times in microseconds count.
    epoch: Instant,
    /// The time of the last [`send`](Engine::send).
    pub(crate) sent_us: u64,
    finder: Finder,
    /// The link to the connected node, which gets all requests.
    link: Option<Box<Link>>,
    /// The link to a node with a better role, and the time at which that node was found.
    successor: Option<(Box<Link>, u64)>,
    /// The last time at which a request in flight was answered, or a long frame made progress.
    progress_us: u64,
    /// The last time at which a request in flight succeeded. [`shed`](Engine::shed) clears it.
    served_us: Option<u64>,
    /// The engine is *pinned*: it has a single address, for a hold or for a feed's detour. Its
    /// timeout is short, so the timeout of a call starts again while a long frame makes progress.
    pub(crate) is_pinned: bool,
    commands: Commands<T>,
    /// The calls. A call without a tag is the keeper's own: it opens or keeps the session.
    calls: Calls<Option<T>>,
    keeper: Keeper,
    /// Created when the first caller waits for a change of the lease.
    lease_watch: Option<Box<LeaseWatch<T>>>,
    /// The caller has closed the client, so new requests are refused.
    pub(crate) is_closed: bool,
    /// The tag of the close request, while the close waits for the commands and the lease's
    /// holders.
    closing: Option<T>,
    /// The number of holders that rely on the lease. The close waits for them, because closing the
    /// session releases their locks.
    pub(crate) reliances: u32,
    /// The time at which the session could expire anyway. The close waits for no holder beyond it.
    expires_us: u64,
    /// Measures whether commands are answered quickly enough to poll for the answers.
    command_times: Turnaround,
    /// The same measure for calls.
    call_times: Turnaround,
    /// Whether the thread should poll after the last step of a quick request. The thread takes the
    /// value before it waits.
    pub(crate) expected: Option<Expect>,
}

/// The callers that wait for the next change of the lease.
struct LeaseWatch<T> {
    waiting: Vec<T>,
    /// The session, the error of its lease if any, and the time of the lease's renewal, as of the
    /// last check. The waiting callers are woken when this value changes.
    seen: Option<(u64, Option<LeaseError>, u64)>,
    /// The time at which the lease lapses, unless it is renewed.
    due_us: u64,
}

impl<T> Engine<T> {
    /// Creates an engine with connections of its own, and the poller for them.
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

    /// Creates an engine for the same group that uses only `address`. Its requests time out after
    /// the connection timeout, and fail at once if that host lacks the group.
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

    /// The group's number, if the engine belongs to a hub.
    pub(crate) fn group(&self) -> Option<u32> {
        match self.finder.way {
            Way::Sockets(_) => None,
            Way::Streams(group) => Some(group),
        }
    }

    /// All links: to the connected node, to the successor, and to the node that the finder is
    /// trying.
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

    /// Replaces the addresses. An unlisted successor is dropped. An unlisted connected node stays
    /// until the finder has found a healthy listed one.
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
        Some(self.link.as_ref()?.status?.node.0)
    }

    pub(crate) fn session(&self) -> Option<u64> {
        let session = self.commands.session?;
        (!session.has_ended).then_some(session.id)
    }

    /// Like [`session`](Engine::session), for the caller, who may tie a lock to the id.
    pub(crate) fn name_session(&self) -> Option<u64> {
        self.session().inspect(|&id| self.keeper.on_named(id))
    }

    /// See [`Keeper::want_lease`].
    pub(crate) fn want_lease(&mut self) -> &Arc<()> {
        self.keeper.want_lease()
    }

    /// The remaining time of the lease of `session`.
    pub(crate) fn lease(&self, session: u64) -> Result<Duration, LeaseError> {
        if self.is_closed || self.session() != Some(session) {
            return Err(LeaseError::Ended);
        }
        self.keeper.lease(session, self.now_us()).0
    }

    /// Reports `tag` as done the next time that the lease is renewed, lapses or ends. Before the
    /// list of tags grows, it drops those whose caller has gone, as `is_awaited` tells.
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

    /// Wakes the callers that wait for the lease, if its state has changed.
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

    /// Whether no request is in flight, apart from fetches.
    pub(crate) fn is_quiet(&self) -> bool {
        self.in_flight() == 0
    }

    fn in_flight(&self) -> usize {
        self.commands.in_flight + self.calls.in_flight
    }

    /// Whether the engine was closed, and all its requests have ended.
    pub(crate) fn has_ended(&self) -> bool {
        self.is_closed && self.closing.is_none() && self.calls.len() == 0
    }

    /// Drops all links, and stops the search. Call it only after the engine has ended.
    pub(crate) fn disconnect(&mut self) {
        debug_assert!(self.has_ended(), "{} calls are left", self.calls.len());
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

    /// Queues a call. Only reads count against the limits of pending requests.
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

    /// Refuses further requests. `tag` is reported once the session is closed.
    pub(crate) fn close(&mut self, tag: T) -> Result<(), Error> {
        self.admit(&[], 0, 0)?;
        self.expires_us = self.keeper.expires_us();
        self.is_closed = true;
        self.closing = Some(tag);
        Ok(())
    }

    /// The time until which the close waits for the holders of the lease; `None` if it need not
    /// wait.
    fn held_until_us(&self) -> Option<u64> {
        Some(self.expires_us).filter(|end_us| self.reliances > 0 && self.sent_us < *end_us)
    }

    /// Refuses a request if the client is closed, the request is too long, or its queue is full.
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

    /// The time at which the next [`turn`](Engine::turn) is due, even without an event.
    pub(crate) fn due_us(&self) -> u64 {
        let search_us = match &self.successor {
            Some((link, _)) => link.due_us().min(self.move_us()),
            None if self.is_idle() => NEVER,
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

    /// Whether the search is suspended until the next request. That is so for a hub's engine that
    /// has no healthy node and no request. Otherwise thousands of idle groups would keep the hosts
    /// busy with their searches.
    fn is_idle(&self) -> bool {
        self.role() < Some(Role::Follower)
            && self.group().is_some()
            && self.commands.len() + self.calls.len() == 0
            && self.finder.is_between_attempts()
    }

    /// Does all work that is due. The caller has passed the poller's events to the links before.
    pub(crate) fn turn(&mut self, done: &mut impl Done<T>) {
        let now_us = self.now_us();
        if let Err(why) = self.receive(now_us, done) {
            self.lose_link(why, done);
        }
        self.search(now_us, done);
        self.give_up(now_us, done);
        self.send(done);
    }

    /// Takes the connected node's answers and status. An error means that the link has to be
    /// dropped.
    fn receive(&mut self, now_us: u64, done: &mut impl Done<T>) -> Result<(), ChannelError> {
        let (role, in_flight) = (self.role(), self.in_flight());
        let Some(link) = &mut self.link else {
            return Ok(());
        };
        // The engines of a hub share one cluster, and another engine may have chosen it since the
        // last turn. So check the node again before taking its answers.
        link.status
            .iter()
            .try_for_each(|status| self.finder.check(status, false))?;
        // An answer with an index above 0 proves that the node's log is not empty. Only an empty
        // node can still change its cluster, so such an answer binds the client to the node's
        // cluster.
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
            if response.outcome == Outcome::Expired {
                let is_wanted = self.keeper.is_wanted(response.value);
                self.commands.on_expired(&response, is_wanted);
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
            // No command that was just applied is older than the oldest pending one, so this time
            // is a safe lower bound for the session's last use.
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

    /// Advances the search for a better node, and moves to the successor when that is due.
    fn search(&mut self, now_us: u64, done: &mut impl Done<T>) {
        let role = self.rank();
        // The move may be a long time away. Meanwhile the successor's link is served and pinged
        // too, and is dropped if it fails, or if its node is no longer the better one.
        self.successor.take_if(|(link, _)| {
            link.receive(now_us, |_| ()).is_err()
                || link.flush().is_err()
                || link.role() <= role
                || link
                    .status
                    .is_some_and(|it| self.finder.check(&it, false).is_err())
        });
        if self.is_idle() {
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

    /// The time at which the successor replaces the connected node. The first matching row decides:
    ///
    /// | the connected node | the client moves |
    /// |---|---|
    /// | has no request in flight | at once |
    /// | is unhealthy, and the client has a session | at once |
    /// | is healthy, and has reads in flight, or commands without a session | after their answers |
    /// | any other case | after a connection timeout without progress |
    fn move_us(&self) -> u64 {
        let Some((_, found_us)) = self.successor else {
            return NEVER;
        };
        let (has_leader, has_session) = (
            self.role() >= Some(Role::Follower),
            self.commands.session.is_some(),
        );
        if self.is_quiet() || !has_leader && has_session {
            // A node without a leader may take long to answer, and with a session the commands in
            // flight can safely be retried on the successor.
            0
        } else if has_leader
            && (!has_session && self.commands.in_flight > 0 || self.calls.has_read_in_flight())
        {
            // Without a session, only this node can tell the commands' outcomes. And a slow query
            // that is repeated would stall the next leader too. The wait is bounded, because the
            // node answers within its own timeout.
            NEVER
        } else {
            found_us.max(self.progress_us) + micros(self.options.connection_timeout)
        }
    }

    /// Fails the requests that have timed out. Fails all requests at once if the engine has no
    /// link, and every address has refused the client in the search's last cycle.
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

    /// Sheds load after a request has timed out in flight. If another request has succeeded within
    /// the last half timeout, the node works, and the client's queue is too long. The unsent
    /// commands and reads with less than half of their time left then fail with `Busy`.
    ///
    /// For example, the timeout is 30 s, and the queue holds 40 s of work for a slow link. Without
    /// shedding, each request would be sent just before its deadline, and every answer would come
    /// too late.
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

    /// Sends the waiting requests, as far as the limits and the link allow.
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

    /// Updates the measures of how quick requests are, and tells the thread whether to poll.
    fn note_step(&mut self) {
        let (now_us, first, next) = (self.sent_us, self.commands.first, self.calls.next);
        let (commands, calls) = (self.commands.len() as u64, self.calls.len() as u64);
        if self.command_times.step(now_us, first + commands, first)
            | self.call_times.step(now_us, next, next - calls)
        {
            self.expected = Some(Expect::after_step(self.expects_step()));
        }
    }

    /// Whether a quick request is in flight, so that polling for its answer is worthwhile.
    pub(crate) fn expects_step(&self) -> bool {
        self.options.idle != IdleStrategy::Park
            && (self.command_times.expects_step() || self.call_times.expects_step())
    }

    /// Opens a session for the first command, keeps it alive, and closes it after the last command.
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
        if let Some(call) = self.keeper.next_call(&mut self.commands, node, now_us) {
            self.calls.push(None, call, now_us, timeout_us);
        }
    }

    /// Writes calls and commands to the link, alternating, until it is full or nothing is left.
    /// Writes no request while a successor waits. An unhealthy node gets requests only after the
    /// finder has tried all other addresses.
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

    /// Drops the link to the connected node, and prepares its requests in flight for a retry.
    fn lose_link(&mut self, why: ChannelError, done: &mut impl Done<T>) {
        if let Some(link) = self.link.take() {
            self.finder.note_loss(&link, why);
            self.commands.on_link_lost(done);
            self.calls.on_link_lost();
            self.keeper.on_link_lost();
        }
    }

    /// The role that another node has to exceed to become the successor. A connected node that is
    /// no longer listed counts as leaderless at best, so any healthy node replaces it.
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
