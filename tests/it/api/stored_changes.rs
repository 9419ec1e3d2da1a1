//! A state on disk that commits each batch with the library's changes; and the checkpoints that
//! only keep a start short.

use std::sync::MutexGuard;

use ringraft::Builder;
use ringraft::feed::{FeedEvent, Position};
use ringraft::machine::{Checkpoint, CheckpointFlush, DurableState, SessionEnd};
use ringraft::session::{Answer, Request, Session, SessionLimits, Sessions};

use super::on_disk::short_log;
use super::*;

#[derive(Clone, Default)]
struct Stored {
    /// The effects so far, as text.
    effects: Vec<String>,
    version: u16,
    /// The last command.
    applied: Index,
    checkpoint: Option<Vec<u8>>,
    /// `None`: the state commits only at checkpoints.
    changes: Option<Vec<Vec<u8>>>,
}

#[derive(Default)]
struct Disk {
    commits: Vec<Stored>,
    /// The commands that any process has applied.
    applied: usize,
    unflushed: usize,
}

#[derive(Clone, Default)]
struct Database {
    open: Stored,
    disk: Arc<Mutex<Disk>>,
}

impl Database {
    fn with_changes() -> Self {
        let mut database = Self::default();
        database.open.changes = Some(Vec::new());
        database
    }

    fn disk(&self) -> MutexGuard<'_, Disk> {
        self.disk.lock().expect("no panic")
    }

    fn effect(&mut self, what: &str) -> String {
        self.open.effects.push(what.into());
        format!("{} {what}", self.open.effects.len())
    }
}

impl StateMachine for Database {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, reply)) = batch.next() {
            self.disk().applied += 1;
            self.open.applied = entry.index;
            let command = String::from_utf8_lossy(entry.command).trim().to_owned();
            let effect = self.effect(&command);
            reply.extend(effect.bytes());
            batch.emit(effect.as_bytes());
            if command == "set" {
                batch.set_timer_after(1, Duration::from_secs(3600));
            } else if command == "cancel" && batch.cancel_timer(1) {
                batch.reply().extend(b"led");
            } else if command == "slow" {
                std::thread::sleep(Duration::from_millis(1));
            }
        }
        Ok(())
    }

    fn end_session(&mut self, end: &mut SessionEnd<'_>) {
        end.emit(self.effect("end").as_bytes());
    }

    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend((self.open.effects.len() as u64).to_le_bytes());
    }

    fn open(&mut self) -> io::Result<Index> {
        Ok(self.disk().commits.last().map_or(0, |it| it.applied))
    }

    fn newest_version(&self) -> u16 {
        2
    }

    fn version_in_force(&self) -> u16 {
        self.open.version
    }

    fn upgrade(&mut self, to: u16, _: Index) -> io::Result<()> {
        self.open.version = to;
        self.effect("upgrade");
        Ok(())
    }

    fn durable(&mut self) -> Option<&mut dyn DurableState> {
        Some(self)
    }
}

impl DurableState for Database {
    fn save_checkpoint(&mut self, checkpoint: Checkpoint) -> io::Result<Option<CheckpointFlush>> {
        self.open.checkpoint = Some(checkpoint.to_bytes());
        self.open.changes.iter_mut().for_each(Vec::clear);
        let (mut disk, this) = (self.disk(), self.clone());
        disk.commits.push(self.open.clone());
        disk.unflushed += 1;
        assert_eq!(disk.unflushed, 1, "two checkpoints overlap");
        Ok(Some(Box::new(move || {
            this.disk().unflushed -= 1;
            Ok(())
        })))
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        self.disk().unflushed = 0;
        let last = self.disk().commits.last().unwrap_or(&self.open).clone();
        self.open = last;
        self.open
            .checkpoint
            .as_deref()
            .map(Checkpoint::from_bytes)
            .transpose()
    }

    fn save_changes(&mut self, _: Index, changes: &[u8]) -> io::Result<()> {
        self.open
            .changes
            .as_mut()
            .expect("asked for")
            .push(changes.into());
        self.disk().commits.push(self.open.clone());
        Ok(())
    }

    fn load_changes(&mut self) -> io::Result<Option<Vec<Vec<u8>>>> {
        Ok(self.open.changes.clone())
    }
}

fn single(places: &Places) -> Builder {
    short_log(places.sole_initial_member()).max_replay_time(DEADLINE)
}

fn outputs(node: &Node) -> Vec<String> {
    node.until_caught_up().and_then(answer).expect("applied");
    let (mut feed, mut all) = (
        node.subscribe_at(Position::at(1)).expect("whole"),
        Vec::new(),
    );
    while let Some(batch) = feed.try_next().expect("no gap") {
        all.extend(batch.items().filter_map(|item| match item.event {
            FeedEvent::Output(output) => Some(String::from_utf8_lossy(output).into_owned()),
            _ => None,
        }));
    }
    all
}

#[test]
fn sessions_timers_outputs_and_versions_are_exact_after_a_crash_at_any_commit() {
    let (places, database) = (Places::new(), Database::with_changes());
    let start = || {
        let machine = Sessions::new(database.clone(), SessionLimits::default().with_sessions(1));
        single(&places).start(machine).expect("it starts")
    };
    let node = start();
    let open = || Session::open([node.clone()], DEADLINE).expect("opened");
    open().propose(b"a").expect("applied");
    let mut session = open(); // Evicts the first one.
    assert_eq!(session.propose(b"set").expect("applied"), b"5 set");
    let tracker = session.into_tracker();
    let (session, last) = (tracker.session(), tracker.acked_below() - 1);
    node.abort();
    let (commits, image) = (
        database.disk().commits.clone(),
        places.dir.path().join("image"),
    );
    copy_dir(&places.data_dir(0), &image);

    for kept in 0..=commits.len() {
        places.wipe(0);
        copy_dir(&image, &places.data_dir(0));
        // A power failure takes the feed records, which were not flushed.
        for file in places
            .data_dir(0)
            .join("group-0/feed")
            .read_dir()
            .expect("a folder")
        {
            std::fs::write(file.expect("a file").path(), b"").expect("emptied");
        }
        *database.disk() = Disk {
            commits: commits[..kept].into(),
            ..Disk::default()
        };
        let node = start();
        for (sequence, command, expected) in
            [(last, "set", "5 set"), (last + 1, "cancel", "6 cancelled")]
        {
            let mut request = Vec::new();
            Request::Numbered {
                session,
                sequence,
                acked_below: None,
            }
            .encode(&mut request);
            request.extend(command.bytes());
            let reply = commit(&node, &request).bytes;
            assert_eq!(
                Answer::decode(&reply),
                Answer::Applied(expected.as_bytes()),
                "{kept}"
            );
        }
        assert_eq!(
            outputs(&node),
            ["3 a", "4 end", "5 set", "6 cancel"],
            "{kept}"
        );
        assert_eq!(node.version_in_force(), 2);
        node.abort();
    }
    assert_eq!(database.disk().applied, 1, "nothing is applied again");
}

#[test]
fn a_state_that_has_lost_changes_or_its_version_does_not_start() {
    let (places, database) = (Places::new(), Database::with_changes());
    let node = single(&places).start(database.clone()).expect("it starts");
    commit(&node, b"a");
    node.abort();
    let intact = database.disk().commits.pop().expect("committed");
    let [mut gap, mut forgotten, mut earlier] = [(); 3].map(|()| intact.clone());
    earlier.changes = Some(Vec::new());
    gap.changes.as_mut().expect("saved").remove(0);
    forgotten.version = 0;
    for (stored, expected) in [
        (gap, "not after entry 0"),
        (forgotten, "has to be 2"),
        (earlier, "from before save_changes"),
    ] {
        database.disk().commits = vec![stored];
        let error = single(&places)
            .start(database.clone())
            .expect_err("refused");
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn after_a_shutdown_nothing_is_applied_again_and_the_log_is_still_compacted() {
    let (places, database) = (Places::new(), Database::default());
    for (round, threads) in (1..=9).zip(PLANS.into_iter().cycle()) {
        let builder = single(&places)
            .threads(threads)
            .snapshot_every_bytes(100_000);
        let node = builder.start(database.clone()).expect("it starts");
        (0..8).for_each(|_| _ = commit(&node, &[b' '; 8000]));
        until("the log is below its limit", || {
            let status = node.status();
            status.last - status.snapshot.index.unwrap_or(0) < 24 && status.log_bytes < 500_000
        });
        node.shutdown().expect("it ends");
        let disk = database.disk();
        assert_eq!((disk.applied, disk.unflushed), (8 * round, 0));
    }
}

#[test]
fn the_status_has_the_bytes_of_a_log_of_short_segments() {
    let places = Places::new();
    let node = single(&places)
        .start(Database::default())
        .expect("it starts");
    (0..100).for_each(|_| _ = commit(&node, &[b' '; 8000]));
    let bytes = node.status().log_bytes;
    assert!((800_000..1_000_000).contains(&bytes), "{bytes}");
}

#[test]
fn checkpoints_follow_the_time_of_a_replay_and_leave_the_log() {
    let (places, database) = (Places::new(), Database::default());
    let builder = single(&places).max_replay_time(Duration::from_micros(100));
    let node = builder.start(database.clone()).expect("it starts");
    // The commands must take nine times as long as the last checkpoint, even a delayed one.
    until("there are three checkpoints", || {
        let run = Vec::from_iter((0..200).filter_map(|_| node.propose(b"slow").ok()));
        run.into_iter().for_each(|pending| _ = answer(pending));
        database.disk().commits.len() >= 3
    });
    assert_eq!(node.status().snapshot.index, None);
    node.snapshot()
        .and_then(answer)
        .expect("they are not in its way");
}

#[test]
fn a_state_begins_to_save_changes_after_a_shutdown_unless_that_checkpoint_is_off() {
    let (places, database) = (Places::new(), Database::default());
    for (max_replay_time, checkpoints) in [(Duration::MAX, 0), (DEADLINE, 1)] {
        let builder = single(&places).max_replay_time(max_replay_time);
        let node = builder.start(database.clone()).expect("it starts");
        commit(&node, b"a");
        node.shutdown().expect("it ends");
        assert_eq!(database.disk().commits.len(), checkpoints);
    }
    database.disk().commits[0].changes = Some(Vec::new());
    for expected in [b"5 b", b"6 b"] {
        let node = single(&places).start(database.clone()).expect("it starts");
        assert_eq!(commit(&node, b"b").bytes, expected);
        node.abort();
    }
}
