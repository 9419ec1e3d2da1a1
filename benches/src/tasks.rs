//! The load of an async program: Tokio tasks that each await one request at a time.
//!
//! `benches/peers/rust/openraft/src/load.rs` puts the same load on openraft.

use std::cell::RefCell;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ringraft::error::ProposeError;
use ringraft::feed::Position;
use ringraft::session::SharedSession;
use ringraft::typed::{Client, Replica};
use ringraft::{Consistency, Node};
use ringraft_client::Options;
use tokio::runtime::Builder;
use tokio::task::JoinSet;

use crate::process::cpu_seconds;
use crate::stats::{IntervalStats, RequestStats};
use crate::tally::{Tally, TallyCommand};

/// How long a session retries a command.
const SESSION_TIMEOUT: Duration = Duration::from_secs(10);

thread_local! {
    /// The results of a worker of Tokio. The tasks share no counter, which would slow them down.
    static WRITES: RefCell<RequestStats> = RefCell::default();
}

/// The interface that the tasks call.
#[derive(Clone)]
enum Door {
    Node,
    Session(SharedSession),
    Replica(Replica<Tally>),
    Client(Client<Tally>),
}

/// The call that the tasks make of a typed service.
#[derive(Clone, Copy)]
pub enum TypedCall {
    Propose,
    /// A command that emits an event.
    Emit,
    Read(Consistency),
    /// Only on a replica.
    View,
}

#[derive(Clone)]
pub struct TaskLoad {
    node: Node,
    door: Door,
    tasks: usize,
    command: Arc<[u8]>,
    /// The same bytes as a query, and in a typed command.
    text: String,
    typed_command: Arc<TallyCommand>,
    call: TypedCall,
    /// The watches of the replica, each of which has a further task.
    pub watches: usize,
    /// The threads of the runtime. One by default, like the thread of the other loads.
    pub workers: usize,
}

impl TaskLoad {
    /// Creates a load whose tasks call `Node::propose`.
    pub fn new(node: &Node, tasks: usize, payload: usize) -> Self {
        Self {
            node: node.clone(),
            door: Door::Node,
            tasks,
            command: vec![0x5a; payload].into(),
            text: "x".repeat(payload),
            typed_command: TallyCommand::Add("x".repeat(payload), 1).into(),
            call: TypedCall::Propose,
            watches: 0,
            workers: 1,
        }
    }

    /// Like [`new`](Self::new), but the tasks share one session. The cluster must have sessions.
    pub fn in_session(node: &Node, tasks: usize, payload: usize) -> Self {
        Self {
            door: Door::Session(node.with_timeout(SESSION_TIMEOUT).session()),
            ..Self::new(node, tasks, payload)
        }
    }

    /// Like [`new`](Self::new), but the tasks share a `Replica`, and a command has a text of
    /// `payload` bytes and a number. The cluster must run [`Tally`].
    pub fn typed(node: &Node, tasks: usize, payload: usize) -> Self {
        Self {
            door: Door::Replica(Replica::new(node.with_timeout(SESSION_TIMEOUT))),
            ..Self::new(node, tasks, payload)
        }
    }

    /// Like [`typed`](Self::typed), but the tasks share a `Client` of the node's port at `address`.
    pub fn typed_client(node: &Node, address: &str, tasks: usize, payload: usize) -> Self {
        let options = Options::new().max_pending_bytes(1 << 30);
        Self {
            door: Door::Client(Client::new([address], &options).expect("a client")),
            ..Self::new(node, tasks, payload)
        }
    }

    /// Lets the tasks of a typed service make this call.
    #[must_use]
    pub fn calling(mut self, call: TypedCall) -> Self {
        if matches!(call, TypedCall::Emit) {
            self.typed_command = TallyCommand::Emit(self.text.clone()).into();
        }
        Self { call, ..self }
    }

    /// Lets the tasks begin commands for this long, and waits for the last ones.
    pub fn run(&self, time: Duration) -> IntervalStats {
        let end = Instant::now() + time;
        self.run_while(move |_, now| now < end)
    }

    /// Lets each task make an equal share of these commands, rounded up.
    pub fn run_commands(&self, count: u64) -> IntervalStats {
        let share = count.div_ceil(self.tasks as u64);
        self.run_while(move |done, _| done < share)
    }

    /// `goes_on` gets the number of a task's commands so far, and the time.
    fn run_while(
        &self,
        goes_on: impl Fn(u64, Instant) -> bool + Copy + Send + 'static,
    ) -> IntervalStats {
        let total = Arc::new(Mutex::new(RequestStats::default()));
        let of_workers = total.clone();
        let runtime = Builder::new_multi_thread()
            .worker_threads(self.workers)
            .on_thread_stop(move || of_workers.lock().expect("no panic").add(&WRITES.take()))
            .build()
            .expect("a runtime");
        let (load, begin, cpu) = (Arc::new(self.clone()), Instant::now(), cpu_seconds());
        runtime.block_on(async {
            for _ in 0..self.watches {
                tokio::spawn(load.clone().watch());
            }
            let tasks = (0..self.tasks).map(|_| load.clone().task(goes_on));
            JoinSet::from_iter(tasks).join_all().await
        });
        let (seconds, cpu_seconds) = (begin.elapsed().as_secs_f64(), cpu_seconds() - cpu);
        // Waits until the workers have added their results.
        drop(runtime);
        IntervalStats {
            seconds,
            cpu_seconds,
            writes: total.lock().expect("no panic").clone(),
            reads: RequestStats::default(),
        }
    }

    /// Takes the events until the runtime ends.
    async fn watch(self: Arc<Self>) {
        let Door::Replica(replica) = &self.door else {
            panic!("only a replica has watches");
        };
        let watch = replica.watch(Position::at(self.node.applied() + 1)).await;
        let mut watch = watch.expect("the node has that position");
        loop {
            std::hint::black_box(watch.next().await.expect("the watch keeps up"));
        }
    }

    /// A command begins when the one before it ends, so it costs one reading of the clock.
    async fn task(self: Arc<Self>, goes_on: impl Fn(u64, Instant) -> bool) {
        let (mut done, mut begin) = (0, Instant::now());
        while goes_on(done, begin) {
            let has_succeeded = self.request().await;
            let end = Instant::now();
            WRITES.with_borrow_mut(|writes| {
                if has_succeeded {
                    let latency = end - begin;
                    writes.latency.saturating_record(latency.as_nanos() as u64);
                } else {
                    writes.failed += 1;
                }
            });
            begin = end;
            done += 1;
        }
    }

    /// Returns whether the request has succeeded.
    async fn request(&self) -> bool {
        let (command, text) = (&self.typed_command, &self.text);
        match (&self.door, self.call) {
            (Door::Node, _) => self.propose_on_node().await,
            (Door::Session(session), _) => session.propose(&self.command).await.is_ok(),
            (Door::Replica(it), TypedCall::Read(level)) => it.read(text, level).await.is_ok(),
            (Door::Replica(it), TypedCall::View) => {
                it.view(Consistency::Linearizable).await.is_ok()
            }
            (Door::Replica(it), _) => it.propose(command).await.is_ok(),
            (Door::Client(it), TypedCall::Read(level)) => it.read(text, level).await.is_ok(),
            (Door::Client(_), TypedCall::View) => panic!("only a replica has views"),
            (Door::Client(it), _) => it.propose(command).await.is_ok(),
        }
    }

    /// A refused command is proposed again, which counts towards its latency.
    async fn propose_on_node(&self) -> bool {
        loop {
            let result = match self.node.propose(&self.command) {
                Ok(pending) => pending.await,
                Err(ProposeError::Busy) => Err(ProposeError::Busy),
                Err(error) => panic!("proposing: {error}"),
            };
            let Err(ProposeError::Busy | ProposeError::NotLeader { .. }) = result else {
                return result.is_ok();
            };
            WRITES.with_borrow_mut(|writes| writes.busy += 1);
            self.node.until_room().await;
        }
    }
}
