//! A session that tasks share.

use ringraft::session::{Request, SessionLimits, SessionMetrics, Sessions, SharedSession};

use super::*;

/// Returns a session that its first command has opened. That command counts as 1.
fn open(nodes: &[Node]) -> SharedSession {
    let session = SharedSession::new(nodes, DEADLINE);
    block_on(session.propose(b"first")).expect("applied");
    session
}

fn start(places: &Places, window: u32) -> (Node, Journal, SessionMetrics) {
    let (journal, limits) = (Journal::default(), SessionLimits::default());
    let machine = Sessions::new(Machine::new(&journal), limits.with_window(window));
    let metrics = machine.metrics();
    let node = places
        .sole_initial_member()
        .start(machine)
        .expect("it starts");
    (node, journal, metrics)
}

/// Polls a future once, so that its command is proposed or waits for the window.
fn begin<F: Future>(future: F) -> std::pin::Pin<Box<F>> {
    let mut future = Box::pin(future);
    let polled = future
        .as_mut()
        .poll(&mut Context::from_waker(Waker::noop()));
    assert!(polled.is_pending());
    future
}

/// Lets so many tasks propose so many commands each, and returns all replies by their numbers.
fn propose_in_tasks(session: &SharedSession, tasks: usize, commands: usize) -> Vec<Reply> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(3)
        .build();
    let runtime = runtime.expect("a runtime");
    let spawn = |session: SharedSession| {
        runtime.spawn(async move {
            let mut replies = Vec::new();
            for _ in 0..commands {
                replies.push(session.propose(b"x").await.expect("applied"));
            }
            replies
        })
    };
    let tasks = Vec::from_iter(vec![session.clone(); tasks].into_iter().map(spawn));
    let replies = tasks
        .into_iter()
        .flat_map(|it| block_on(it).expect("no panic"));
    let mut replies = Vec::from_iter(replies);
    replies.sort_by_key(number);
    replies
}

#[test]
fn more_tasks_than_the_window_get_their_own_replies_and_indexes() {
    let places = Places::new();
    let (node, journal, _) = start(&places, 8);
    let session = SharedSession::new([node], DEADLINE);
    let replies = propose_in_tasks(&session, 32, 10);
    assert!(replies.iter().map(number).eq(1..=320));
    let applied = journal.calls().into_iter().filter_map(|call| match call {
        Call::Applied(index, _) => Some(index),
        _ => None,
    });
    assert!(replies.iter().map(|it| it.index).eq(applied));
    let read = block_on(session.read(b"", Consistency::Linearizable)).expect("answered");
    assert_eq!((number(&read), read.index), (320, replies[319].index));
}

#[test]
fn each_command_counts_once_when_the_leader_is_killed() {
    let machine =
        |journal: &Journal| Sessions::new(Machine::new(journal), SessionLimits::default());
    let three = Rig::three_with(machine, |builder| builder);
    let leader = three.until_leader(&[0, 1, 2]);
    let mut nodes = three.nodes.clone();
    nodes.rotate_left(leader);
    let (session, follower) = (open(&nodes), &three.journals[three.follower_of(leader)]);
    // The followers apply these commands, and the leader never answers them.
    let gate = three.journals[leader].shut();
    let replies = std::thread::scope(|scope| {
        let tasks = scope.spawn(|| propose_in_tasks(&session, 16, 5));
        until("a follower has them", || follower.count() == 17);
        scope.spawn(|| nodes[0].abort());
        until("it stops", || nodes[0].leader().is_none());
        gate.open();
        tasks.join().expect("no panic")
    });
    assert!(replies.iter().map(number).eq(2..=81));
}

/// The node takes the first attempts, and never answers or fails them within the session's limit.
#[test]
fn the_timer_moves_commands_from_a_node_that_hangs() {
    let machine =
        |journal: &Journal| Sessions::new(Machine::new(journal), SessionLimits::default());
    let three = Rig::three_with(machine, |builder| builder);
    let leader = three.until_leader(&[0, 1, 2]);
    let hanging = three.follower_of(leader);
    // A short timeout of the handles makes the probes frequent.
    let nodes = [hanging, leader].map(|at| three.nodes[at].with_timeout(Duration::from_secs(1)));
    let session = open(&nodes);
    let gate = three.journals[hanging].shut();
    let replies = propose_in_tasks(&session, 16, 2);
    assert!(replies.iter().map(number).eq(2..=33));
    gate.open();
}

/// Replies with the log time of each command.
struct Stamps;

impl StateMachine for Stamps {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, reply)) = batch.next() {
            reply.extend(entry.time_us.to_le_bytes());
        }
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
}

/// A command may join its run after the leader has begun the batch. The node is driven, so all runs
/// are in one batch, and copying them takes more than a microsecond.
#[test]
fn each_run_of_a_batch_gets_the_log_time_at_which_it_is_sealed() {
    let places = Places::new();
    let machine = Sessions::new(Stamps, SessionLimits::default());
    let builder = places.sole_initial_member().driven();
    let (node, mut driver) = builder.start(machine).expect("it starts");
    let session = SharedSession::new([node], DEADLINE);
    let mut times = |count: usize| {
        let calls = Vec::from_iter((0..count).map(|_| begin(session.propose(&[0; 40]))));
        Vec::from_iter(calls.into_iter().map(|mut call| {
            let reply = until_some("a reply", || {
                driver.poll();
                match call.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                    Poll::Ready(reply) => Some(reply),
                    Poll::Pending => None,
                }
            });
            number(&reply.expect("applied"))
        }))
    };
    times(1);
    let times = times(256);
    assert!(times.is_sorted() && times[0] < times[255], "{times:?}");
}

#[test]
fn dropped_futures_free_the_window() {
    let places = Places::new();
    let (node, journal, _) = start(&places, 2);
    let session = open(&[node]);
    let gate = journal.shut();
    let [a, b, waiting, last] =
        [&b"a"[..], b"b", b"never", b"c"].map(|it| begin(session.propose(it)));
    drop((waiting, a));
    gate.open();
    let [b, last] = [b, last].map(|it| number(&block_on(it).expect("applied")));
    assert_eq!([b, last], [3, 4]);
    assert_eq!(journal.commands()[1..], [b"a", b"b", b"c"]);
}

#[test]
fn commands_go_on_after_the_window_has_shrunk() {
    let places = Places::new();
    let (node, _, metrics) = start(&places, 64);
    let session = open(std::slice::from_ref(&node));
    let mut request = Vec::new();
    Request::SetLimits(SessionLimits::default().with_window(2)).encode(&mut request);
    commit(&node, &request);
    assert!(
        propose_in_tasks(&session, 16, 2)
            .iter()
            .map(number)
            .eq(2..=33)
    );
    assert!(metrics.status().refused > 0, "no command was too far ahead");
}

#[test]
fn it_closes_its_session_with_the_last_handle() {
    let (places, elsewhere) = (Places::new(), Places::new());
    let ((node, _, metrics), (stopped, ..)) = (start(&places, 8), start(&elsewhere, 8));
    let session = open(std::slice::from_ref(&node));
    let id = session.id();
    let (clone, term) = (session.clone(), node.leader_term().expect("it leads"));
    drop(session);
    let reply = block_on(clone.propose_in_term(term, b"2")).expect("it is open");
    assert_eq!((clone.id(), number(&reply)), (id, 2));
    block_on(clone.propose_in_term(term + 1, b"3")).expect_err("another term");
    drop(clone);
    until("it is closed", || metrics.status().sessions == 0);

    stopped.abort();
    drop(open(&[stopped, node.clone()]));
    until("another node has closed it", || {
        metrics.status().sessions == 0
    });
}
