//! The typed service: `ringraft::typed`.

use std::assert_matches;
use std::collections::BTreeMap;

use ringraft::feed::Position;
use ringraft::machine::TestLog;
use ringraft::sim::TestCluster;
use ringraft::typed::{self, App, Error, Replica, machine};
use serde::{Deserialize, Serialize, Serializer};

use super::*;

const ALARM: u64 = 7;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Shop {
    stock: BTreeMap<String, i64>,
    /// A snapshot is written only while this gate is open.
    #[serde(serialize_with = "pass", skip_deserializing)]
    gate: Journal,
}

fn pass<S: Serializer>(gate: &Journal, to: S) -> Result<S::Ok, S::Error> {
    gate.pass();
    to.serialize_unit()
}

#[derive(Debug, Serialize, Deserialize)]
enum Order {
    Add {
        item: String,
        count: i64,
    },
    Alarm(Duration),
    Twice(Box<Order>),
    /// Emits the fencing token.
    Fence,
    /// Replies with its session.
    Who,
    /// Of version 1.
    Clear,
}

impl App for Shop {
    type Command = Order;
    type Reply = i64;
    type Query = String;
    type QueryReply = Option<i64>;
    type Event = String;

    const VERSION: u16 = 1;

    fn apply(&mut self, order: Order, cx: &mut typed::Context<'_, Self>) -> i64 {
        match order {
            Order::Add { item, count } => {
                cx.emit(&format!("{count} {}", item.len()));
                let stock = self.stock.entry(item).or_default();
                *stock += count;
                return *stock;
            }
            Order::Alarm(delay) => cx.set_timer(ALARM, delay),
            Order::Twice(_) => {}
            Order::Fence => cx.emit(&cx.fencing_token().to_string()),
            Order::Who => return cx.session().expect("it has one").cast_signed(),
            Order::Clear => self.stock.clear(),
        }
        0
    }

    fn query(&self, item: String) -> Option<i64> {
        self.stock.get(&item).copied()
    }

    fn on_timer(&mut self, key: u64, cx: &mut typed::Context<'_, Self>) {
        cx.emit(&format!("timer {key}"));
    }

    fn end_session(&mut self, _: u64, cx: &mut typed::Context<'_, Self>) {
        cx.emit(&"left".into());
        cx.set_timer(ALARM + 1, Duration::from_secs(1));
    }

    fn version_of(order: &Order) -> u16 {
        matches!(order, Order::Clear).into()
    }
}

fn add(count: i64) -> Order {
    let item = "tea".into();
    Order::Add { item, count }
}

fn encode(order: &Order) -> Vec<u8> {
    typed::encode_command::<Shop>(order).expect("encoded")
}

/// Seals the bytes of a command as a node does, but without a look at them.
fn forge_seal(command: &[u8]) -> Vec<u8> {
    let sealed = [&[3], &command[1..]].concat();
    [&sealed[..], &crc32c::crc32c(&sealed).to_le_bytes()].concat()
}

fn cluster(seed: u64, options: impl FnOnce(Builder) -> Builder) -> TestCluster {
    TestCluster::configured(seed, 3, || machine(Shop::default()), options)
}

fn replica(cluster: &TestCluster, id: u32) -> Replica<Shop> {
    Replica::new(cluster.node(NodeId(id)))
}

#[test]
fn each_command_counts_once_through_the_loss_of_the_leader_and_snapshots() {
    for seed in 0..3 {
        let mut cluster = cluster(seed, |node| node.snapshot_every_entries(20));
        let leader = cluster.leader();
        let shop = replica(&cluster, leader.0 % 3 + 1);
        let tasks = [(); 8].map(|()| {
            let shop = shop.clone();
            cluster.spawn(async move {
                let mut stocks = Vec::new();
                for _ in 0..20 {
                    stocks.push(shop.propose(&add(1)).await.expect("applied").value);
                }
                stocks
            })
        });
        cluster.run_for(Duration::from_millis(5 + seed));
        cluster.power_off(leader);
        let mut stocks = tasks.map(|it| cluster.block_on(it).expect("done")).concat();
        stocks.sort_unstable();
        assert!(stocks.into_iter().eq(1..=160));

        cluster.run_for(Duration::from_secs(1));
        assert!(shop.node().status().snapshot.taken > 0);
        (1..=3).for_each(|id| cluster.kill(NodeId(id)));
        (1..=3).for_each(|id| cluster.restart(NodeId(id)));
        let shop = replica(&cluster, leader.0 % 3 + 1);
        let read = cluster.block_on(shop.read(&"tea".into(), Consistency::Linearizable));
        assert_eq!(read.expect("answered").value, Some(160));
        assert_eq!(shop.node().version_in_force(), 1);
    }
}

#[test]
fn a_watch_follows_a_read_resumes_on_a_node_that_lags_and_has_timers() {
    let mut cluster = cluster(1, |it| it);
    let leader = cluster.leader().0;
    let (shop, lagging) = (replica(&cluster, leader), replica(&cluster, leader % 3 + 1));
    cluster.disconnect(NodeId(leader % 3 + 1));
    let position = cluster.block_on(async {
        shop.propose(&add(1)).await?;
        let seen = shop.read(&"tea".into(), Consistency::Linearizable).await?;
        for order in [add(2), add(3), Order::Alarm(Duration::from_secs(1))] {
            shop.propose(&order).await?;
        }
        let mut watch = shop.watch(seen.position()).await?;
        let event = watch.next().await?;
        assert_eq!((&*event.value, event.position), ("2 3", watch.position()));
        Ok::<_, Error>(event.position)
    });
    cluster.reconnect(NodeId(leader % 3 + 1));
    let stored = Position::from_bytes(&position.expect("no error").to_bytes());
    let watch = cluster.block_on(lagging.watch(stored.expect("valid")));
    let mut watch = watch.expect("it catches up");
    let mut next = || cluster.block_on(watch.next()).expect("an event").value;
    assert_eq!([next(), next()], ["3 3", "timer 7"]);
    drop(shop);
    assert_eq!([next(), next()], ["left", "timer 8"]);
}

#[test]
fn a_request_that_does_not_decode_is_rejected_and_stops_no_node() {
    let mut cluster = cluster(1, |it| it);
    let (shop, session) = (replica(&cluster, 1), cluster.node(NodeId(2)).session());
    let twice = encode(&Order::Twice(Box::new(Order::Clear)));
    let level = &twice[3..twice.len() - b" Clear".len()];
    let nested = [&twice[..3], &level.repeat(100_000)[..], b"\xa5Clear"].concat();
    let whole = encode(&add(1));
    let other_type = [&whole[..3], b"\x92\x01\x02"].concat();
    let other_format = [&[9], &whole[1..]].concat();
    let nested_query = [&[1], &nested[3..]].concat();
    let false_seal = [&[3], &other_type[1..], &[0; 4]].concat();
    let without_version = typed::encode_query(&add(1)).expect("encoded");
    let cut = &whole[..whole.len() - 1];
    for bytes in [
        &[][..],
        cut,
        &other_type,
        &other_format,
        &nested,
        &nested_query,
        &false_seal,
        &forge_seal(&other_type),
        &forge_seal(&nested),
        &without_version,
    ] {
        let command = cluster.block_on(session.propose(bytes));
        let query = cluster.block_on(session.read(bytes, Consistency::Stale));
        for reply in [command, query] {
            // A client of 0.2.0 knows no other refusal.
            assert_eq!(reply.expect("answered").bytes, [0, 0]);
        }
    }
    let too_deep = (0..200).fold(add(1), |order, _| Order::Twice(Box::new(order)));
    let refusal = cluster.block_on(shop.propose(&too_deep));
    assert_matches!(refusal, Err(Error::Encode(why)) if why.contains("128 levels"));
    let long = Order::Add {
        item: "x".repeat(500_000),
        count: 4,
    };
    let deep = (0..100).fold(add(1), |order, _| Order::Twice(Box::new(order)));
    for (order, stock) in [(long, 4), (deep, 0), (add(1), 1)] {
        let reply = cluster.block_on(shop.propose(&order));
        assert_eq!(reply.expect("applied").value, stock);
    }
}

#[test]
fn a_new_command_is_rejected_until_its_version_is_effective() {
    for (max_version, outcome) in [(0, [0, 0]), (1, [1, 0])] {
        let mut cluster = cluster(1, |node| node.max_version(max_version));
        let shop = replica(&cluster, 1);
        let cleared = cluster.block_on(shop.propose(&Order::Clear));
        match max_version {
            0 => assert_matches!(cleared, Err(Error::NotInForce(why)) if why.contains("version 1")),
            _ => assert_matches!(cleared, Ok(_)),
        }
        // Nodes without this command would reject it, whatever version its client names.
        let mislabelled = [&[2, 0, 0], &encode(&Order::Clear)[3..]].concat();
        for bytes in [forge_seal(&mislabelled), mislabelled] {
            let reply = cluster.block_on(shop.node().session().propose(&bytes));
            assert_eq!(reply.expect("answered").bytes, outcome);
        }
    }
}

#[test]
fn the_stored_forms_stay_as_they_are() {
    let command = b"\x02\x00\x00\x81\xa3Add\x82\xa4item\xa3tea\xa5count\x05";
    let snapshot = b"RGTYPE\x01\x00\x00\x00\x82\xa5stock\x81\xa3tea\x05\xa4gate\xc0";
    assert_eq!(encode(&add(5)), command);
    let mut shop = typed::Machine::new(Shop::default());
    let replies = TestLog::default().apply(&mut shop, [&command[..], b""]);
    assert_eq!(replies.expect("applied"), [[1, 5], [0, 0]]);
    let mut written = Vec::new();
    shop.snapshot().expect("captured")(&mut written).expect("written");
    // The release of the writer and its holders follow the part that 0.2.0 reads.
    assert_eq!(written, [&snapshot[..], &[1, 0, 0xC0]].concat());

    let mut restored = typed::Machine::new(Shop::default());
    restored.restore(&mut &snapshot[..]).expect("restored");
    assert_eq!(restored.app().stock["tea"], 5);
    let later = [b"RGTYPE\x02", &snapshot[7..]].concat();
    let other_state = [&snapshot[..10], b"\x80"].concat();
    for (bytes, says) in [(later, "later release"), (other_state, "`stock`")] {
        let error = restored.restore(&mut &bytes[..]).expect_err("refused");
        assert!(error.to_string().contains(says), "{error}");
    }
}

#[test]
fn writes_go_on_during_a_snapshot_and_a_shutdown_closes_the_session() {
    let (places, state) = (Places::new(), Shop::default());
    let journal = state.gate.clone();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let start = |state| runtime.spawn(Replica::start(places.sole_initial_member(), state));
    let shop = block_on(start(state)).expect("no panic").expect("started");
    block_on(shop.propose(&add(1))).expect("applied");
    let gate = journal.shut();
    let snapshot = shop.node().snapshot().expect("taken");
    gate.until_apply_blocks();
    let second = block_on(shop.propose(&add(1))).expect("applied");
    gate.open();
    answer(snapshot).expect("written");
    let session = block_on(shop.propose(&Order::Who)).expect("applied").value;
    let lease = shop.lease(session.cast_unsigned());
    until("the lease is valid", || !lease.remaining().is_zero());
    let shutdown = runtime.spawn(async move { shop.shutdown().await });
    until("the holder is warned", || lease.remaining().is_zero());
    drop(lease);
    block_on(shutdown).expect("no panic").expect("it ends");

    let shop = block_on(start(Shop::default())).expect("no panic");
    let shop = shop.expect("the directory is free");
    let events = runtime.spawn(async move {
        let stock = shop.read(&"tea".into(), Consistency::Linearizable).await?;
        let event = shop.watch(second.position()).await?.next().await?;
        assert!(event.index <= stock.index, "the session was left to expire");
        Ok::<_, Error>((stock.value, event.value))
    });
    let events = block_on(events).expect("no panic");
    assert_eq!(events, Ok((Some(2), "left".into())));
}

/// The shop with the commands of another release.
#[derive(Clone, Default, Serialize, Deserialize)]
struct OtherShop {}

#[derive(Serialize, Deserialize)]
enum OtherOrder {
    /// With a field of version 1.
    Add {
        item: String,
        count: i64,
        price: u32,
    },
}

impl App for OtherShop {
    type Command = OtherOrder;
    type Reply = i64;
    type Query = ();
    type QueryReply = ();
    type Event = ();

    const VERSION: u16 = 1;

    fn apply(&mut self, _: OtherOrder, _: &mut typed::Context<'_, Self>) -> i64 {
        0
    }

    fn query(&self, (): ()) {}

    fn version_of(_: &OtherOrder) -> u16 {
        1
    }
}

#[test]
fn a_node_that_lacks_a_new_field_rejects_the_command_too() {
    let (item, count, price) = ("tea".into(), 1, 2);
    let order = OtherOrder::Add { item, count, price };
    let mut cluster = cluster(1, |node| node.max_version(0));
    let newer = Replica::<OtherShop>::new(cluster.node(NodeId(1)));
    let refusal = cluster.block_on(newer.propose(&order));
    assert_matches!(refusal, Err(Error::Rejected(why)) if why.contains("`price`"));
}

#[test]
fn a_forged_seal_stops_no_node_through_any_door() {
    let places = Places::new();
    let shop = block_on(Replica::start(
        places.sole_initial_member(),
        Shop::default(),
    ))
    .expect("started");
    let (node, forged) = (shop.node().framed(), forge_seal(b"\x02\0\0\x92\x01\x02"));
    let server = node.serve("127.0.0.1:0", &ringraft::ServeOptions::new());
    let server = server.expect("a free port");
    let options = ringraft_client::Options::new();
    let mut client = ringraft_client::Pipeline::new([server.local_addr()], &options).expect("made");
    for command in [&forged, &encode(&add(1)), &forged] {
        client.propose(0, command).expect("queued");
    }
    let mut replies = Vec::new();
    while replies.len() < 3 {
        client.poll(DEADLINE, |it| replies.push(it.reply.to_vec()));
    }
    assert_eq!(replies, [[0, 0], [1, 1], [0, 0]]);

    let (plain, term) = ([&[0], &forged[..]].concat(), node.status().term);
    for proposed in [
        node.propose(&plain),
        node.propose_as_leader(&plain),
        node.propose_in_term(term, &plain),
    ] {
        let reply = answer(proposed.expect("taken")).expect("answered");
        assert_eq!(reply.bytes, [0, 0, 0]);
    }
    let stranger = Replica::<benches::Tally>::new(shop.node().clone());
    let other_type = benches::TallyCommand::Emit("x".into());
    let refusal = block_on(stranger.propose(&other_type));
    assert_matches!(refusal, Err(Error::Rejected(why)) if why.contains("`Emit`"));
    assert_eq!(block_on(shop.propose(&add(1))).expect("applied").value, 2);
    block_on(shop.shutdown()).expect("no fault");
}

/// The command comes as bytes, like one through the port.
#[test]
fn a_release_with_other_types_stops_and_loses_no_command() {
    let places = Places::new();
    let shop = block_on(Replica::start(
        places.sole_initial_member(),
        Shop::default(),
    ))
    .expect("started");
    block_on(shop.node().session().propose(&encode(&add(5)))).expect("applied");
    let log = tempfile::tempdir().expect("a directory");
    // Before the snapshot of a shutdown.
    super::copy_dir(&places.data_dir(0), &log.path().join("data"));
    block_on(shop.shutdown()).expect("it ends");
    drop(shop);
    std::fs::remove_dir_all(places.data_dir(0)).expect("removed");
    super::copy_dir(&log.path().join("data"), &places.data_dir(0));

    let fault = match block_on(Replica::start(places.sole_initial_member(), OtherShop {})) {
        Ok(other) => {
            block_on(other.read(&(), Consistency::Linearizable)).expect_err("it has stopped");
            block_on(other.shutdown()).expect_err("a fault").to_string()
        }
        Err(error) => error.to_string(),
    };
    assert!(fault.contains("at `stock`: the field is gone"), "{fault}");
    let shop = block_on(Replica::start(
        places.sole_initial_member(),
        Shop::default(),
    ))
    .expect("started");
    let stock = block_on(shop.read(&"tea".into(), Consistency::Linearizable));
    assert_eq!(stock.expect("answered").value, Some(5));
}

#[test]
fn a_fencing_token_rises_across_a_restore() {
    let fence = |shop: &Replica<Shop>| {
        let index = block_on(shop.propose(&Order::Fence))
            .expect("applied")
            .index;
        let mut watch = block_on(shop.watch(Position::at(index))).expect("a watch");
        let token = block_on(watch.next()).expect("an event").value;
        (index, token.parse::<u128>().expect("a number"))
    };
    let (old, new) = (Places::new(), Places::new());
    let shop =
        block_on(Replica::start(old.sole_initial_member(), Shop::default())).expect("started");
    let first = fence(&shop);
    let mut backup = tempfile::NamedTempFile::new().expect("a file");
    shop.node().export_snapshot(&mut backup).expect("exported");
    let last = [(); 20].map(|()| fence(&shop))[19];
    block_on(shop.shutdown()).expect("it ends");

    new.sole_initial_member()
        .restore(backup.path())
        .expect("restored");
    let shop =
        block_on(Replica::start(new.sole_initial_member(), Shop::default())).expect("started");
    let restored = fence(&shop);
    assert!(restored.0 < last.0, "the indexes repeat");
    assert!(first.1 < last.1 && last.1 < restored.1);
}

/// A log of 0.2.0 has no record of its types.
#[test]
fn a_logged_command_that_no_longer_decodes_stops_the_node() {
    let mut other = typed::Machine::new(OtherShop {});
    let applied = TestLog::default().apply(&mut other, [forge_seal(&encode(&add(5)))]);
    let error = applied.expect_err("it lacks a field").to_string();
    assert!(error.contains("`price` is missing"), "{error}");
}

#[test]
fn a_deep_state_is_restored_or_gets_no_snapshot() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Chain {
        next: Option<Box<Chain>>,
    }
    impl App for Chain {
        type Command = ();
        type Reply = ();
        type Query = ();
        type QueryReply = ();
        type Event = ();

        fn apply(&mut self, (): (), _: &mut typed::Context<'_, Self>) {}
        fn query(&self, (): ()) {}
    }
    let snapshot = |levels| {
        let chain = (0..levels).fold(Chain::default(), |it, _| Chain {
            next: Some(it.into()),
        });
        let mut written = Vec::new();
        typed::Machine::new(chain).snapshot()?(&mut written).map(|()| written)
    };
    // The derived `clone` and `drop` recurse too.
    let thread = std::thread::Builder::new().stack_size(64 << 20);
    let snapshots = thread.spawn(move || [3_000, 10_000].map(snapshot));
    let [deep, too_deep] = snapshots.expect("a thread").join().expect("no panic");
    let error = too_deep.expect_err("refused").to_string();
    assert!(error.contains("10000 levels"), "{error}");
    let mut machine = typed::Machine::new(Chain::default());
    (machine.restore(&mut &deep.expect("written")[..])).expect("restored on an ordinary stack");
    std::mem::forget(machine);
}

#[test]
fn a_view_has_what_was_acknowledged_and_no_later_command() {
    let mut cluster = cluster(1, |it| it);
    let (one, two) = (replica(&cluster, 1), replica(&cluster, 2));
    let added = cluster.block_on(one.propose(&add(3))).expect("applied");
    let view = cluster.block_on(two.view(Consistency::Linearizable));
    let view = view.expect("answered");
    cluster.block_on(two.propose(&add(1))).expect("applied");
    assert!(added.index <= view.index);
    assert_eq!(view.value.stock["tea"], 3);
    let (session, guess) = (two.node().session(), [8, 0, 0, 0, 0, 0, 0, 0, 0]);
    let reply = cluster.block_on(session.read(&guess, Consistency::Stale));
    assert_eq!(reply.expect("answered").bytes, [0, 0], "no ticket is open");
}

#[test]
fn the_commands_of_the_feed_decode() {
    let mut cluster = cluster(1, |it| it);
    let shop = replica(&cluster, 1);
    let session = shop.node().session();
    cluster
        .block_on(session.propose(b"junk"))
        .expect("answered");
    let last = cluster.block_on(shop.propose(&add(7))).expect("applied");
    let mut feed = shop.node().subscribe_at(Position::at(1)).expect("kept");
    let mut commands = Vec::new();
    while feed.position().index() <= last.index {
        for item in cluster.block_on(feed.next_batch()).expect("read").items() {
            if let ringraft::feed::FeedEvent::Command { command: bytes, .. } = item.event {
                commands.push(typed::decode_command::<Shop>(bytes).expect("readable"));
            }
        }
    }
    assert_matches!(commands[..], [None, Some(Order::Add { count: 7, .. })]);
}
