//! `typed.tar.gz`: three nodes of a typed service, whose process was ended by SIGKILL.
//!
//! ```text
//! typed.tar.gz
//! ├── 1/ 2/ 3/          a snapshot with round 1, and a log with round 2
//! ├── recorded.json     the state and the events that a client saw
//! └── running.backup    the snapshot of round 1
//! ```
//!
//! The state has each kind of value of serde's data model. The snapshots and the logs each have a
//! lock, timers, a command of version 1, and a command that was rejected as malformed.
//!
//! The stored data has the names of the fields and variants of the types in this file. Keep them.

use std::collections::{BTreeMap, HashSet};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use ringraft::feed::Position;
use ringraft::typed::{self, App, Context, Replica};
use ringraft::{Builder, Consistency, Member, Node, NodeId};
use rustix::process::{Signal, getpid, kill_process};
use serde::{Deserialize, Serialize};
use test_support::processes::DEADLINE;
use test_support::wait::{until, until_some};

use crate::release::{Release, claim_ports, from_script};

const PORTS: u16 = 11_540;
const FOUR_YEARS: Duration = Duration::from_hours(4 * 365 * 24);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Shop {
    items: BTreeMap<String, Item>,
    /// The session that holds each lock.
    locks: BTreeMap<u32, u64>,
    /// The keys of the timers that have fired.
    fired: Vec<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Item {
    count: i64,
    serial: u128,
    price: (f64, f32),
    grade: char,
    is_sold: bool,
    picture: Vec<u8>,
    labels: HashSet<String>,
    remark: Option<String>,
    #[serde(rename = "wrapping")]
    packaging: Packaging,
    #[serde(default)]
    parts: Vec<Packaging>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Packaging {
    Loose,
    Bag(u8),
    Sheet(u16, i16),
    Crate { litres: u32, inner: Box<Packaging> },
}

#[derive(Serialize, Deserialize)]
enum Change {
    Put(String, Box<Item>),
    Remove {
        name: String,
    },
    Lock(u32),
    SetTimer {
        key: u64,
        delay: Duration,
    },
    CancelTimer {
        key: u64,
    },
    /// The only command of version 1.
    Restock,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Event {
    Put(String),
    Removed { name: String, count: i64 },
    Restocked,
    Fired(u64),
}

impl App for Shop {
    type Command = Change;
    /// Whether the command had an effect.
    type Reply = bool;
    type Query = ();
    type QueryReply = Self;
    type Event = Event;

    const NAME: &str = "shop";
    const VERSION: u16 = 1;

    fn apply(&mut self, change: Change, cx: &mut Context<'_, Self>) -> bool {
        match change {
            Change::Put(name, item) => {
                self.items.insert(name.clone(), *item);
                cx.emit(&Event::Put(name));
            }
            Change::Remove { name } => {
                let Some(Item { count, .. }) = self.items.remove(&name) else {
                    return false;
                };
                cx.emit(&Event::Removed { name, count });
            }
            Change::Lock(lock) => {
                let session = cx.session().expect("a replica has proposed it");
                return *self.locks.entry(lock).or_insert(session) == session;
            }
            Change::SetTimer { key, delay } => cx.set_timer(key, delay),
            Change::CancelTimer { key } => return cx.cancel_timer(key),
            Change::Restock => {
                self.items.values_mut().for_each(|item| item.count += 1_000);
                cx.emit(&Event::Restocked);
            }
        }
        true
    }

    fn query(&self, (): ()) -> Self {
        self.clone()
    }

    fn on_timer(&mut self, key: u64, cx: &mut Context<'_, Self>) {
        self.fired.push(key);
        cx.emit(&Event::Fired(key));
    }

    fn end_session(&mut self, session: u64, _: &mut Context<'_, Self>) {
        self.locks.retain(|_, holder| *holder != session);
    }

    fn version_of(change: &Change) -> u16 {
        matches!(change, Change::Restock).into()
    }
}

/// The file `recorded.json`.
#[derive(Serialize, Deserialize)]
struct Recorded {
    /// The state after each round.
    states: [Shop; 2],
    /// The position after round 1, as a watcher stores it.
    position: [u8; Position::BYTES],
    /// The events of round 2.
    events: Vec<Event>,
}

#[test]
fn a_typed_service_reads_what_each_release_stored() {
    let _ports = claim_ports(PORTS);
    for release in Release::since("fca85111") {
        let golden = release.unpack("typed");
        let recorded = fs::read(golden.path().join("recorded.json")).expect("read");
        let recorded: Recorded = serde_json::from_slice(&recorded).expect("JSON");
        let position = Position::from_bytes(&recorded.position).expect("a position");

        let replicas = start(golden.path());
        for replica in &replicas {
            assert_state(replica, &recorded.states[1]);
            let events = events_from(replica, position, recorded.events.len());
            assert_eq!(events, recorded.events);
        }
        for round in [1, 2] {
            assert_goes_on(&replicas[0], round);
        }
        shut_down(&replicas);

        let restored = tempfile::tempdir().expect("a temporary directory");
        for builder in builders(restored.path()) {
            let backup = golden.path().join("running.backup");
            builder.restore(backup).expect("restored");
        }
        let replicas = start(restored.path());
        for replica in &replicas {
            assert_state(replica, &recorded.states[0]);
        }
        assert_goes_on(&replicas[0], 1);
        shut_down(&replicas);
    }
}

/// Leaves out the locks and further timers, since time has passed since the record.
fn assert_state(replica: &Replica<Shop>, expected: &Shop) {
    let shop = read(replica).value;
    assert_eq!(shop.items, expected.items);
    assert!(shop.fired.starts_with(&expected.fired), "{shop:?}");
}

/// The long timer of this round is still pending, unless its years have passed. The session that
/// holds the round's lock is known, since its end releases the lock.
fn assert_goes_on(replica: &Replica<Shop>, round: u32) {
    let key = long_timer(round);
    let was_pending = propose(replica, &Change::CancelTimer { key });
    assert_ne!(was_pending, read(replica).value.fired.contains(&key));
    until("the stored session ends", || {
        propose(replica, &Change::Lock(round))
    });
    assert!(propose(replica, &Change::Restock));
}

#[test]
#[ignore = "tests/released/run record"]
fn record() {
    let _ports = claim_ports(PORTS);
    let dir = tempfile::tempdir().expect("a temporary directory");
    let status = Command::new(env::current_exe().expect("the path of this executable"))
        .args(["--ignored", "--exact", "--nocapture", "typed::write"])
        .env("RELEASED_CASE", dir.path())
        .status();
    assert_eq!(status.expect("it runs").signal(), Some(9));
    Release::last().pack("typed", dir.path());
}

/// The process that writes the directories.
#[test]
#[ignore = "`record` starts it"]
fn write() {
    let dir = from_script("RELEASED_CASE");
    let dir = Path::new(&dir);
    let replicas = start(dir);
    until("version 1 is effective", || {
        replicas[0].node().version_in_force() == 1
    });

    write_round(&replicas[0], 1);
    let first = read(&replicas[0]);
    for replica in &replicas {
        read(replica); // The snapshot has to include the round.
        until_some("the node takes a snapshot", || {
            replica.node().snapshot().ok()?.wait().ok()
        });
    }
    let mut backup = fs::File::create(dir.join("running.backup")).expect("created");
    let exported = replicas[0].node().export_snapshot(&mut backup);
    exported.expect("exported");

    let event_count = write_round(&replicas[1], 2);
    let second = read(&replicas[1]).value;
    assert_eq!(second.locks.len(), 2, "a session has expired; try again");
    let recorded = Recorded {
        events: events_from(&replicas[1], first.position(), event_count),
        position: first.position().to_bytes(),
        states: [first.value, second],
    };
    let text = serde_json::to_vec(&recorded).expect("JSON");
    fs::write(dir.join("recorded.json"), text).expect("written");
    kill_process(getpid(), Signal::KILL).expect("killed");
}

/// Returns the number of events that the round emits.
fn write_round(replica: &Replica<Shop>, round: u32) -> usize {
    let change = |change| assert!(propose(replica, &change));
    let item_count = 20;
    for at in 0..item_count {
        let name = format!("item {round}.{at}");
        change(Change::Put(name, Box::new(item(round, at))));
    }
    let name = format!("item 1.{round}");
    change(Change::Remove { name });
    change(Change::Restock);
    change(Change::Lock(round));
    let rejected = block_on(replica.node().session().propose(b"no command")).expect("answered");
    assert_eq!(rejected.bytes, [0, 0]);

    let short_timer = u64::from(round);
    for (key, delay) in [
        (long_timer(round), FOUR_YEARS),
        (short_timer, Duration::from_millis(1)),
    ] {
        change(Change::SetTimer { key, delay });
    }
    until("the timer fires", || {
        read(replica).value.fired.contains(&short_timer)
    });
    usize::from(item_count) + 3
}

fn long_timer(round: u32) -> u64 {
    100 + u64::from(round)
}

fn item(round: u32, at: u8) -> Item {
    let bag = Packaging::Bag(at);
    let kinds = [
        Packaging::Loose,
        bag.clone(),
        Packaging::Sheet(u16::MAX, i16::MIN),
        Packaging::Crate {
            litres: round,
            inner: Box::new(bag),
        },
    ];
    Item {
        count: -1 << (3 * at),
        serial: u128::MAX >> (6 * at),
        price: (f64::from(at) / 4.0, -0.5),
        grade: 'ß',
        is_sold: at.is_multiple_of(2),
        picture: (0..at).map(|byte| byte * 13).collect(),
        labels: (0..at % 4).map(|label| format!("标签 {label}")).collect(),
        remark: at
            .is_multiple_of(3)
            .then(|| ".".repeat(20 * usize::from(at))),
        packaging: kinds[usize::from(at) % kinds.len()].clone(),
        parts: kinds.into_iter().take(at.into()).collect(),
    }
}

fn builders(dir: &Path) -> [Builder; 3] {
    let ids = [1, 2, 3];
    let members =
        ids.map(|id| Member::voter(NodeId(id.into()), format!("127.0.0.1:{}", PORTS + id)));
    ids.map(|id| {
        Node::builder(
            NodeId(id.into()),
            dir.join(id.to_string()),
            members.to_vec(),
        )
        .cluster("golden")
        .segment_bytes(64 << 10)
        .max_entry_bytes(4 << 10)
        .proposal_timeout(DEADLINE)
    })
}

fn start(dir: &Path) -> [Replica<Shop>; 3] {
    builders(dir)
        .map(|builder| block_on(Replica::start(builder, Shop::default())).expect("it starts"))
}

fn shut_down(replicas: &[Replica<Shop>]) {
    for replica in replicas {
        replica.node().shutdown().expect("no fault");
    }
}

fn propose(replica: &Replica<Shop>, change: &Change) -> bool {
    block_on(replica.propose(change)).expect("applied").value
}

fn read(replica: &Replica<Shop>) -> typed::Reply<Shop> {
    block_on(replica.read(&(), Consistency::Linearizable)).expect("answered")
}

fn events_from(replica: &Replica<Shop>, position: Position, count: usize) -> Vec<Event> {
    let mut watch = block_on(replica.watch(position)).expect("in the log");
    let next = |_| block_on(watch.next()).expect("an event").value;
    (0..count).map(next).collect()
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build();
    let limited = async { tokio::time::timeout(DEADLINE, future).await };
    runtime
        .expect("a runtime")
        .block_on(limited)
        .expect("in time")
}
