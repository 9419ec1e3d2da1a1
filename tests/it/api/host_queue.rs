//! One completion queue for all groups of a host.

use std::sync::mpsc;
use std::time::Duration;

use ringraft::Node;
use ringraft::error::{ProposeError, WaitError};

use super::hosts::commit;
use super::{DEADLINE, Machine, Rig};

/// A group with one member, and one command.
fn open(hosts: &Rig, at: usize, id: u32) -> Node {
    let group = hosts.hosts[at].group(id, vec![hosts.places.members[at].clone()]);
    let node = group
        .one_of_many()
        .start(Machine::default())
        .expect("it opens");
    commit(&node, b"x");
    node
}

#[test]
fn a_wait_ends_with_an_answer_or_at_its_limit_and_is_refused_on_a_thread_of_the_host() {
    let hosts = Rig::three_hosts();
    let node = open(&hosts, 0, 0);
    let queues = [
        node.completion_queue(|| ()),
        hosts.hosts[0].completion_queue(|| ()),
    ];
    for mut queue in queues.map(|queue| queue.expect("the first one")) {
        queue.drain(usize::MAX, |answer| panic!("{answer:?}"));
        assert_eq!(
            queue.wait(Duration::from_millis(2)),
            Err(WaitError::TimedOut)
        );
        for tag in 0..200 {
            node.propose_to(queue.id(), tag, b"x")
                .expect("there is room");
            while queue.drain(1, |answer| assert_eq!(answer.tag, tag)) == 0 {
                queue.wait(DEADLINE).expect("the answer wakes this thread");
            }
        }
        let (send, waited) = mpsc::channel();
        let late = node.until_applied(node.status().last + 1).expect("taken");
        late.on_complete(move |_| _ = send.send(queue.wait(DEADLINE)));
        commit(&node, b"x");
        assert_eq!(
            waited.recv_timeout(DEADLINE),
            Ok(Err(WaitError::WouldDeadlock))
        );
    }
}

#[test]
fn a_sleeping_reader_gets_each_answer_of_each_group_once_and_in_order() {
    const COMMANDS: u64 = 200;
    let hosts = Rig::three_hosts();
    let early = open(&hosts, 0, 0);
    let (wake, woken) = mpsc::channel();
    let queue = hosts.hosts[0].completion_queue(move || _ = wake.send(()));
    let mut queue = queue.expect("the first one");
    let id = queue.id();
    let propose = |node: &Node| {
        for tag in 0..COMMANDS {
            node.propose_to(id, tag, b"x").expect("there is room");
            if tag % 10 == 0 {
                commit(node, b"x");
            }
        }
        commit(node, b"x");
    };
    std::thread::scope(|scope| {
        scope.spawn(|| propose(&early));
        scope.spawn(|| (1..4).for_each(|group| propose(&open(&hosts, 0, group))));
        let mut next = [0; 4];
        while next != [COMMANDS; 4] {
            queue.sleep(|| woken.recv_timeout(DEADLINE).expect("a wake-up"));
            queue.drain(7, |answer| {
                assert!(answer.result.is_ok(), "{answer:?}");
                assert_eq!(answer.tag, next[answer.group as usize]);
                next[answer.group as usize] += 1;
            });
        }
    });
}

#[test]
fn groups_take_turns_and_answers_outlive_their_group() {
    let hosts = Rig::three_hosts();
    let mut queue = hosts.hosts[0]
        .completion_queue(|| ())
        .expect("the first one");
    for node in [1, 2].map(|group| open(&hosts, 0, group)) {
        assert_eq!(node.propose_many_to(queue.id(), &[(0, "x"); 3]), Ok(3));
        node.shutdown().expect("it ends");
    }
    let mut groups = Vec::new();
    assert_eq!(queue.drain(1, |answer| groups.push(answer.group)), 1);
    let _successor = open(&hosts, 0, 3);
    while queue.drain(1, |answer| groups.push(answer.group)) > 0 {}
    assert_eq!(groups, [1, 2, 1, 2, 1, 2]);
}

#[test]
fn a_queue_serves_only_its_host_and_counts_in_each_group() {
    let hosts = Rig::three_hosts();
    let (own, foreign) = (open(&hosts, 0, 1), open(&hosts, 1, 2));
    let another = || hosts.hosts[0].completion_queue(|| ());
    let _of_group = own.completion_queue(|| ());
    let mut queues: Vec<_> = std::iter::from_fn(another).take(20).collect();
    assert_eq!(queues.len(), 14);
    let id = queues[13].id();
    assert_eq!(
        foreign.propose_to(id, 0, b"x"),
        Err(ProposeError::QueueClosed)
    );
    queues.pop();
    let _next = another().expect("there is room again");
    assert_eq!(own.propose_to(id, 0, b"x"), Err(ProposeError::QueueClosed));
}
