//! [`Client`]: a handle that threads and tasks share. A background thread drives its engine, and
//! receives the answers. One mutex protects the engine.
//!
//! If no request is in flight, the caller writes its request to the socket itself, which saves the
//! wake-up of the background thread. Otherwise the request is only queued, and the background
//! thread sends all queued requests in one write.
//!
//! Invariant: no task's waker runs while the mutex is held. A waker is user code, and may call the
//! client again.

use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;
use std::{fmt, io, thread};

use net::channel::Poller;
use ringraft_session::wire::{Call, Consistency};

use crate::driven::{self, Driven};
use crate::engine::Engine;
use crate::error::{Done, Error};
use crate::finder::{self, Way};
use crate::options::Options;
use crate::pending::{self, Pending, Promise};

/// A client of one group: cheap to clone, `Send` and `Sync`. Clones share a connection, a session
/// and a thread. Only the methods for holds block.
///
/// Dropping the last clone [closes](Client::close) it in the background.
#[derive(Clone)]
pub struct Client(Arc<Handle>);

struct Handle {
    thread: Thread,
    /// The slot of this client's engine in the hub; 0 if the thread drives only one engine.
    slot: usize,
}

/// A handle of the background thread, which drives one engine or a hub.
#[derive(Clone)]
pub(crate) struct Thread {
    state: Arc<Mutex<State>>,
    waker: net::Waker,
}

struct State {
    driven: Driven<Promise>,
    /// The time by which the thread takes its next turn without a wake-up. It is 0 once a request
    /// has woken the thread, so that further requests do not wake it again.
    turn_us: u64,
}

impl Client {
    /// Creates a client of the nodes that serve at these addresses, each as `host:port`. The client
    /// connects in the background, and requests wait for the connection.
    ///
    /// # Errors
    /// `InvalidInput` if there is no address, or an address or an option is invalid. Otherwise the
    /// system has no further thread or descriptor.
    pub fn new(
        addresses: impl IntoIterator<Item: ToString>,
        options: &Options,
    ) -> io::Result<Self> {
        let (engine, poller, waker) = Engine::new(addresses, options)?;
        let thread = Thread::start(Driven::One(Box::new(engine)), poller, waker)?;
        Ok(Self::on(thread, 0))
    }

    pub(crate) fn on(thread: Thread, slot: usize) -> Self {
        Self(Arc::new(Handle { thread, slot }))
    }

    /// The address at this index of the list. `None` after the last one.
    pub(crate) fn address(&self, index: usize) -> Option<String> {
        self.inspect(|engine| engine.address(index))
    }

    /// Creates a client of the same group that is *pinned* to this address, and uses no other node.
    /// In a hub, it shares the hub's thread and connection.
    pub(crate) fn of_address(&self, address: &str) -> io::Result<Self> {
        let Handle { thread, slot } = &*self.0;
        if let Some(pinned) = thread.change(|driven| Some(driven.hub()?.add_pinned(*slot, address)))
        {
            return Ok(Self::on(thread.clone(), pinned));
        }
        let (poller, registry) = Poller::new()?;
        let waker = registry.waker.clone();
        let engine = self.inspect(|engine| engine.pinned_to(address, Way::Sockets(registry)));
        let thread = Thread::start(Driven::One(Box::new(engine)), poller, waker)?;
        Ok(Self::on(thread, 0))
    }

    /// Cancels the fetch with this number. The caller keeps the fetch's `Pending` until this
    /// returns, so that the waker in it is not dropped under the mutex.
    pub(crate) fn cancel(&self, fetch: u64) {
        self.change(|engine| engine.cancel(fetch));
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.inspect(|engine| engine.is_closed)
    }

    /// Proposes a command. The reply means that it is durable on a majority, and was applied
    /// exactly once.
    ///
    /// # Errors
    /// `Closed` at once, `Busy` and `TooLarge` at once or by the [`Pending`], and the other errors
    /// by the [`Pending`].
    #[doc(alias = "exactly_once")]
    pub fn propose(&self, command: &[u8]) -> Result<Pending, Error> {
        self.request(|engine, promise| engine.propose(promise, command))
    }

    /// Queries the state machine of the connected node.
    ///
    /// # Errors
    /// As [`propose`](Client::propose).
    pub fn read(&self, query: &[u8], consistency: Consistency) -> Result<Pending, Error> {
        self.request(|engine, promise| engine.call(promise, Call::Read { consistency, query }))
    }

    /// Refuses further requests, also from clones, and ends the session after the pending commands.
    /// Wait for the result before the process exits, or the session stays until it is evicted.
    ///
    /// The [lease](Client::lease) ends at once, but the session stays while a holder may still rely
    /// on the lease: until all work under the lease is dropped, and so is each
    /// [`SessionLease`](crate::SessionLease) that has told its remaining time. The close waits at
    /// most until the session could expire.
    ///
    /// # Errors
    /// `Closed` at once; `Unavailable` and `Refused` by the [`Pending`].
    pub fn close(&self) -> Result<Pending, Error> {
        self.request(Engine::close)
    }

    /// Replaces the addresses, also for clones and feeds. Requests and the session go on. If the
    /// connected node is no longer listed, the client moves as soon as a listed one can serve.
    /// The same addresses, in any order, change nothing. The groups of a
    /// [`Cluster`](crate::Cluster) have one list.
    ///
    /// # Errors
    /// `InvalidInput` if there is no address, or one is invalid. The client then keeps its
    /// addresses.
    pub fn set_addresses(&self, addresses: impl IntoIterator<Item: ToString>) -> io::Result<()> {
        self.0.thread.set_addresses(addresses)
    }

    /// The id of the node to which the client is connected.
    pub fn node(&self) -> Option<u32> {
        self.inspect(Engine::node)
    }

    /// The id of the client's session, as the state machine and the feed see it. The first command
    /// opens a session, if the group has sessions. The result is `None` again once a keep-alive or
    /// a command has found that the session has ended.
    ///
    /// The client of a typed service closes an idle session that holds nothing. It keeps a session
    /// whose id this call has returned.
    pub fn session(&self) -> Option<u64> {
        self.inspect(Engine::name_session)
    }

    /// Queues a request through `add`. Sends it at once if nothing is in flight, and wakes the
    /// thread only if it has to take a turn earlier than it had planned.
    pub(crate) fn request(
        &self,
        add: impl FnOnce(&mut Engine<Promise>, Promise) -> Result<(), Error>,
    ) -> Result<Pending, Error> {
        let (promise, mut wakers) = (Promise::default(), Vec::new());
        let Handle { thread, slot } = &*self.0;
        let mut state = lock(&thread.state);
        let State { driven, turn_us } = &mut *state;
        add(driven.engine_mut(*slot), promise.clone())?;
        let (mut needs_turn, mut polls) = (*turn_us > 0, false);
        if needs_turn && driven.is_quiet() {
            driven.send(&mut fulfil(&mut wakers));
            polls = driven.engine(*slot).expects_step();
            needs_turn = driven.due_us() < *turn_us || driven.has_ended();
        }
        if needs_turn {
            *turn_us = 0;
        }
        drop(state);
        if needs_turn {
            thread.waker.wake();
        }
        wakers.into_iter().for_each(pending::wake);
        Ok(Pending { promise, polls })
    }

    /// Changes the engine, and wakes the thread so that it acts on the change.
    pub(crate) fn change(&self, change: impl FnOnce(&mut Engine<Promise>)) {
        let Handle { thread, slot } = &*self.0;
        thread.change(|driven| change(driven.engine_mut(*slot)));
    }

    /// Like [`change`](Client::change), for use in a `Drop`: it does not panic on a poisoned mutex.
    pub(crate) fn release(&self, release: impl FnOnce(&mut Engine<Promise>)) {
        let Handle { thread, slot } = &*self.0;
        thread.release(|driven| release(driven.engine_mut(*slot)));
    }

    pub(crate) fn inspect<R>(&self, read: impl FnOnce(&Engine<Promise>) -> R) -> R {
        read(lock(&self.0.thread.state).driven.engine(self.0.slot))
    }
}

impl Thread {
    pub(crate) fn start(
        driven: Driven<Promise>,
        poller: Poller,
        waker: net::Waker,
    ) -> io::Result<Self> {
        let state = Arc::new(Mutex::new(State { driven, turn_us: 0 }));
        let shared = state.clone();
        thread::Builder::new()
            .name("rr-client".into())
            .spawn(move || run(&shared, poller))?;
        Ok(Self { state, waker })
    }

    /// Changes the engine or the hub, and wakes the thread so that it acts on the change.
    pub(crate) fn change<R>(&self, change: impl FnOnce(&mut Driven<Promise>) -> R) -> R {
        let result = change(&mut lock(&self.state).driven);
        self.waker.wake();
        result
    }

    /// Like [`change`](Thread::change), for use in a `Drop`: it changes nothing if the thread has
    /// panicked.
    pub(crate) fn release(&self, release: impl FnOnce(&mut Driven<Promise>)) {
        if let Ok(mut state) = self.state.lock() {
            release(&mut state.driven);
        }
        self.waker.wake();
    }

    pub(crate) fn set_addresses(
        &self,
        addresses: impl IntoIterator<Item: ToString>,
    ) -> io::Result<()> {
        let addresses = finder::parse(addresses)?;
        self.change(|driven| driven.set_addresses(addresses));
        Ok(())
    }
}

/// The loop of the background thread. It ends once the client is closed and has no request left.
fn run(state: &Mutex<State>, mut poller: Poller) {
    let (mut wakers, mut idler) = (Vec::new(), lock(state).driven.idler());
    loop {
        let mut state = lock(state);
        state.driven.turn(&poller, &mut fulfil(&mut wakers));
        state.turn_us = state.driven.due_us();
        let (limit, has_ended) = (
            state.driven.time_until(state.turn_us),
            state.driven.has_ended(),
        );
        if has_ended {
            state.driven.disconnect();
        }
        let expected = state.driven.take_expected();
        drop(state);
        wakers.drain(..).for_each(pending::wake);
        if has_ended {
            return;
        }
        driven::wait(&mut poller, &mut idler, expected, limit);
    }
}

/// Returns a callback that stores each outcome in its promise. It collects the callers' wakers,
/// which are woken after the mutex is released.
fn fulfil(wakers: &mut Vec<Waker>) -> impl Done<Promise> {
    |promise: Promise, result: Result<(u64, &[u8]), Error>| wakers.extend(promise.fulfil(result))
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().expect("no user code runs under the lock")
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.thread.release(|driven| {
            // The only error is that the client was closed before.
            let _ = driven.engine_mut(self.slot).close(Promise::default());
            if let Some(hub) = driven.hub() {
                hub.release(self.slot);
            }
        });
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Client {{ node: {:?}, session: {:?} }}",
            self.node(),
            self.inspect(Engine::session)
        )
    }
}
