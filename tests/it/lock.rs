//! The example `lock` in real processes: two holders never overlap. Its own tests run it in the
//! simulator.

use std::fs::File;
use std::io::Write;
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use ringraft::typed::Replica;
use ringraft::{Consistency, Member, Node, NodeId};
use rustix::process::Signal;
use rustix::time::{ClockId, clock_gettime};
use test_support::network::{self, Fault, Network, RAFT_PORT};
use test_support::ports::Ports;
use test_support::processes::Processes;
use test_support::programs::example;
use test_support::sandbox::repeat_test_inside;

#[allow(dead_code)] // Its `main`.
#[path = "../../examples/lock.rs"]
mod example;

/// A holder has worked under this token at this time of the machine's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Step {
    at_ns: u128,
    token: u128,
    host: usize,
}

fn now_ns() -> u128 {
    let now = Duration::try_from(clock_gettime(ClockId::Monotonic));
    now.expect("after the boot").as_nanos()
}

/// One process of the test below. A holder works until its lease lapses, and while the file
/// `overload` exists, tasks ask its node for more than it takes.
#[test]
#[ignore = "a process of another test"]
fn contender() {
    let Ok(host) = env::var("LOCK_HOST") else {
        return test_support::skip::skip("it runs only as a process of another test");
    };
    let member = |id| {
        Member::voter(
            NodeId(id),
            format!("{}:{RAFT_PORT}", network::addr(id as usize)),
        )
    };
    let id = NodeId(host.parse().expect("a number"));
    let builder = Node::builder(id, &host, (1..=3).map(member).collect());
    let builder = builder.max_pending(64).segment_bytes(4 << 20);
    let steps = File::options().create(true).append(true).open("steps");
    let steps = steps.expect("a writable directory");
    let work = async |token| loop {
        // The process may be paused at any point. The lease is checked again after the sleep, which
        // proves that the session still lived when the clock was read.
        let line = format!("{} {token} {host}\n", now_ns());
        tokio::time::sleep(Duration::from_millis(20)).await;
        (&steps).write_all(line.as_bytes()).expect("written");
    };
    let load = async |replica: Replica<example::Lock>| loop {
        tokio::time::sleep(Duration::from_millis(200)).await;
        if fs::exists("overload").expect("readable") {
            let slow = replica.node().with_timeout(Duration::from_secs(1));
            while let Ok(pending) = slow.until_applied(1 << 40) {
                tokio::spawn(pending);
            }
            drop(replica.read(&(), Consistency::Log).await);
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build();
    runtime.expect("a runtime").block_on(async {
        let replica = Replica::start(builder, example::Lock::default()).await;
        let replica = replica.expect("it starts");
        (0..20).for_each(|_| drop(tokio::spawn(load(replica.clone()))));
        let Err(error) = example::take_turns(&replica, work).await;
        panic!("{error}");
    });
}

fn steps(processes: &Processes) -> Vec<Step> {
    let text = fs::read_to_string(processes.path("steps")).unwrap_or_default();
    let step = |line: &str| {
        let mut words = line.strip_suffix('\n')?.split(' ');
        Some(Step {
            at_ns: words.next()?.parse().ok()?,
            token: words.next()?.parse().ok()?,
            host: words.next()?.parse().ok()?,
        })
    };
    text.split_inclusive('\n').filter_map(step).collect()
}

#[test]
fn two_holders_never_overlap_under_overload_a_partition_and_a_pause() {
    if let Some(missing) = test_support::tools::missing_program(&["nft"]) {
        return test_support::skip::skip(missing);
    }
    if !repeat_test_inside() {
        return;
    }
    let (mut network, mut processes) = (Network::create(3).expect("hosts"), Processes::new());
    for host in 1..=3 {
        let mut command = network::on(host);
        command.arg(env::current_exe().expect("the path of this executable"));
        command.args(["--exact", "lock::contender", "--ignored", "--nocapture"]);
        command.env("LOCK_HOST", host.to_string());
        processes.start_with_own_log(host, command.current_dir(processes.path("")));
    }
    let until_step = |what: &str, is_it: &dyn Fn(&Step) -> bool| {
        processes.until(what, || steps(&processes).into_iter().rfind(is_it))
    };
    let holder = || {
        let after_ns = now_ns();
        until_step("a holder works", &|step| step.at_ns > after_ns)
    };
    let successor = |old: Step| {
        let follows = |step: &Step| step.host != old.host && step.token > old.token;
        until_step("another one holds the lock", &follows)
    };

    let first = holder();
    fs::write(processes.path("overload"), "").expect("written");
    let expiry_ns = <example::Lock as ringraft::typed::App>::SESSION_TIMEOUT.as_nanos();
    let is_late = |step: &Step| step.at_ns > first.at_ns + expiry_ns * 5 / 4;
    until_step("the overload has lasted longer than a session", &is_late);
    fs::remove_file(processes.path("overload")).expect("removed");

    let cut = holder();
    let others = Vec::from_iter((1..=3).filter(|host| *host != cut.host));
    let partition = network::between(&[cut.host], &others, Fault::Cut);
    network.set(partition).expect("cut");
    successor(cut);
    network.heal().expect("healed");

    let paused = holder();
    processes.signal(paused.host, Signal::STOP);
    successor(paused);
    processes.signal(paused.host, Signal::CONT);
    processes.until("it has noticed", || {
        let warning = format!("token {}: ", paused.token);
        (processes.log_of(paused.host).contains(&warning)).then_some(())
    });
    holder();

    let mut steps = steps(&processes);
    steps.sort_unstable();
    for [before, after] in steps.array_windows() {
        assert!(before.token <= after.token, "{before:?}, {after:?}");
    }
}

#[test]
fn the_processes_of_the_example_take_turns_and_end_in_order() {
    let (mut ports, mut processes) = (Ports::claim(), Processes::new());
    let members = [(); 3].map(|()| format!("127.0.0.1:{}", ports.next()));
    for id in 1..=3 {
        let mut command = Command::new(example("lock"));
        command.args(["--id", &id.to_string(), "--members", &members.join(",")]);
        processes.start_with_own_log(id, command.arg("--data").arg(processes.path(id)));
    }
    for id in 1..=3 {
        processes.until("each has had a turn", || {
            processes.log_of(id).contains("step 1").then_some(())
        });
    }
    for id in 1..=3 {
        processes.signal(id, Signal::INT);
        assert!(processes.until_exit(id).success());
    }
}

#[test]
fn two_tasks_of_one_replica_take_turns() {
    let start = || ringraft::typed::machine(example::Lock::default());
    let mut cluster = ringraft::sim::TestCluster::new(1, 3, start);
    let replica = Replica::new(cluster.node(NodeId(1)));
    let steps = std::rc::Rc::new(std::cell::RefCell::new(Vec::new()));
    for task in 0..2 {
        let (replica, time, steps) = (replica.clone(), cluster.time(), steps.clone());
        let work = async move |token| {
            steps.borrow_mut().push((task, token));
            time.sleep(Duration::from_millis(100)).await;
            steps.borrow_mut().push((task, token));
        };
        cluster.spawn(async move { example::take_turns(&replica, work).await });
    }
    cluster.run_for(Duration::from_secs(4));
    let steps = steps.take();
    let (turns, _) = steps.as_chunks::<2>();
    assert!(
        turns.len() > 4 && turns.iter().all(|[begin, end]| begin == end),
        "{steps:?}"
    );
    for [[before, _], [after, _]] in turns.array_windows() {
        assert!(before.0 != after.0 && before.1 < after.1, "{steps:?}");
    }
}

#[test]
fn the_readme_has_the_example_embed() {
    let (_, code) = (include_str!("../../examples/embed.rs").split_once("\n\n")).expect("a head");
    assert!(include_str!("../../README.md").contains(&format!("```rust\n{code}```")));
}
