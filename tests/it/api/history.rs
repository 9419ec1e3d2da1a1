//! A state on a disk of its own has to come from the node's log.

use std::fs::File;

use ringraft::{CapturedState, EntryStamp, Fault};

use super::*;

#[derive(Clone, Copy, Debug, Default)]
struct Saved {
    index: Index,
    stamp: EntryStamp,
    count: u64,
}

/// Counts commands. Clones have the same disk.
#[derive(Clone, Debug, Default)]
struct OnDisk {
    disk: Arc<Mutex<Saved>>,
    tells_stamp: bool,
}

impl OnDisk {
    fn saved(&self) -> std::sync::MutexGuard<'_, Saved> {
        self.disk.lock().expect("no panic with the lock")
    }
}

impl StateMachine for OnDisk {
    fn open(&mut self) -> io::Result<Index> {
        Ok(self.saved().index)
    }

    fn opened_entry(&self) -> Option<EntryStamp> {
        self.tells_stamp.then(|| self.saved().stamp)
    }

    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, _)) = batch.next() {
            let mut saved = self.saved();
            (saved.index, saved.stamp) = (entry.index, entry.stamp());
            saved.count += 1;
        }
        Ok(())
    }

    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend_from_slice(&self.saved().count.to_le_bytes());
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let count = self.saved().count;
        Ok(Box::new(move |to| to.write_all(&count.to_le_bytes())))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        let mut count = [0; 8];
        from.read_exact(&mut count)?;
        *self.saved() = Saved {
            count: u64::from_le_bytes(count),
            ..Saved::default()
        };
        Ok(())
    }
}

/// Three nodes that have applied two commands.
fn running(places: &Places, tells_stamp: bool) -> ([OnDisk; 3], [Node; 3]) {
    let machines = [(); 3].map(|()| OnDisk {
        tells_stamp,
        ..OnDisk::default()
    });
    let nodes = [0, 1, 2].map(|at| places.start(at, machines[at].clone()));
    for _ in 0..2 {
        commit(&nodes[0], b"+");
    }
    for node in &nodes {
        assert_eq!(read(node, Consistency::Linearizable), 2);
    }
    (machines, nodes)
}

/// The start is refused, and so is the next one.
fn assert_refused(config: &Config, machine: &OnDisk, says: &str) {
    for _ in 0..2 {
        let error = Node::start(config.clone(), machine.clone()).expect_err("another history");
        assert!(matches!(error, StartError::ForeignState { .. }), "{error}");
        assert!(error.to_string().contains(says), "{error}");
    }
}

#[test]
fn a_directory_that_has_not_run_refuses_an_old_state() {
    let places = Places::new();
    let (machines, nodes) = running(&places, false);
    let backup = places.dir.path().join("backup");
    let mut file = File::create(&backup).expect("a new file");
    nodes[0].export_snapshot(&mut file).expect("a backup");
    commit(&nodes[0], b"+");
    for (at, node) in nodes.iter().enumerate() {
        assert_eq!(read(node, Consistency::Linearizable), 3, "node {at}");
    }
    for (at, node) in nodes.iter().enumerate() {
        node.shutdown().expect("an orderly end");
        places.wipe(at);
    }

    let says = "nothing has been applied from it";
    assert_refused(&places.config(0), &machines[0], says);
    places.wipe(0);
    let mut joiner = places.config(0);
    joiner.group.members.clear();
    assert_refused(&joiner, &machines[0], says);
    places.wipe(0);
    for (at, machine) in machines.iter().enumerate() {
        ringraft::restore(&backup, &places.config(at)).expect("it is restored");
        assert_refused(&places.config(at), machine, says);
    }

    let nodes = [0, 1, 2].map(|at| places.start(at, OnDisk::default()));
    for node in &nodes {
        assert_eq!(read(node, Consistency::Linearizable), 2);
    }

    // The operator vouches for a state from before the restore.
    lead(&nodes, 1);
    nodes[2].shutdown().expect("an orderly end");
    places.wipe(2);
    let mut config = places.config(2);
    config.group.rejoin_with_empty_dir = true;
    for _ in 0..2 {
        let node = Node::start(config.clone(), machines[2].clone()).expect("it cannot know yet");
        let fault = until_some("it stops", || node.status().error);
        assert!(matches!(fault, Fault::ForeignState { .. }), "{fault}");
        assert!(node.shutdown().is_err());
    }
}

#[test]
fn a_state_whose_last_entry_is_not_that_of_the_log_is_refused() {
    let places = Places::new();
    let (machines, nodes) = running(&places, true);
    nodes[2].shutdown().expect("an orderly end");
    machines[2].saved().stamp.time_us += 1;
    assert_refused(&places.config(2), &machines[2], "the log has another entry");
    machines[2].saved().stamp.time_us -= 1;
    let node = places.start(2, machines[2].clone());
    assert_eq!(read(&node, Consistency::Linearizable), 2);
}

#[test]
fn a_state_that_is_ahead_of_the_whole_group_stops_its_node() {
    let places = Places::new();
    let (machines, nodes) = running(&places, false);
    lead(&nodes, 1);
    nodes[2].shutdown().expect("an orderly end");
    machines[2].saved().index = 1000;
    let node = places.start(2, machines[2].clone());
    let fault = until_some("it stops, although nobody reads", || node.status().error);
    assert!(
        matches!(fault, Fault::ForeignState { applied: 1000 }),
        "{fault}"
    );
    assert_eq!(read(&nodes[0], Consistency::Linearizable), 2);
}

#[test]
fn a_state_ahead_of_the_log_answers_only_after_its_last_entry_was_compared() {
    let places = Places::new();
    let (machines, nodes) = running(&places, true);
    lead(&nodes, 1);
    let rejoin = || {
        places.wipe(2);
        let mut config = places.config(2);
        config.group.rejoin_with_empty_dir = true;
        Node::start(config, machines[2].clone()).expect("the operator vouches for it")
    };
    nodes[2].shutdown().expect("an orderly end");
    let node = rejoin();
    assert_eq!(read(&node, Consistency::Linearizable), 2);
    until("it has healed", || !node.status().healing);
    node.shutdown().expect("an orderly end");

    machines[2].saved().stamp.time_us += 1;
    let node = rejoin();
    let fault = until_some("it stops", || {
        let hasty = node.with_timeout(Duration::from_millis(100));
        let read = hasty.read(b"", Consistency::Stale).and_then(answer);
        assert!(read.is_err(), "{read:?}");
        node.status().error
    });
    assert!(matches!(fault, Fault::ForeignState { .. }), "{fault}");
}

#[test]
fn a_reset_of_the_members_refuses_a_state_with_an_entry_that_the_log_had_lost() {
    let places = Places::new();
    let (machines, nodes) = running(&places, false);
    for node in &nodes {
        node.shutdown().expect("an orderly end");
    }
    let (config, cluster) = (places.config(0), nodes[0].status().cluster);
    let disk = storage::Disk::new(config.host.data_dir.join("group-0"));
    let opened = storage::Log::open(disk, storage::Options::default(), cluster, 0, 1);
    let (mut log, recovered) = opened.expect("an intact log");
    log.reset_members(&recovered).expect("it is a member");
    log.close().expect("it is closed");
    machines[0].saved().index = recovered.last_index + 1;
    assert_refused(&config, &machines[0], "the members were reset");
}
