//! The clients without a background thread, which the caller's thread drives: [`Pipeline`] for one
//! group, and [`ClusterPipeline`] for many.

use std::collections::BTreeMap;
use std::time::Duration;
use std::{fmt, io};

use net::channel::Poller;
use ringbuf::Idler;
use ringraft_session::LeaseError;
use ringraft_session::wire::{Call, Consistency};

use crate::driven::{self, Driven};
use crate::engine::Engine;
use crate::error::Error;
use crate::finder;
use crate::hub::Hub;
use crate::options::Options;
use crate::time::micros;

/// After this long without a poll, the client reads its connection before it sends. The node may
/// have closed the connection meanwhile, and commands that are written to it would be in doubt.
const LONG_PAUSE_US: u64 = 100_000;

/// A client for one thread with many requests. It has no thread of its own, and a command costs no
/// allocation, lock or system call.
///
/// Requests are only queued. [`poll`](Pipeline::poll) sends them together, and passes each answer
/// on with the tag of its request. Polling also keeps the session alive, so poll from time to time
/// even without requests.
///
/// ```no_run
/// use std::time::Duration;
/// use ringraft_client::{Options, Pipeline};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mut pipeline = Pipeline::new(["10.0.0.1:8100", "10.0.0.2:8100"], &Options::new())?;
/// for tag in 0..1000 {
///     pipeline.propose(tag, b"add 1")?;
/// }
/// let mut open = 1000;
/// while open > 0 {
///     open -= pipeline.poll(Duration::MAX, |answer| println!("{}: {:?}", answer.tag, answer.result));
/// }
/// # Ok(()) }
/// ```
pub struct Pipeline {
    driven: Driven<u64>,
    poller: Poller,
    idler: Idler,
}

/// An answer from [`Pipeline::poll`] or [`ClusterPipeline::poll`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Completion<'a> {
    /// The tag of the request.
    pub tag: u64,
    /// The index, as in [`Reply::index`](crate::Reply::index).
    pub result: Result<u64, Error>,
    /// The bytes that the state machine wrote; empty after an error.
    pub reply: &'a [u8],
}

impl Pipeline {
    /// Like [`Client::new`](crate::Client::new). The first poll connects.
    ///
    /// # Errors
    /// As [`Client::new`](crate::Client::new).
    pub fn new(
        addresses: impl IntoIterator<Item: ToString>,
        options: &Options,
    ) -> io::Result<Self> {
        let (engine, poller, _) = Engine::new(addresses, options)?;
        Ok(Self::driving(Driven::One(Box::new(engine)), poller))
    }

    fn driving(driven: Driven<u64>, poller: Poller) -> Self {
        let idler = driven.idler();
        Self {
            driven,
            poller,
            idler,
        }
    }

    /// Queues a command.
    ///
    /// # Errors
    /// `Busy`, `TooLarge`, `Closed`: no answer will follow.
    #[inline]
    pub fn propose(&mut self, tag: u64, command: &[u8]) -> Result<(), Error> {
        self.driven.engine_mut(0).propose(tag, command)
    }

    /// Queues a query.
    ///
    /// # Errors
    /// As [`propose`](Pipeline::propose).
    pub fn read(&mut self, tag: u64, query: &[u8], consistency: Consistency) -> Result<(), Error> {
        self.driven
            .engine_mut(0)
            .call(tag, Call::Read { consistency, query })
    }

    /// Like [`Client::close`](crate::Client::close). A pipeline that is dropped without it leaves
    /// its session to be evicted.
    ///
    /// # Errors
    /// `Closed`.
    pub fn close(&mut self, tag: u64) -> Result<(), Error> {
        self.driven.engine_mut(0).close(tag)
    }

    /// Sends the queued requests, and waits for answers for at most `limit`, rounded up to
    /// milliseconds. Passes the answers that have arrived to `each`, and returns their number.
    /// After a panic in `each`, the pipeline is unusable.
    pub fn poll(&mut self, limit: Duration, mut each: impl FnMut(Completion<'_>)) -> usize {
        let (driven, count) = (&mut self.driven, std::cell::Cell::new(0));
        let mut done = |tag, result: Result<(u64, &[u8]), Error>| {
            count.set(count.get() + 1);
            let reply = result.as_ref().map_or(&[][..], |(_, reply)| reply);
            each(Completion {
                tag,
                result: result.map(|(index, _)| index),
                reply,
            });
        };
        let now_us = driven.now_us();
        if now_us > driven.sent_us() + LONG_PAUSE_US {
            self.poller.wait(Some(Duration::ZERO));
            driven.turn(&self.poller, &mut done);
        } else {
            driven.send(&mut done);
        }
        let until_us = if count.get() > 0 {
            now_us
        } else {
            now_us + micros(limit)
        };
        loop {
            let limit = driven.time_until(until_us.min(driven.due_us()));
            let expected = driven.take_expected();
            driven::wait(&mut self.poller, &mut self.idler, expected, limit);
            driven.turn(&self.poller, &mut done);
            if count.get() > 0 || driven.sent_us() >= until_us {
                return count.get();
            }
        }
    }

    /// Like [`Client::set_addresses`](crate::Client::set_addresses).
    ///
    /// # Errors
    /// `InvalidInput` if there is no address, or one is invalid.
    pub fn set_addresses(
        &mut self,
        addresses: impl IntoIterator<Item: ToString>,
    ) -> io::Result<()> {
        finder::parse(addresses).map(|addresses| self.driven.set_addresses(addresses))
    }

    /// Like [`Client::node`](crate::Client::node).
    pub fn node(&self) -> Option<u32> {
        self.driven.engine(0).node()
    }

    /// Like [`Client::session`](crate::Client::session).
    pub fn session(&self) -> Option<u64> {
        self.driven.engine(0).name_session()
    }

    /// Returns the time for which `session` will not end, for the holder of a lock: see
    /// [`SessionLease`](crate::SessionLease). From the first call on, polls renew the lease.
    ///
    /// # Errors
    /// [`LeaseError`]. It is `Lapsed` until the first renewal, which takes two round trips.
    pub fn lease(&mut self, session: u64) -> Result<Duration, LeaseError> {
        let engine = self.driven.engine_mut(0);
        engine.want_lease();
        engine.lease(session)
    }
}

impl fmt::Debug for Pipeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Pipeline {{ node: {:?}, session: {:?} }}",
            self.node(),
            self.driven.engine(0).session()
        )
    }
}

/// A [`Pipeline`] for any groups of hosts that call `Host::serve`, with one connection to each
/// host. Each group has a session and limits of its own, as in a [`Cluster`](crate::Cluster).
///
/// ```no_run
/// use std::time::Duration;
/// use ringraft_client::{ClusterPipeline, Options};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mut pipeline = ClusterPipeline::new(["10.0.0.1:8100", "10.0.0.2:8100"], &Options::new())?;
/// for group in 0..64 {
///     pipeline.propose(group, group.into(), b"add 1")?;
/// }
/// let mut open = 64;
/// while open > 0 {
///     open -= pipeline.poll(Duration::MAX, |answer| println!("{}: {:?}", answer.tag, answer.result));
/// }
/// # Ok(()) }
/// ```
pub struct ClusterPipeline {
    /// A pipeline that drives a hub.
    pipeline: Pipeline,
    /// The hub's slot of each group that is in use.
    slots: BTreeMap<u32, usize>,
}

impl ClusterPipeline {
    /// Like [`Cluster::new`](crate::Cluster::new).
    ///
    /// # Errors
    /// As [`Client::new`](crate::Client::new).
    pub fn new(
        addresses: impl IntoIterator<Item: ToString>,
        options: &Options,
    ) -> io::Result<Self> {
        let (hub, poller, _) = Hub::new(addresses, options)?;
        let driven = Driven::Many(Box::new(hub));
        Ok(Self {
            pipeline: Pipeline::driving(driven, poller),
            slots: BTreeMap::new(),
        })
    }

    /// Queues a command for a group.
    ///
    /// # Errors
    /// `Busy`, `TooLarge`: no answer will follow.
    #[inline]
    pub fn propose(&mut self, group: u32, tag: u64, command: &[u8]) -> Result<(), Error> {
        self.engine(group).propose(tag, command)
    }

    /// Queues a query for a group.
    ///
    /// # Errors
    /// As [`propose`](ClusterPipeline::propose).
    pub fn read(
        &mut self,
        group: u32,
        tag: u64,
        query: &[u8],
        consistency: Consistency,
    ) -> Result<(), Error> {
        self.engine(group)
            .call(tag, Call::Read { consistency, query })
    }

    /// Ends the session of a group after its pending commands, and answers with `tag`. A later
    /// command opens a new session, and is not ordered with the commands before the close.
    pub fn close(&mut self, group: u32, tag: u64) {
        let closed = self.engine(group).close(tag);
        closed.expect("a closed engine is forgotten at once");
        if let (Some(slot), Some(hub)) = (self.slots.remove(&group), self.pipeline.driven.hub()) {
            hub.release(slot);
        }
    }

    /// Like [`Pipeline::poll`], for all groups.
    pub fn poll(&mut self, limit: Duration, each: impl FnMut(Completion<'_>)) -> usize {
        self.pipeline.poll(limit, each)
    }

    /// Like [`Cluster::set_addresses`](crate::Cluster::set_addresses).
    ///
    /// # Errors
    /// `InvalidInput` if there is no address, or one is invalid.
    pub fn set_addresses(
        &mut self,
        addresses: impl IntoIterator<Item: ToString>,
    ) -> io::Result<()> {
        self.pipeline.set_addresses(addresses)
    }

    /// Like [`Client::node`](crate::Client::node).
    pub fn node(&self, group: u32) -> Option<u32> {
        self.pipeline.driven.engine(*self.slots.get(&group)?).node()
    }

    /// Like [`Client::session`](crate::Client::session).
    pub fn session(&self, group: u32) -> Option<u64> {
        self.pipeline
            .driven
            .engine(*self.slots.get(&group)?)
            .name_session()
    }

    /// Like [`Pipeline::lease`], for the session of a group.
    ///
    /// # Errors
    /// [`LeaseError`].
    pub fn lease(&mut self, group: u32, session: u64) -> Result<Duration, LeaseError> {
        let slot = *self.slots.get(&group).ok_or(LeaseError::Ended)?;
        let engine = self.pipeline.driven.engine_mut(slot);
        engine.want_lease();
        engine.lease(session)
    }

    #[inline]
    fn engine(&mut self, group: u32) -> &mut Engine<u64> {
        let hub = self.pipeline.driven.hub().expect("made with a hub");
        let slot = *self.slots.entry(group).or_insert_with(|| hub.add(group));
        hub.engine_mut(slot)
    }
}

impl fmt::Debug for ClusterPipeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterPipeline {{ groups: {} }}", self.slots.len())
    }
}
