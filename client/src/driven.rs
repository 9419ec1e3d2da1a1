//! [`Driven`] is the part of a client that a thread drives: either one engine with its own
//! connections, or a hub with an engine for each group. `Client` and `Pipeline` use both kinds
//! through this one interface.
//!
//! A *slot* is the index of an engine in a hub. With one engine, the slot is ignored.

use std::time::{Duration, Instant};

use net::channel::Poller;
use ringbuf::{Expect, Idler};

use crate::engine::Engine;
use crate::error::Done;
use crate::hub::Hub;

pub(crate) enum Driven<T> {
    One(Box<Engine<T>>),
    Many(Box<Hub<T>>),
}

/// Waits for socket events or a wake-up, for at most `limit`. While a quick answer is `expected`,
/// the thread first busy-polls, which saves the latency of a wake-up. Then it sleeps.
pub(crate) fn wait(
    poller: &mut Poller,
    idler: &mut Idler,
    expected: Option<Expect>,
    limit: Duration,
) {
    if let Some(next) = expected {
        idler.expect(next);
    }
    let begin = Instant::now();
    let look = || poller.wait(Some(Duration::ZERO)).then_some(());
    if idler.poll(begin.checked_add(limit), look).is_none() {
        poller.wait(Some(limit.saturating_sub(begin.elapsed())));
    }
}

impl<T> Driven<T> {
    #[inline]
    pub(crate) fn hub(&mut self) -> Option<&mut Hub<T>> {
        match self {
            Self::One(_) => None,
            Self::Many(hub) => Some(hub),
        }
    }

    pub(crate) fn engine(&self, slot: usize) -> &Engine<T> {
        match self {
            Self::One(engine) => engine,
            Self::Many(hub) => hub.engine(slot),
        }
    }

    #[inline]
    pub(crate) fn engine_mut(&mut self, slot: usize) -> &mut Engine<T> {
        match self {
            Self::One(engine) => engine,
            Self::Many(hub) => hub.engine_mut(slot),
        }
    }

    pub(crate) fn set_addresses(&mut self, addresses: Vec<String>) {
        match self {
            Self::One(engine) => engine.set_addresses(addresses),
            Self::Many(hub) => hub.set_addresses(addresses),
        }
    }

    /// Handles the poller's events and the expired timers, and sends the waiting requests.
    pub(crate) fn turn(&mut self, poller: &Poller, done: &mut impl Done<T>) {
        match self {
            Self::One(engine) => {
                for ready in poller.events() {
                    engine.links().for_each(|link| link.on_ready(ready));
                }
                engine.turn(done);
            }
            Self::Many(hub) => hub.turn(poller, done),
        }
    }

    /// Sends the waiting requests, as far as the limits and the sockets allow.
    pub(crate) fn send(&mut self, done: &mut impl Done<T>) {
        match self {
            Self::One(engine) => engine.send(done),
            Self::Many(hub) => hub.send(done),
        }
    }

    /// Whether no request is in flight, apart from fetches.
    pub(crate) fn is_quiet(&self) -> bool {
        match self {
            Self::One(engine) => engine.is_quiet(),
            Self::Many(hub) => hub.is_quiet(),
        }
    }

    /// Creates the state with which the driving thread decides between polling and sleeping.
    pub(crate) fn idler(&self) -> Idler {
        Idler::new(match self {
            Self::One(engine) => engine.options.idle,
            Self::Many(hub) => hub.options.idle,
        })
    }

    /// Returns whether the thread should poll for an answer. `None` unless a quick request was sent
    /// or answered since the last call.
    pub(crate) fn take_expected(&mut self) -> Option<Expect> {
        match self {
            Self::One(engine) => engine.expected.take(),
            Self::Many(hub) => hub.expected.take(),
        }
    }

    /// The time at which the next [`turn`](Driven::turn) is due, even without an event.
    pub(crate) fn due_us(&self) -> u64 {
        match self {
            Self::One(engine) => engine.due_us(),
            Self::Many(hub) => hub.due_us(),
        }
    }

    pub(crate) fn now_us(&self) -> u64 {
        match self {
            Self::One(engine) => engine.now_us(),
            Self::Many(hub) => hub.now_us(),
        }
    }

    /// The time of the last [`send`](Driven::send) or turn.
    pub(crate) fn sent_us(&self) -> u64 {
        match self {
            Self::One(engine) => engine.sent_us,
            Self::Many(hub) => hub.sent_us,
        }
    }

    /// The time from the last `send` to `until_us`.
    pub(crate) fn time_until(&self, until_us: u64) -> Duration {
        Duration::from_micros(until_us.saturating_sub(self.sent_us()))
    }

    /// Whether the client was closed, and all its requests have ended.
    pub(crate) fn has_ended(&self) -> bool {
        match self {
            Self::One(engine) => engine.has_ended(),
            Self::Many(hub) => hub.has_ended(),
        }
    }

    /// Closes all connections. Call it only after [`has_ended`](Driven::has_ended).
    pub(crate) fn disconnect(&mut self) {
        match self {
            Self::One(engine) => engine.disconnect(),
            Self::Many(hub) => hub.disconnect(),
        }
    }
}
