//! Tests of the public API, with nodes in this process. This file has the tests' state machine, and
//! `rig` and `harness` start nodes.

mod admin;
mod answers;
mod backpressure;
mod backup;
mod blocking;
mod captured_digests;
mod clients;
mod counts;
mod digests;
mod disk_space;
mod driven;
mod election;
mod entry_sizes;
mod events;
mod feed;
mod group;
mod harness;
mod health;
mod history;
mod host_queue;
mod hosts;
mod import;
mod joined;
mod leader_changes;
mod leases;
mod life;
mod life_cycle;
mod limits;
mod lost_majority;
mod many;
mod members;
mod messages;
mod on_disk;
mod outputs;
mod own_session;
mod panics;
mod quick_restart;
mod quiesce;
mod read_guards;
mod reads;
mod renumber;
mod retries;
mod rig;
mod services;
mod settings;
mod shared_session;
mod shutdown;
mod skip_command;
mod slow;
mod slow_host;
mod small_disk;
mod snapshots;
mod spreading;
mod stale_reads;
mod stopped;
mod stored_changes;
mod stored_groups;
mod subscriptions;
mod timers;
mod transactions;
mod transfer;
mod trial;
mod typed;
mod typed_changes;
mod typed_client;
mod typed_sessions;
mod typed_states;
mod typed_watches;
mod upgrades;
mod user_code;
mod versions;
mod volume;
mod watch;
mod wrappers;

use std::io;
use std::net::TcpListener;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::sync::Condvar;
use std::sync::Mutex;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use ringraft::error::{ReadError, StartError};
use ringraft::options::Threads;
use ringraft::session::SessionMetrics;
use ringraft::status::Role;
use ringraft::{
    Batch, Builder, Consistency, Index, Member, Node, NodeId, Pending, Reply, StateMachine, Term,
};
use tempfile::TempDir;

use self::harness::{
    PLANS, Places, alone, copy_dir, hasty, lead, listen, placed, small, sole_member, start_alone,
    three_members,
};
pub(crate) use self::rig::Rig;
use crate::{DEADLINE, until, until_some};

const MAX_ENTRY: usize = 64 << 10;

/// A call that the state machine has received.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Call {
    Applied(Index, Vec<u8>),
    NewTerm(Term),
    LeaderStart(Term),
    LeaderStop(Term),
}

/// The record of a state machine, shared with the test. It replies with the number of commands
/// applied so far.
#[derive(Clone, Debug, Default)]
struct Journal(Arc<Inside>);

#[derive(Debug, Default)]
struct Inside {
    calls: Mutex<Vec<Call>>,
    shut: Mutex<bool>,
    opened: Condvar,
    /// `apply` is blocked at the gate.
    is_blocked: AtomicBool,
    /// The metrics of the `Sessions` around the state machine, if the test needs them.
    sessions: OnceLock<SessionMetrics>,
}

impl Journal {
    fn calls(&self) -> Vec<Call> {
        self.0.calls.lock().expect("no panic with the lock").clone()
    }

    fn record(&self, call: Call) {
        self.0
            .calls
            .lock()
            .expect("no panic with the lock")
            .push(call);
    }

    fn commands(&self) -> Vec<Vec<u8>> {
        self.calls()
            .into_iter()
            .filter_map(|call| match call {
                Call::Applied(_, command) => Some(command),
                _ => None,
            })
            .collect()
    }

    fn count(&self) -> u64 {
        let calls = self.0.calls.lock().expect("no panic with the lock");
        calls
            .iter()
            .filter(|call| matches!(call, Call::Applied(..)))
            .count() as u64
    }

    /// Blocks `apply` until the gate is opened, or dropped by a failing test.
    fn shut(&self) -> Gate {
        *self.0.shut.lock().expect("no panic with the lock") = true;
        Gate(self.clone())
    }

    /// Waits while the gate is shut.
    fn pass(&self) {
        let inside = &self.0;
        let shut = inside.shut.lock().expect("no panic with the lock");
        inside.is_blocked.store(*shut, Ordering::Relaxed);
        let open = inside.opened.wait_while(shut, |shut| *shut);
        drop(open.expect("no panic with the lock"));
    }
}

struct Gate(Journal);

impl Gate {
    /// Waits until `apply` is blocked.
    fn until_apply_blocks(&self) {
        until("apply is blocked at the gate", || {
            self.0.0.is_blocked.load(Ordering::Relaxed)
        });
    }

    fn open(self) {}
}

impl Drop for Gate {
    fn drop(&mut self) {
        let inside = &self.0.0;
        *inside.shut.lock().expect("no panic with the lock") = false;
        inside.opened.notify_all();
    }
}

#[derive(Default)]
struct Machine {
    journal: Journal,
    count: u64,
}

impl Machine {
    fn new(journal: &Journal) -> Self {
        Self {
            journal: journal.clone(),
            count: 0,
        }
    }
}

impl StateMachine for Machine {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        self.journal.pass();
        while let Some((entry, reply)) = batch.next() {
            match entry.command {
                b"panic" => panic!("the command said so"),
                b"error" => return Err(io::Error::other("the command said so")),
                command => {
                    self.count += 1;
                    self.journal
                        .record(Call::Applied(entry.index, command.to_vec()));
                    reply.extend_from_slice(&self.count.to_le_bytes());
                }
            }
        }
        Ok(())
    }

    fn query(&self, query: &[u8], reply: &mut Vec<u8>) {
        assert_ne!(query, b"panic", "the query said so");
        reply.extend_from_slice(&self.count.to_le_bytes());
    }

    fn new_term(&mut self, term: Term, _: Index, _: u64) {
        self.journal.record(Call::NewTerm(term));
    }

    fn leader_start(&mut self, term: Term) {
        self.journal.record(Call::LeaderStart(term));
    }

    fn leader_stop(&mut self, term: Term) {
        self.journal.record(Call::LeaderStop(term));
    }
}

fn number(reply: &Reply) -> u64 {
    u64::from_le_bytes(reply.bytes.as_slice().try_into().expect("eight bytes"))
}

/// Proposes a command until it is applied; a refused one is proposed again.
fn commit(node: &Node, command: &[u8]) -> Reply {
    until_some("a command is committed", || {
        match node.framed().propose(command).map(Pending::wait) {
            Ok(Ok(reply)) => Some(reply),
            Ok(Err(error)) | Err(error) if error.definitely_not_applied() => None,
            other => panic!("an undisturbed cluster knows what became of a command: {other:?}"),
        }
    })
}

fn read(node: &Node, how: Consistency) -> u64 {
    number(&until_some("a read is answered", || {
        match node.read(b"", how).map(Pending::wait) {
            Ok(Ok(reply)) => Some(reply),
            Ok(Err(_)) | Err(ReadError::Busy) => None,
            Err(error) => panic!("a read: {error}"),
        }
    }))
}

/// Blocks on a future, for the tests' deadline.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    struct Unpark(std::thread::Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
    let (mut future, begin) = (pin!(future), Instant::now());
    loop {
        if let Poll::Ready(value) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return value;
        }
        assert!(begin.elapsed() < DEADLINE, "the future is never ready");
        std::thread::park_timeout(DEADLINE);
    }
}

/// Waits for the answer, with a limit so that a lost answer fails the test.
fn answer<E, T>(pending: Pending<E, T>) -> Result<T, E> {
    pending
        .wait_timeout(DEADLINE)
        .expect("every request is answered in the end")
}

/// Waits until `step` has run several times. A thread of a node that misses a wake-up continues
/// after 10 s all the same, so a single step would succeed. These steps together would not end
/// within [`DEADLINE`].
fn until_often(what: &str, mut step: impl FnMut()) {
    let mut left = 6;
    until(what, || {
        step();
        left -= 1;
        left == 0
    });
}
