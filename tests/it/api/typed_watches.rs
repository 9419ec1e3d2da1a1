//! The watches of one replica, which share a reader.

use std::assert_matches;
use std::sync::atomic::AtomicUsize;
use std::task::Wake;

use ringraft::feed::{Position, SubscribeError};
use ringraft::sim::TestCluster;
use ringraft::typed::{self, App, Error, Replica, Watch, machine};

use super::*;

/// A command names the number of its events, and their length. Each event has its own number.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Emitter(u64);

impl App for Emitter {
    type Command = (u8, usize);
    type Reply = ();
    type Query = ();
    type QueryReply = ();
    type Event = (u64, String);

    fn apply(&mut self, (count, len): (u8, usize), cx: &mut typed::Context<'_, Self>) {
        for _ in 0..count {
            self.0 += 1;
            cx.emit(&(self.0, "x".repeat(len)));
        }
    }

    fn query(&self, (): ()) {}
}

#[derive(Default)]
struct Wakes(AtomicUsize);

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

struct Rig {
    cluster: TestCluster,
    replica: Replica<Emitter>,
    wakes: Arc<Wakes>,
}

impl Rig {
    fn new() -> Self {
        let mut cluster = TestCluster::new(1, 3, || machine(Emitter::default()));
        let leader = cluster.leader();
        let replica = Replica::new(cluster.node(leader));
        let mut rig = Self {
            cluster,
            replica,
            wakes: Arc::default(),
        };
        rig.emit(0, 0);
        rig
    }

    fn emit(&mut self, count: u8, len: usize) -> Position {
        let reply = self.cluster.block_on(self.replica.propose(&(count, len)));
        reply.expect("applied").position()
    }

    fn watch(&mut self, position: Position) -> Watch<Emitter> {
        let watch = self.cluster.block_on(self.replica.watch(position));
        watch.expect("the node has the position")
    }

    /// Lets a watch find that it has all events, and leaves it waiting.
    fn let_wait(&self, watch: &mut Watch<Emitter>) {
        let (mut next, waker) = (std::pin::pin!(watch.next()), self.wakes.clone().into());
        for _ in 0..4 {
            assert!(
                next.as_mut()
                    .poll(&mut Context::from_waker(&waker))
                    .is_pending()
            );
        }
    }

    fn waiting_watch(&mut self) -> Watch<Emitter> {
        let mut watch = self.watch(Position::at(self.replica.node().applied() + 1));
        self.let_wait(&mut watch);
        watch
    }

    fn take(&mut self, watch: &mut Watch<Emitter>, count: usize) -> Vec<u64> {
        let next = |_| self.cluster.block_on(watch.next()).expect("an event");
        Vec::from_iter((0..count).map(next).map(|event| event.value.0))
    }
}

#[test]
fn commands_without_events_wake_no_watch_and_still_move_its_position() {
    let mut rig = Rig::new();
    let mut watches = [(); 10].map(|()| rig.waiting_watch());
    rig.emit(0, 0);
    let before = rig.wakes.0.load(Ordering::Relaxed);
    let last = (0..20).map(|_| rig.emit(0, 0)).max_by_key(|it| it.index());
    assert_eq!(rig.wakes.0.load(Ordering::Relaxed), before);
    let last = last.expect("twenty commands").index();
    assert_eq!(watches[0].position().index(), last);
    let read = rig.replica.read(&(), Consistency::Log);
    rig.cluster.block_on(read).expect("answered");
    let position = watches[0].position();
    assert_eq!(position.index(), last + 1, "after an entry without an item");
    rig.emit(2, 0);
    assert_eq!(rig.wakes.0.load(Ordering::Relaxed), before + 10);
    for watch in &mut watches {
        assert_eq!(rig.take(watch, 2), [1, 2]);
    }
    let mut resumed = rig.watch(position);
    assert_eq!(rig.take(&mut resumed, 2), [1, 2]);
}

#[test]
fn a_watch_that_falls_behind_the_reader_misses_nothing_and_rejoins_it() {
    let mut rig = Rig::new();
    let [mut slow, mut quick] = [(); 2].map(|()| rig.waiting_watch());
    for round in 0..40 {
        rig.emit(2, 100_000);
        assert_eq!(rig.take(&mut quick, 2), [2 * round + 1, 2 * round + 2]);
    }
    assert_eq!(rig.take(&mut slow, 79), Vec::from_iter(1..80));
    let mut resumed = rig.watch(slow.position());
    for watch in [&mut slow, &mut resumed] {
        assert_eq!(rig.take(watch, 1), [80]);
        rig.let_wait(watch);
    }
    drop(quick);
    rig.emit(1, 0);
    for watch in [&mut slow, &mut resumed] {
        assert_eq!(rig.take(watch, 1), [81]);
    }
}

#[test]
fn each_watch_gets_its_last_events_and_then_learns_of_the_stop() {
    let mut rig = Rig::new();
    let mut watches = [(); 2].map(|()| rig.waiting_watch());
    rig.emit(1, 0);
    let leader = rig.cluster.leader();
    rig.cluster.kill(leader);
    for watch in &mut watches {
        assert_eq!(rig.take(watch, 1), [1]);
        let end = rig.cluster.block_on(watch.next());
        assert_matches!(end, Err(Error::Watch(SubscribeError::Stopped)));
    }
}
