//! Tests of a process without free descriptors: connections stay up, the poll does not spin, and
//! new connections are accepted once there is free capacity.

use std::fs::File;
use std::process::Command;
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::harness::{Raw, World, hello, hello_frame};
use crate::hello::REFUSE;

#[test]
fn without_free_descriptors_connections_stay_and_new_ones_wait() {
    in_its_own_process("out_of_descriptors");
}

#[test]
fn without_free_descriptors_silent_connections_are_evicted() {
    in_its_own_process("out_of_descriptors_with_silent_connections");
}

fn in_its_own_process(test: &str) {
    let tests = std::env::current_exe().expect("this process has a file");
    let output = Command::new(tests)
        .args(["--exact", &format!("tests::limits::{test}"), "--ignored"])
        .output()
        .expect("it can be run again");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && text.contains("1 passed"),
        "{text}"
    );
}

#[test]
#[ignore = "takes all descriptors of its process; run by the test above in a process of its own"]
fn out_of_descriptors() {
    let mut world = World::connected(2, |_| {});
    let limit = getrlimit(Resource::Nofile);
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: Some(100),
            maximum: limit.maximum,
        },
    )
    .expect("it may be lowered");
    world.node(2).net.reserved_fds.clear();
    let mut raw = Raw::connect(world.node(2).addr);
    raw.write(&hello_frame(hello(1, 3)));
    let fillers: Vec<File> = std::iter::from_fn(|| File::open("/dev/null").ok()).collect();
    world.until("it cannot accept", |w| w.node(2).net.accept_after.is_some());
    world.frozen = true;
    let again = world.node(2).net.accept_after;
    let net = &world.node(2).net;
    assert!(!net.acceptable, "it does not try again and again");
    let pause = net.next_timer().expect("it tries again") - net.now;
    assert!(pause <= Duration::from_millis(100), "{pause:?}");
    world.node(1).small(2, 1).expect("up");
    world.until("frames still arrive", |w| w.node(2).kinds_from(1) == [1]);
    assert_eq!(
        world.node(2).net.accept_after,
        again,
        "accepting is still paused"
    );
    world.pass(Duration::from_millis(300));
    assert_ne!(world.node(2).net.accept_after, again, "it has tried again");
    assert_eq!(raw.next(), None, "in vain");
    drop(fillers);
    world.pass(Duration::from_millis(150));
    assert_eq!(raw.until_next(&mut world).0, REFUSE.kind, "it is answered");
}

#[test]
#[ignore = "takes all descriptors of its process; run by the test above in a process of its own"]
fn out_of_descriptors_with_silent_connections() {
    let mut world = World::connected(2, |config| config.hello_timeout = Duration::from_secs(3600));
    let limit = getrlimit(Resource::Nofile);
    let lowered = Rlimit {
        current: Some(100),
        maximum: limit.maximum,
    };
    setrlimit(Resource::Nofile, lowered).expect("it may be lowered");
    let spare = world.node(2).net.reserved_fds.len();
    assert_eq!(
        spare, 2,
        "one for its peer, one for an unidentified connection"
    );
    let addr = world.node(2).addr;
    let mut silent = [Raw::connect(addr), Raw::connect(addr)];
    let mut raw = Raw::connect(addr);
    raw.write(&hello_frame(hello(1, 3)));
    let fillers: Vec<File> = std::iter::from_fn(|| File::open("/dev/null").ok()).collect();
    world.frozen = true;
    world.until("both are accepted", |w| {
        w.node(2).net.accept_after.is_some()
    });
    // The connection that has been silent for longest is closed for the next one.
    silent[0].until_ended(&mut world);
    assert_eq!(
        raw.next(),
        None,
        "not at once: an accepted connection may still identify itself"
    );
    // A connection that ends frees capacity at any time.
    drop(silent);
    assert_eq!(raw.until_next(&mut world).0, REFUSE.kind, "it is answered");
    assert_eq!(world.node(2).downs(1), [], "its peer has noticed nothing");
    drop(fillers);
}
