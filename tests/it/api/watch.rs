//! `Node::watch`: awaited, waited for, and ended with its node; and what the handles promise about
//! threads.

use std::assert_matches;
use std::sync::atomic::AtomicUsize;

use ringraft::Driver;
use ringraft::error::{Fault, WaitError};
use ringraft::queue::{CompletionQueue, QueueId};
use ringraft::session::{Session, SharedSession};
use ringraft::status::Status;
use ringraft::watch::{Events, NodeState, Watch};

use super::*;

#[test]
fn handles_can_be_sent_and_shared_between_threads() {
    fn send<T: Send>() {}
    fn sync<T: Sync>() {}
    send::<Node>();
    sync::<Node>();
    send::<Pending>();
    sync::<Pending>();
    send::<Pending<ReadError>>();
    send::<Watch>();
    sync::<Watch>();
    send::<Events>();
    sync::<Events>();
    send::<CompletionQueue>();
    send::<QueueId>();
    sync::<QueueId>();
    send::<Driver>();
    send::<Session>();
    send::<SharedSession>();
    sync::<SharedSession>();
    send::<Status>();
    sync::<Status>();
    send::<Fault>();
    sync::<Fault>();
    send::<StartError>();
    sync::<StartError>();
}

#[test]
fn a_watch_follows_elections_and_ends_with_its_node() {
    for threads in PLANS {
        let three = Rig::three(|builder| builder.threads(threads.clone()));
        let leader = three.until_leader(&[0, 1, 2]);
        let follower = three.nodes[three.follower_of(leader)].clone();
        let old = NodeId(leader as u32 + 1);

        let mut watch = follower.watch();
        let now = block_on(watch.changed()).expect("the first state comes at once");
        assert_eq!((now.role, now.leader), (Role::Follower, Some(old)));
        let task = std::thread::spawn(move || {
            let mut last = now;
            while let Some(state) = block_on(watch.changed()) {
                assert!(last.term <= state.term, "{last:?}, then {state:?}");
                last = state;
            }
            last
        });

        let mut waiting = follower.watch();
        three.nodes[leader].abort();
        let elected = |state: &NodeState| state.leader.is_some_and(|leader| leader != old);
        while !elected(
            &waiting
                .wait(DEADLINE)
                .expect("an election changes something"),
        ) {}

        follower.shutdown().expect("an orderly shutdown");
        let last = task.join().expect("no check failed");
        assert!(last.stopping && last.leader.is_none(), "{last:?}");
        let end = loop {
            if let Err(end) = waiting.wait(DEADLINE) {
                break end;
            }
        };
        assert_eq!(end, WaitError::Stopped);
        assert_eq!(follower.wait_for_leader(DEADLINE), Err(WaitError::Stopped));
    }
}

#[test]
fn a_watch_reports_the_fault_that_stopped_its_node() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (node, _) = alone(dir.path(), |it| it);
    let (mut watch, mut awaited) = (node.watch(), node.watch());
    drop(node.propose(b"panic").expect("it is taken"));
    let fault = loop {
        let state = watch.wait(DEADLINE).expect("the fault changes the state");
        if let Some(fault) = state.error {
            assert!(state.stopping && state.role == Role::Follower);
            break fault;
        }
    };
    assert_matches!(fault, Fault::StateMachine(_), "{fault}");
    // A task needs no thread for it.
    let seen = |state: Option<NodeState>| state.expect("the fault comes first").error;
    while block_on(async { seen(awaited.changed().await) }).is_none() {}
}

#[test]
fn waiting_for_a_leader_ends_with_the_time_limit() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let members = (1..=3).map(|id| Member::voter(NodeId(id), format!("127.0.0.1:{id}")));
    let builder = small(Node::builder(NodeId(1), dir.path(), members.collect()));
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let machine = Machine::default();
    let node = builder
        .listener(listener)
        .start(machine)
        .expect("the node starts");
    let begin = Instant::now();
    let limit = Duration::from_millis(100);
    assert_eq!(node.wait_for_leader(limit), Err(WaitError::TimedOut));
    assert!(begin.elapsed() >= limit);
    let mut watch = node.watch();
    let first = watch.wait(Duration::ZERO).expect("the first one is there");
    assert_eq!(first.leader, None);
}

/// Subscribers that come and go at any moment of an election, each with one chance to be woken.
#[test]
fn no_wake_up_is_lost_at_the_end_of_a_node() {
    for round in 0..60 {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (node, _) = alone(dir.path(), |builder| {
            builder.threads(PLANS[round % PLANS.len()].clone())
        });
        let watchers: Vec<_> = (0..4)
            .map(|at| {
                let node = node.clone();
                let mut watch = node.watch();
                drop(node.watch());
                std::thread::spawn(move || match at % 2 {
                    0 => while block_on(watch.changed()).is_some() {},
                    _ => while watch.wait(Duration::MAX).is_ok() {},
                })
            })
            .collect();
        std::thread::sleep(Duration::from_micros(50 * round as u64));
        node.shutdown().expect("an orderly shutdown");
        for watcher in watchers {
            until("the watcher learns of the end", || watcher.is_finished());
            watcher.join().expect("it ends");
        }
    }
}

#[test]
fn a_watcher_that_blocks_its_waker_holds_up_no_thread_that_waits() {
    struct Blocking(Mutex<bool>, Condvar, AtomicUsize);
    impl Wake for Blocking {
        fn wake(self: Arc<Self>) {
            self.2.fetch_add(1, Ordering::SeqCst);
            let shut = self.0.lock().expect("no panic");
            drop(self.1.wait_while(shut, |shut| *shut).expect("no panic"));
        }
    }
    let three = Rig::three(|builder| builder.threads(Threads::SeparateApply));
    let leader = three.until_leader(&[0, 1, 2]);
    let follower = &three.nodes[three.follower_of(leader)];
    let blocking = Arc::new(Blocking(
        Mutex::new(true),
        Condvar::new(),
        AtomicUsize::new(0),
    ));
    let waker = Waker::from(blocking.clone());
    let mut slow = follower.watch();
    block_on(slow.changed()).expect("the first state comes at once");
    {
        let mut next = pin!(slow.changed());
        let polled = next.as_mut().poll(&mut Context::from_waker(&waker));
        assert!(
            polled.is_pending(),
            "an undisturbed cluster does not change"
        );
    }
    three.nodes[leader].abort();
    until("the waker blocks the reply stage", || {
        blocking.2.load(Ordering::SeqCst) > 0
    });
    let left: Vec<usize> = (0..3).filter(|&at| at != leader).collect();
    let deadline = Instant::now() + DEADLINE;
    let mut watch = follower.watch();
    loop {
        let state = watch.wait(deadline - Instant::now());
        let state = state.expect("changes arrive although a waker blocks");
        if state.leader.is_some_and(|of| of.0 as usize != leader + 1) {
            break;
        }
    }
    three.until_leader(&left);
    *blocking.0.lock().expect("no panic") = false;
    blocking.1.notify_all();
}
