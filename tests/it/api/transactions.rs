//! A database whose transactions are the batches: where they end, and when they are answered.

use std::sync::MutexGuard;

use ringraft::error::ProposeError;
use ringraft::machine::{Checkpoint, CheckpointFlush, DurableState, SessionEnd, TestLog};
use ringraft::session::{Request, SessionLimits, Sessions};
use ringraft::sim::{Cluster, File};

use super::*;

#[derive(Default)]
struct Disk {
    rows: u64,
    /// The last entry of each transaction.
    commits: Vec<Index>,
    checkpoints: u32,
    applying: Duration,
    committing: Duration,
}

/// Counts rows. The command `rollback` undoes its transaction, and `dangling` fails its commit. The
/// end of a session adds a row.
#[derive(Clone, Default)]
struct Database {
    uncommitted: u64,
    is_dangling: bool,
    /// Each command gets a transaction of its own.
    isolates: bool,
    settings: Vec<Vec<u8>>,
    command_time: Duration,
    commit_time: Duration,
    /// Commits pass only while this gate is open.
    gate: Journal,
    disk: Arc<Mutex<Disk>>,
}

impl Database {
    fn isolating() -> Self {
        Self {
            isolates: true,
            ..Self::default()
        }
    }

    fn disk(&self) -> MutexGuard<'_, Disk> {
        self.disk.lock().expect("no panic")
    }
}

impl StateMachine for Database {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        let begin = Instant::now();
        if self.isolates && self.uncommitted > 0 {
            batch.end_here();
        }
        while let Some((entry, reply)) = batch.next() {
            std::thread::sleep(self.command_time);
            reply.extend_from_slice(entry.command);
            match entry.command {
                b"rollback" => self.uncommitted = 0,
                b"dangling" => self.is_dangling = true,
                _ => self.uncommitted += 1,
            }
            if self.isolates {
                batch.end_here();
            }
        }
        self.disk().applying += begin.elapsed();
        Ok(())
    }

    fn end_session(&mut self, _: &mut SessionEnd<'_>) {
        self.uncommitted += 1;
    }

    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend(self.disk().rows.to_le_bytes());
    }

    fn settings(&self) -> Vec<Vec<u8>> {
        self.settings.clone()
    }

    fn durable(&mut self) -> Option<&mut dyn DurableState> {
        Some(self)
    }
}

impl DurableState for Database {
    fn save_changes(&mut self, index: Index, _: &[u8]) -> io::Result<()> {
        let (begin, gate) = (Instant::now(), &self.gate.0);
        let shut = gate.shut.lock().expect("no panic");
        gate.is_blocked.store(*shut, Ordering::Relaxed);
        drop(gate.opened.wait_while(shut, |shut| *shut));
        if self.is_dangling {
            return Err(io::Error::other("a deferred constraint has failed"));
        }
        std::thread::sleep(self.commit_time);
        let rows = std::mem::take(&mut self.uncommitted);
        let mut disk = self.disk();
        disk.rows += rows;
        disk.commits.push(index);
        disk.committing += begin.elapsed();
        Ok(())
    }

    fn load_changes(&mut self) -> io::Result<Option<Vec<Vec<u8>>>> {
        Ok(Some(Vec::new()))
    }

    fn save_checkpoint(&mut self, _: Checkpoint) -> io::Result<Option<CheckpointFlush>> {
        self.disk().checkpoints += 1;
        Ok(None)
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        Ok(None)
    }
}

fn start(places: &Places, machine: impl StateMachine) -> Node {
    let builder = places.sole_initial_member().max_replay_time(Duration::MAX);
    let node = builder.start(machine).expect("it starts");
    until("it leads", || node.leader_term().is_some());
    node
}

#[test]
fn a_batch_and_its_transaction_end_where_the_state_machine_says() {
    let (places, mut database) = (Places::new(), Database::isolating());
    database.settings = vec![b"one".into(), b"another".into()];
    let node = start(&places, database.clone());
    let mut queue = node.completion_queue(|| ()).expect("the first");
    let texts = [&b"insert"[..], b"rollback"].into_iter().cycle();
    let commands = Vec::from_iter((0..20).zip(texts));
    assert_eq!(node.propose_many_to(queue.id(), &commands), Ok(20));
    let (mut replies, mut indexes) = (Vec::new(), Vec::new());
    until("all are answered", || {
        queue.drain(usize::MAX, |it| {
            indexes.push(it.result.expect("applied"));
            replies.push((it.tag, it.reply.to_vec()));
        });
        replies.len() == 20
    });
    assert!(replies.iter().map(|it| (it.0, &it.1[..])).eq(commands));
    let disk = database.disk();
    assert!(disk.commits.ends_with(&indexes), "{:?}", disk.commits);
    assert_eq!((disk.rows, disk.checkpoints), (2 + 10, 0));
}

#[test]
fn the_check_of_batches_finds_a_rollback_and_a_deferred_constraint() {
    let commands = ["insert", "insert", "insert", "rollback"];
    let error = TestLog::check_batches(Database::default, &commands, &["rows"]);
    let error = error.expect_err("a row is lost").to_string();
    let expected = r#"in batches of 2, the answer to query 1 is "\x02"#;
    assert!(error.starts_with(expected), "{error}");
    TestLog::check_batches(Database::isolating, &commands, &["rows"]).expect("no row is lost");

    let error = TestLog::check_batches(Database::isolating, &["dangling"], &[]);
    let error = error.expect_err("a node would stop").to_string();
    assert!(error.ends_with("constraint has failed"), "{error}");
}

#[test]
fn the_end_of_a_session_can_be_committed_before_the_next_command() {
    let encoded = |request: Request, command: &str| {
        let mut bytes = Vec::new();
        request.encode(&mut bytes);
        [&bytes, command.as_bytes()].concat()
    };
    let commands = [
        encoded(Request::Open, ""),
        encoded(Request::Close { session: 1 }, ""),
        encoded(Request::Plain, "rollback"),
    ];
    let check = |new: fn() -> Database| {
        let wrapped = || Sessions::new(new(), SessionLimits::default());
        TestLog::check_batches(wrapped, &commands, &[encoded(Request::Plain, "")])
    };
    check(Database::default).expect_err("the row of the session is lost");
    check(Database::isolating).expect("it is kept");
}

#[test]
fn the_check_of_batches_does_not_pass_by_doing_nothing() {
    struct Silent;
    impl StateMachine for Silent {
        fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
            while batch.next().is_some() {}
            Ok(())
        }
        fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
    }

    let wrapped = || Sessions::new(Database::isolating(), SessionLimits::default());
    let (mut plain, mut unopened) = (Vec::new(), Vec::new());
    Request::Plain.encode(&mut plain);
    let numbered = Request::Numbered {
        session: 7,
        sequence: 0,
        acked_below: None,
    };
    numbered.encode(&mut unopened);
    let check = |commands: &[&[u8]], queries: &[&[u8]]| {
        let [commands, queries] =
            [commands, queries].map(|all| Vec::from_iter(all.iter().map(|it| it.to_vec())));
        TestLog::check_batches(wrapped, &commands, &queries)
    };
    check(&[&plain, b"insert", &plain], &[&plain, b"rows"]).expect("enough have the header");
    for (result, says) in [
        (
            check(&[b"insert", b"insert"], &[]),
            "command 1 lacks the header",
        ),
        (
            check(&[&plain, b"insert"], &[]),
            "command 2 lacks the header",
        ),
        (
            check(&[&plain, &plain], &[b"rows"]),
            "query 1 lacks the header",
        ),
        (check(&[&unopened, &unopened], &[]), "no command"),
        (check(&[&plain], &[]), "two commands"),
        (check(&[], &[]), "two commands"),
        (
            TestLog::check_batches(|| Silent, &["a", "b"], &[]),
            "no reply",
        ),
    ] {
        let error = result.expect_err(says);
        assert_eq!(error.kind(), io::ErrorKind::InvalidInput, "{error}");
        assert!(error.to_string().contains(says), "{error}");
    }
}

#[test]
#[should_panic(expected = "no command has the header of Sessions")]
fn the_simulator_does_not_pass_commands_that_sessions_refuses() {
    let wrapped = || Sessions::new(Database::default(), SessionLimits::default());
    Cluster::new(wrapped, |_| b"insert".to_vec()).check(0..1);
}

#[test]
#[should_panic(expected = "no seed")]
fn the_simulator_does_not_pass_without_a_seed() {
    Cluster::new(Database::default, |_| b"insert".to_vec()).check([]);
}

#[test]
fn a_started_log_commits_each_batch_that_the_state_machine_ends() {
    let mut database = Database::isolating();
    let mut log = TestLog::start(&mut database).expect("it is empty");
    let replies = log.apply(&mut database, ["insert", "rollback", "insert"]);
    assert_eq!(replies.expect("applied").len(), 3);
    let disk = database.disk();
    assert_eq!((disk.rows, &disk.commits[..]), (2, &[1, 2, 3][..]));
}

/// A [`Database`] whose commits are in a simulated file: the rows, and the last checkpoint and the
/// changes after it.
struct Simulated {
    database: Database,
    file: File,
    saved: (Option<Vec<u8>>, Vec<Vec<u8>>),
}

impl Simulated {
    fn commit(&mut self) -> io::Result<()> {
        self.database.save_changes(0, &[])?;
        let bytes = serde_json::to_vec(&(self.database.disk().rows, &self.saved))?;
        self.file.set_len(0);
        self.file.write_at(0, &bytes);
        self.file.sync();
        Ok(())
    }
}

impl StateMachine for Simulated {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        self.database.apply(batch)
    }

    fn query(&self, query: &[u8], reply: &mut Vec<u8>) {
        self.database.query(query, reply);
    }

    fn durable(&mut self) -> Option<&mut dyn DurableState> {
        Some(self)
    }
}

impl DurableState for Simulated {
    fn save_changes(&mut self, _: Index, changes: &[u8]) -> io::Result<()> {
        self.saved.1.push(changes.into());
        self.commit()
    }

    fn load_changes(&mut self) -> io::Result<Option<Vec<Vec<u8>>>> {
        Ok(Some(self.saved.1.clone()))
    }

    fn save_checkpoint(&mut self, checkpoint: Checkpoint) -> io::Result<Option<CheckpointFlush>> {
        self.saved = (Some(checkpoint.to_bytes()), Vec::new());
        self.commit().map(|()| None)
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        let mut bytes = vec![0; self.file.len() as usize];
        self.file.read_at(0, &mut bytes)?;
        if !bytes.is_empty() {
            (self.database.disk().rows, self.saved) = serde_json::from_slice(&bytes)?;
        }
        self.saved
            .0
            .as_deref()
            .map(Checkpoint::from_bytes)
            .transpose()
    }
}

#[test]
fn the_simulator_finds_a_rollback_and_passes_a_database_that_contains_it() {
    let cluster = |new: fn() -> Database| {
        let machine = move |file| Simulated {
            database: new(),
            file,
            saved: Default::default(),
        };
        let command = |random: &mut ringraft::sim::Rng| {
            ["insert", "rollback"][random.below(2) as usize].into()
        };
        Cluster::on_disk(machine, command).queries(|_| Vec::new())
    };
    let failure = (0..20).find_map(|seed| {
        cluster(Database::default)
            .run(seed)
            .failure
            .map(|it| (seed, it))
    });
    let (seed, failure) = failure.expect("rows are lost");
    assert_eq!(failure.check, "queries see the state of their index");
    cluster(Database::isolating).check([seed]);
}

#[test]
fn a_command_is_answered_after_its_commit() {
    let (places, database) = (Places::new(), Database::default());
    let node = start(&places, database.clone());
    commit(&node, b"first");
    let gate = database.gate.shut();
    let pending = node.propose(b"second").expect("taken");
    gate.until_apply_blocks();
    let pending = pending.wait_timeout(Duration::ZERO);
    let pending = pending.expect_err("it is not committed yet");
    gate.open();
    let reply = answer(pending).expect("applied");
    assert_eq!(reply.bytes, b"second");
    assert_eq!((database.disk().rows, node.applied()), (2, reply.index));

    let failed = node.propose(b"dangling").and_then(answer);
    assert_eq!(failed, Err(ProposeError::Unknown));
}

#[test]
fn a_backlog_does_not_spend_its_time_on_commits() {
    let database = Database {
        command_time: Duration::from_micros(500),
        commit_time: Duration::from_millis(20),
        ..Database::default()
    };
    let places = Places::new();
    let node = start(&places, database.clone());
    let gate = database.gate.shut();
    let backlog = Vec::from_iter((0..600).map(|_| node.propose(b"x").expect("taken")));
    gate.open();
    backlog
        .into_iter()
        .for_each(|it| _ = answer(it).expect("applied"));
    // Batches of 2 ms would make it ten times as much.
    let Disk {
        applying,
        committing,
        ..
    } = *database.disk();
    assert!(committing < 4 * applying, "{committing:?}, {applying:?}");
}
