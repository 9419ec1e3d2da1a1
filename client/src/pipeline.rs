//! A client that its caller's thread drives.

use std::time::Duration;
use std::{fmt, io};

use net::channel::Poller;
use ringraft_session::wire::{Call, Consistency};

use crate::engine::Engine;
use crate::error::Error;
use crate::finder;
use crate::options::Options;
use crate::time::micros;

/// After so long without a poll, the client looks whether its connection has ended before it sends.
const LONG_PAUSE_US: u64 = 100_000;

/// A client for one thread with many requests. It has no thread of its own, and a command costs no
/// allocation, lock or system call.
///
/// Requests are only queued. [`poll`](Pipeline::poll) sends them together, and passes each answer
/// on with the tag of its request. It also keeps the session alive, so call it from time to time
/// while there are no requests.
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
    engine: Engine<u64>,
    poller: Poller,
}

/// An answer from [`Pipeline::poll`].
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
        Engine::new(addresses, options).map(|(engine, poller)| Self { engine, poller })
    }

    /// Queues a command.
    ///
    /// # Errors
    /// `Busy`, `TooLarge`, `Closed`: no answer will follow.
    #[inline]
    pub fn propose(&mut self, tag: u64, command: &[u8]) -> Result<(), Error> {
        self.engine.propose(tag, command)
    }

    /// Queues a query.
    ///
    /// # Errors
    /// As [`propose`](Pipeline::propose).
    pub fn read(&mut self, tag: u64, query: &[u8], consistency: Consistency) -> Result<(), Error> {
        self.engine.call(tag, Call::Read { consistency, query })
    }

    /// Like [`Client::close`](crate::Client::close). A pipeline that is dropped without it leaves
    /// its session to be evicted.
    ///
    /// # Errors
    /// `Closed`.
    pub fn close(&mut self, tag: u64) -> Result<(), Error> {
        self.engine.close(tag)
    }

    /// Sends what is queued, and waits for answers for at most `limit`, rounded up to milliseconds.
    /// Passes those that have arrived to `each`, and returns their number. After a panic in `each`
    /// the pipeline is of no use.
    pub fn poll(&mut self, limit: Duration, mut each: impl FnMut(Completion<'_>)) -> usize {
        let (engine, count) = (&mut self.engine, std::cell::Cell::new(0));
        let mut done = |tag, result: Result<(u64, &[u8]), Error>| {
            count.set(count.get() + 1);
            let reply = result.as_ref().map_or(&[][..], |(_, reply)| reply);
            each(Completion {
                tag,
                result: result.map(|(index, _)| index),
                reply,
            });
        };
        let now_us = engine.now_us();
        if now_us > engine.sent_us + LONG_PAUSE_US {
            self.poller.wait(Some(Duration::ZERO));
            engine.turn(&self.poller, &mut done);
        } else {
            engine.send(&mut done);
        }
        let until_us = if count.get() > 0 {
            now_us
        } else {
            now_us + micros(limit)
        };
        loop {
            self.poller
                .wait(Some(engine.time_until(until_us.min(engine.due_us()))));
            engine.turn(&self.poller, &mut done);
            if count.get() > 0 || engine.sent_us >= until_us {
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
        finder::parse(addresses).map(|addresses| self.engine.set_addresses(addresses))
    }

    /// Like [`Client::node`](crate::Client::node).
    pub fn node(&self) -> Option<u32> {
        self.engine.node()
    }

    /// Like [`Client::session`](crate::Client::session).
    pub fn session(&self) -> Option<u64> {
        self.engine.session()
    }
}

impl fmt::Debug for Pipeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Pipeline {{ node: {:?}, session: {:?} }}",
            self.node(),
            self.session()
        )
    }
}
