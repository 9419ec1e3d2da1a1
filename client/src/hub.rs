//! A *hub* drives an engine for each group, over connections that the engines share. No method
//! blocks. A *slot* is the index of an engine in the hub.
//!
//! ```text
//!   hosts ─▶ inboxes of streams ─▶ engines that are due ─▶ outboxes of streams ─▶ hosts
//! ```
//!
//! An engine is *due*, and gets a turn, only after a new request, a received frame, or the expiry
//! of its timer. So an idle group costs no time. After the turns, each connection gets one write
//! with the frames of all engines.

use std::collections::{BTreeSet, VecDeque};
use std::time::Instant;
use std::{io, mem};

use net::channel::Poller;
use ringbuf::Expect;

use crate::engine::Engine;
use crate::error::Done;
use crate::finder::{self, OwnCluster, Way};
use crate::hosts::{Ends, Hosts};
use crate::options::Options;
use crate::stream::{Stream, StreamId};
use crate::time::{NEVER, micros};

pub(crate) struct Hub<T> {
    pub(crate) options: Options,
    epoch: Instant,
    /// The time of the last [`send`](Hub::send).
    pub(crate) sent_us: u64,
    hosts: Hosts,
    /// The address list that the engines have, with one address for each host.
    addresses: Vec<String>,
    cluster: OwnCluster,
    members: Members<T>,
    /// For each engine, a time no later than its next deadline, and its slot.
    timers: BTreeSet<(u64, usize)>,
    /// The number of engines that have requests in flight.
    busy: usize,
    /// Whether the thread should poll after the last step of an engine. The thread takes the value
    /// before it waits.
    pub(crate) expected: Option<Expect>,
    /// The owner has dropped the hub, which ends once its last engine is freed.
    is_closed: bool,
}

/// The hub's engines. These are not the members of a Raft group.
struct Members<T> {
    slots: Vec<Option<Box<Member<T>>>>,
    /// The empty slots, for reuse.
    free: Vec<usize>,
    /// The slots that get a turn next. Invariant: a slot is listed once if its `is_due` is set, and
    /// otherwise not at all.
    due: VecDeque<usize>,
}

struct Member<T> {
    engine: Engine<T>,
    /// The streams that the engine had after its last turn. The hub closes those that the engine
    /// has dropped since.
    streams: Vec<StreamId>,
    /// The engine's time in `timers`; `NEVER` if it has none.
    timer_us: u64,
    is_due: bool,
    /// The engine counts in `busy`.
    is_busy: bool,
    /// No handle refers to the slot, so the slot is freed when the engine has ended.
    is_released: bool,
}

impl<T> Hub<T> {
    pub(crate) fn new(
        addresses: impl IntoIterator<Item: ToString>,
        options: &Options,
    ) -> io::Result<(Self, Poller, net::Waker)> {
        let addresses = finder::parse(addresses)?;
        let options = &options.checked()?;
        let (poller, registry) = Poller::new()?;
        let waker = registry.waker.clone();
        let hub = Self {
            options: options.clone(),
            epoch: Instant::now(),
            sent_us: 0,
            hosts: Hosts::new(addresses.clone(), options, registry),
            addresses,
            cluster: OwnCluster::default(),
            members: Members {
                slots: Vec::new(),
                free: Vec::new(),
                due: VecDeque::new(),
            },
            timers: BTreeSet::new(),
            busy: 0,
            expected: None,
            is_closed: false,
        };
        Ok((hub, poller, waker))
    }

    /// Adds an engine for a group, and returns its slot.
    pub(crate) fn add(&mut self, group: u32) -> usize {
        let (addresses, way) = (self.addresses.clone(), Way::Streams(group));
        let cluster = self.cluster.clone();
        let engine = Engine::with(addresses, &self.options, way, cluster, self.epoch);
        self.members.add(engine)
    }

    /// Adds an engine for the same group as `slot` that is pinned to `address`, and returns the new
    /// slot.
    pub(crate) fn add_pinned(&mut self, slot: usize, address: &str) -> usize {
        let engine = self.engine(slot);
        let way = Way::Streams(engine.group().expect("it is in a hub"));
        self.members.add(engine.pinned_to(address, way))
    }

    /// Frees the slot of a closed engine once its requests have ended.
    pub(crate) fn release(&mut self, slot: usize) {
        debug_assert!(
            self.engine(slot).is_closed,
            "the engine in slot {slot} would never end"
        );
        self.members.touch(slot).is_released = true;
    }

    pub(crate) fn engine(&self, slot: usize) -> &Engine<T> {
        let member = self.members.slots[slot].as_ref();
        &member.expect("it was not released").engine
    }

    /// Returns the engine for a change, and schedules its turn.
    #[inline]
    pub(crate) fn engine_mut(&mut self, slot: usize) -> &mut Engine<T> {
        &mut self.members.touch(slot).engine
    }

    pub(crate) fn set_addresses(&mut self, addresses: Vec<String>) {
        self.hosts.names.set(addresses);
        self.update_addresses();
    }

    pub(crate) fn close(&mut self) {
        self.is_closed = true;
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.is_closed && self.members.free.len() == self.members.slots.len()
    }

    pub(crate) fn disconnect(&mut self) {
        debug_assert!(self.has_ended(), "{} engines are busy", self.busy);
        self.hosts.disconnect();
    }

    pub(crate) fn is_quiet(&self) -> bool {
        self.busy == 0
    }

    pub(crate) fn now_us(&self) -> u64 {
        micros(self.epoch.elapsed())
    }

    pub(crate) fn due_us(&self) -> u64 {
        if !self.members.due.is_empty() {
            return 0;
        }
        let timer_us = self.timers.first().map_or(NEVER, |(at_us, _)| *at_us);
        timer_us.min(self.hosts.due_us())
    }

    pub(crate) fn turn(&mut self, poller: &Poller, done: &mut impl Done<T>) {
        poller.events().for_each(|ready| self.hosts.on_ready(ready));
        let now_us = self.now_us();
        self.hosts.receive(now_us, &mut self.members);
        if self.hosts.names.poll(now_us) {
            self.update_addresses();
        }
        while let Some(&(_, slot)) = self.timers.first().filter(|(at_us, _)| *at_us <= now_us) {
            self.timers.pop_first();
            self.members.touch(slot).timer_us = NEVER;
        }
        self.send(done);
    }

    /// Gives each engine that is due one turn, and writes their frames.
    pub(crate) fn send(&mut self, done: &mut impl Done<T>) {
        self.sent_us = self.now_us();
        while let Some(slot) = self.members.due.pop_front() {
            self.run(slot, done);
        }
        self.hosts.send(self.sent_us, &mut self.members);
    }

    /// Gives one engine a turn, and updates its streams and its timer.
    fn run(&mut self, slot: usize, done: &mut impl Done<T>) {
        let member = self.members.slots[slot].as_deref_mut().expect("it is due");
        debug_assert!(member.is_due, "slot {slot} is queued twice");
        member.is_due = false;
        for stream in streams_of(&mut member.engine) {
            stream.on_moved(stream.id.map_or(0, |id| self.hosts.moved_us(id)));
        }
        member.engine.turn(done);
        self.expected = member.engine.expected.take().or(self.expected);
        let has_ended = member.engine.has_ended();
        if has_ended {
            member.engine.disconnect();
        }
        member.tend_streams(slot, &mut self.hosts, self.sent_us);

        let is_busy = !member.engine.is_quiet();
        self.busy += usize::from(is_busy);
        self.busy -= usize::from(mem::replace(&mut member.is_busy, is_busy));
        // Move the timer only to an earlier time. A timer that fires too early costs one needless
        // turn, whereas moving it to a later time would cost two tree operations for each request.
        let due_us = member.engine.due_us();
        if has_ended || due_us < member.timer_us {
            self.timers.remove(&(member.timer_us, slot));
            member.timer_us = due_us;
            self.timers.extend((!has_ended).then_some((due_us, slot)));
        }
        if has_ended && member.is_released {
            self.members.slots[slot] = None;
            self.members.free.push(slot);
        }
    }

    /// Gives the present list of hosts to all engines that are not pinned, if the list has changed.
    fn update_addresses(&mut self) {
        let addresses = self.hosts.names.hosts();
        if BTreeSet::from_iter(&addresses) == BTreeSet::from_iter(&self.addresses) {
            return;
        }
        self.hosts.on_listed(&addresses);
        for slot in 0..self.members.slots.len() {
            if self.members.slots[slot]
                .as_ref()
                .is_some_and(|it| !it.engine.is_pinned)
            {
                self.engine_mut(slot).set_addresses(addresses.clone());
            }
        }
        self.addresses = addresses;
    }
}

impl<T> Members<T> {
    fn add(&mut self, engine: Engine<T>) -> usize {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        debug_assert!(self.slots[slot].is_none(), "the free slot {slot} is in use");
        self.slots[slot] = Some(Box::new(Member {
            engine,
            streams: Vec::new(),
            timer_us: NEVER,
            is_due: false,
            is_busy: false,
            is_released: false,
        }));
        slot
    }

    /// Schedules a turn for the engine in `slot`, and returns its entry.
    #[inline]
    fn touch(&mut self, slot: usize) -> &mut Member<T> {
        let member = self.slots[slot].as_mut().expect("it was not freed");
        if !mem::replace(&mut member.is_due, true) {
            self.due.push_back(slot);
        }
        member
    }
}

impl<T> Ends for Members<T> {
    fn stream(&mut self, slot: usize, id: StreamId) -> Option<&mut Stream> {
        streams_of(&mut self.slots[slot].as_mut()?.engine).find(|stream| stream.id == Some(id))
    }

    fn wake(&mut self, slot: usize) {
        self.touch(slot);
    }
}

impl<T> Member<T> {
    /// Closes the streams that the engine has dropped, opens its new streams, and queues the
    /// streams that have frames to send.
    fn tend_streams(&mut self, slot: usize, hosts: &mut Hosts, now_us: u64) {
        let group = self.engine.group().expect("it is in a hub");
        self.streams.retain(|id| {
            let is_kept = streams_of(&mut self.engine).any(|stream| stream.id == Some(*id));
            if !is_kept {
                hosts.close(*id);
            }
            is_kept
        });
        for stream in streams_of(&mut self.engine) {
            if let Some(address) = stream.address.take() {
                match hosts.open(&address, group, slot, now_us) {
                    Ok(id) => {
                        stream.on_opened(id);
                        self.streams.push(id);
                    }
                    Err(why) => stream.on_lost(why),
                }
            } else if let Some(id) = stream
                .id
                .filter(|_| stream.has_unsent() && !stream.is_queued)
            {
                stream.is_queued = true;
                hosts.queue(id);
            }
        }
    }
}

fn streams_of<T>(engine: &mut Engine<T>) -> impl Iterator<Item = &mut Stream> {
    engine.links().filter_map(|link| link.stream())
}
