//! The steps of the journal that flush the files of many logs.

use std::path::Path;

use ringraft::NodeId;
use storage::journal::{JournalOptions, replay};
use storage::record::{Header, encode_into};
use storage::{Disk, Env, FlushBackend, Log, Options, Proposer, SharedDisk};
use test_support::wait::until;

use crate::disk::{GROUPS, all_use_the_journal, exclusive, overlapping};

struct Logs {
    logs: Vec<Log<SharedDisk>>,
    env: Env,
}

impl Logs {
    /// Logs whose next flushes go to the journal.
    fn open(dir: &Path) -> Self {
        let journal = JournalOptions {
            file_bytes: 1 << 20,
            from_logs: 1,
        };
        let env = Env::start_with(dir, FlushBackend::Thread, journal).expect("it starts");
        let open = |id| {
            let disk = env.disk(dir.join(format!("group-{id}")));
            Log::open(disk, Options::default(), 1, id, NodeId(1))
                .expect("it opens")
                .0
        };
        let logs = (0..GROUPS).map(open).collect();
        let mut logs = Self { logs, env };
        until("all logs use the journal", || {
            logs.commit(1);
            all_use_the_journal(dir)
        });
        logs
    }

    /// Appends a record to each log, and flushes them in one batch.
    fn commit(&mut self, bytes: usize) {
        for log in &mut self.logs {
            let (index, mut record) = (log.last() + 1, Vec::new());
            let header = Header {
                index,
                term: 1,
                time_us: 0,
                proposer: Proposer(1),
                token: 1,
                kind: 1,
            };
            encode_into(&mut record, &header, &vec![1; bytes]);
            log.append(&record, index, index).expect("there is room");
            log.start_flush().expect("the disk works");
        }
        for log in &mut self.logs {
            log.wait_flush().expect("the disk works");
        }
    }
}

#[test]
fn write_back_and_close_overlap() {
    let (_turn, dir) = (exclusive(), tempfile::tempdir().expect("a directory"));
    let (dir, mut logs) = (dir.path(), Logs::open(dir.path()));
    overlapping(dir, |file, _| file.ends_with(".seg"), || logs.commit(1));
    logs.logs.clear();
    overlapping(dir, |file, _| file.ends_with("meta"), || logs.env.close()).expect("it closes");
}

#[test]
fn flushes_beside_a_batch_overlap() {
    let (_turn, dir) = (exclusive(), tempfile::tempdir().expect("a directory"));
    let (dir, mut logs) = (dir.path(), Logs::open(dir.path()));
    overlapping(
        dir,
        |file, _| file.ends_with(".seg"),
        || {
            logs.commit(1);
            logs.commit(20_000);
        },
    );
}

#[test]
fn a_replay_overlaps() {
    let (_turn, dir) = (exclusive(), tempfile::tempdir().expect("a directory"));
    let dir = dir.path();
    Logs::open(dir).commit(1);
    overlapping(
        dir,
        |file, _| file.ends_with("meta"),
        || replay(&Disk::new(dir)),
    )
    .expect("it is intact");
}

#[test]
fn a_replay_does_not_lock_itself_out_of_a_linked_log() {
    let (_turn, dir) = (exclusive(), tempfile::tempdir().expect("a directory"));
    let dir = dir.path();
    drop(Logs::open(dir));
    // Only a log without entries in the journal is searched for.
    drop(
        Log::open(
            Disk::new(dir.join("idle")),
            Options::default(),
            1,
            GROUPS,
            NodeId(1),
        )
        .expect("it opens"),
    );
    for link in 0..64 {
        std::os::unix::fs::symlink("idle", dir.join(format!("link-{link}"))).expect("linked");
    }
    replay(&Disk::new(dir)).expect("it is intact");
}
