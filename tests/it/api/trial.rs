//! The trial, by which a node finds out whether a state on disk has snapshots.

use std::fs;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use ringraft::CapturedState;
use ringraft::machine::{Checkpoint, CheckpointFlush, DurableState};

use super::hosts::group_on;
use super::on_disk::{Tally, fill_and_snapshot, short_log, single_host};
use super::*;

/// The part of a [`Database`] that outlasts its processes.
#[derive(Default)]
struct Files {
    saved: Mutex<Option<(u64, Checkpoint)>>,
    /// A capture makes a folder of hard links, which must not exist yet, and removes it at its end.
    has_links: AtomicBool,
    captures: AtomicU64,
    pages_read: AtomicU64,
}

/// A count of commands on disk.
#[derive(Clone, Default)]
struct Database {
    files: Arc<Files>,
    count: u64,
    /// The pages of a snapshot, each of which takes 10 ms to read; 0: there are no snapshots.
    pages: u64,
}

impl Database {
    fn three(pages: u64) -> [Self; 3] {
        [(); 3].map(|()| Self {
            pages,
            ..Self::default()
        })
    }
}

impl StateMachine for Database {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while batch.next().is_some() {
            self.count += 1;
        }
        Ok(())
    }

    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend(self.count.to_le_bytes());
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let (files, count, pages) = (self.files.clone(), self.count, self.pages);
        if pages == 0 {
            return Err(io::ErrorKind::Unsupported.into());
        }
        files.captures.fetch_add(1, SeqCst);
        if files.has_links.swap(true, SeqCst) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        Ok(Box::new(move |to| {
            let written = (0..pages).try_for_each(|_| {
                std::thread::sleep(Duration::from_millis(10));
                files.pages_read.fetch_add(1, SeqCst);
                to.write_all(&count.to_le_bytes())
            });
            files.has_links.store(false, SeqCst);
            written
        }))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        let mut page = [0; 8];
        from.read_exact(&mut page)?;
        self.count = u64::from_le_bytes(page);
        Ok(())
    }

    fn durable(&mut self) -> Option<&mut dyn DurableState> {
        Some(self)
    }
}

impl DurableState for Database {
    fn save_checkpoint(&mut self, checkpoint: Checkpoint) -> io::Result<Option<CheckpointFlush>> {
        *self.files.saved.lock().expect("no panic") = Some((self.count, checkpoint));
        Ok(None)
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        let saved = self.files.saved.lock().expect("no panic").clone();
        self.count = saved.as_ref().map_or(0, |saved| saved.0);
        Ok(saved.map(|saved| saved.1))
    }
}

fn start(places: &Places, at: usize, database: &Database) -> Node {
    let builder = short_log(places.initial_member(at));
    builder.start(database.clone()).expect("it starts")
}

#[test]
fn the_trial_reads_no_state_and_the_log_stays_within_its_bound() {
    const EVERY_BYTES: u64 = 256 << 10;
    let (places, databases) = (Places::new(), Database::three(2000));
    let nodes = [0, 1, 2].map(|at| {
        let builder = short_log(places.initial_member(at)).snapshot_every_bytes(Some(EVERY_BYTES));
        builder.start(databases[at].clone()).expect("it starts")
    });
    lead(&nodes, 1);
    for _ in 0..40 {
        (0..8).for_each(|_| _ = commit(&nodes[0], &[0; 8000]));
        for (node, Database { files, .. }) in nodes.iter().zip(&databases) {
            until("the log is within its bound", || {
                assert!(files.pages_read.load(SeqCst) <= 1, "the state is read");
                let status = node.status();
                status.applied >= nodes[0].applied()
                    && status.log_bytes <= 3 * EVERY_BYTES + 7 * (64 << 10)
            });
        }
    }
    for (node, database) in nodes.iter().zip(&databases) {
        assert_eq!(database.files.captures.load(SeqCst), 1);
        assert_eq!(node.status().snapshot.error, None);
    }
}

#[test]
fn each_process_makes_one_trial_whose_capture_cleans_up() {
    let (places, databases) = (Places::new(), Database::three(1));
    let mut nodes = [0, 1, 2].map(|at| start(&places, at, &databases[at]));
    commit(&nodes[2], b"x");
    nodes[2].shutdown().expect("it ends");
    let files = &databases[0].files;
    for process in 1..=2 {
        nodes[0].shutdown().expect("it ends");
        nodes[0] = start(&places, 0, &databases[0]);
        lead(&nodes[..2], 1);
        fill_and_snapshot(&nodes[0]);
        assert_eq!(files.captures.load(SeqCst), process);
        assert!(!files.has_links.load(SeqCst), "the capture was not called");
    }
    let follower = start(&places, 2, &databases[2]);
    let count = read(&nodes[0], Consistency::Linearizable);
    assert_eq!(read(&follower, Consistency::Linearizable), count);
    until("a snapshot is restored", || {
        follower.status().snapshot.restored > 0
    });
}

#[test]
fn a_rollback_to_a_program_without_snapshots_keeps_the_log() {
    let (places, mut databases) = (Places::new(), Database::three(1));
    let mut nodes = [0, 1, 2].map(|at| start(&places, at, &databases[at]));
    nodes.iter().for_each(fill_and_snapshot);
    for at in 0..3 {
        nodes[at].shutdown().expect("it ends");
        // Release 0.1.4 leaves this file after a trial.
        fs::write(places.data_dir(at).join("group-0/snapshots"), "").expect("written");
        databases[at].pages = 0;
        nodes[at] = start(&places, at, &databases[at]);
    }
    lead(&nodes, 1);
    commit(&nodes[2], b"x");
    nodes[2].shutdown().expect("it ends");
    (0..2).for_each(|_| fill_and_snapshot(&nodes[0]));
    let alarm = nodes[0].status().snapshot.error.expect("it says so");
    assert!(alarm.contains("takes no snapshots"), "{alarm}");
    let follower = start(&places, 2, &databases[2]);
    let count = read(&nodes[0], Consistency::Linearizable);
    assert_eq!(read(&follower, Consistency::Linearizable), count);
}

#[test]
fn the_marker_of_an_earlier_release_disturbs_no_inspection_backup_or_deletion() {
    let places = Places::new();
    let host = single_host(&places, None);
    let open = || group_on(&host, 1, &places.members[..1]).start(Tally::default());
    let node = open().expect("it opens");
    commit(&node, b"x");
    node.shutdown().expect("it ends");
    let path = places.dir.path().join("group-1");
    let backup = || {
        let mut bytes = Vec::new();
        storage::back_up(&path, None, &mut bytes).expect("written");
        bytes
    };
    let without_marker = backup();
    fs::write(path.join("snapshots"), "").expect("written");
    let inspection = storage::inspect::inspect(&path).expect("inspected");
    assert!(inspection.damage().is_empty(), "{inspection:?}");
    assert_eq!(backup(), without_marker);
    let node = open().expect("it opens");
    assert_eq!(read(&node, Consistency::Linearizable), 1);
    node.shutdown().expect("it ends");
    host.delete_group(1).expect("deleted");
    assert!(!path.exists());
}
