//! The typed service: `ringraft::typed`.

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

#[derive(Serialize, Deserialize)]
enum Order {
    Add {
        item: String,
        count: i64,
    },
    Alarm(Duration),
    Twice(Box<Order>),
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
    let twice = typed::encode(&Order::Twice(Box::new(Order::Clear))).expect("encoded");
    let level = &twice[1..twice.len() - b" Clear".len()];
    let nested = [&[1], &level.repeat(100_000)[..], b"\xa5Clear"].concat();
    let whole = typed::encode(&add(1)).expect("encoded");
    let other_type = typed::encode(&(1, 2)).expect("encoded");
    let other_format = [&[2], &whole[1..]].concat();
    let cut = &whole[..whole.len() - 1];
    for bytes in [&[][..], cut, &other_type, &other_format, &nested] {
        let command = cluster.block_on(session.propose(bytes));
        let query = cluster.block_on(session.read(bytes, Consistency::Stale));
        for reply in [command, query] {
            let reply = typed::decode::<i64>(&reply.expect("answered").bytes);
            assert_eq!(reply, Err(Error::Rejected));
        }
    }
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
fn a_new_command_is_rejected_until_its_version_is_in_force() {
    for (max_version, outcome) in [(0, Err(Error::Rejected)), (1, Ok(0))] {
        let mut cluster = cluster(1, |node| node.max_version(max_version));
        let shop = replica(&cluster, 1);
        let cleared = cluster.block_on(shop.propose(&Order::Clear));
        assert_eq!(cleared.map(|reply| reply.value), outcome);
    }
}

#[test]
fn the_stored_forms_stay_as_they_are() {
    let command = b"\x01\x81\xa3Add\x82\xa4item\xa3tea\xa5count\x05";
    let snapshot = b"RGTYPE\x01\x00\x00\x00\x82\xa5stock\x81\xa3tea\x05\xa4gate\xc0";
    assert_eq!(typed::encode(&add(5)).expect("encoded"), command);
    let mut shop = typed::Machine::new(Shop::default());
    let replies = TestLog::default().apply(&mut shop, [&command[..], b""]);
    assert_eq!(replies.expect("applied"), [[1, 5], [0, 0]]);
    let mut written = Vec::new();
    shop.snapshot().expect("captured")(&mut written).expect("written");
    assert_eq!(written, snapshot);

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
    let gate = state.gate.shut();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let start = |state| runtime.spawn(Replica::start(places.sole_founder(), state));
    let shop = block_on(start(state)).expect("no panic").expect("started");
    block_on(shop.propose(&add(1))).expect("applied");
    let snapshot = shop.node().snapshot().expect("taken");
    gate.until_apply_blocks();
    let second = block_on(shop.propose(&add(1))).expect("applied");
    gate.open();
    answer(snapshot).expect("written");
    block_on(runtime.spawn(async move { shop.shutdown().await }))
        .expect("no panic")
        .expect("it ends");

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
