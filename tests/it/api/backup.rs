//! Backups of running nodes, and new clusters that begin with them.

use std::assert_matches;
use std::io::{self, Read, Write};
use std::path::PathBuf;

use ringraft::admin::{AdminError, Hosts};
use ringraft::error::SnapshotError;
use ringraft::machine::SessionEnd;
use ringraft::options::Guard;
use ringraft::session::{Session, SessionError, SessionLimits, Sessions};
use ringraft::{CapturedState, Host};

use super::*;

/// Keeps every command, and replies with the first of them.
#[derive(Default)]
pub(super) struct Memos(pub(super) Vec<u8>);

impl StateMachine for Memos {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, reply)) = batch.next() {
            self.0.extend_from_slice(entry.command);
            reply.extend_from_slice(&self.0[..self.0.len().min(MAX_ENTRY)]);
        }
        Ok(())
    }

    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend_from_slice(&self.0);
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let memos = self.0.clone();
        Ok(Box::new(move |out: &mut dyn Write| out.write_all(&memos)))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.0.clear();
        from.read_to_end(&mut self.0).map(drop)
    }
}

fn start(planned: Builder) -> Node {
    planned.start(Memos::default()).expect("the node starts")
}

/// Nodes with these ids that bootstrap a cluster.
fn plan(dir: &TempDir, cluster: &str, ids: &[u32]) -> Vec<Builder> {
    let (listeners, addrs): (Vec<_>, Vec<_>) = ids.iter().map(|_| listen()).unzip();
    let members = ids.iter().zip(addrs);
    let members = members.map(|(id, addr)| Member::voter(NodeId(*id), addr));
    let members: Vec<Member> = members.collect();
    let planned = ids.iter().zip(listeners).map(|(id, listener)| {
        let path = dir.path().join(format!("{cluster}-{id}"));
        small(Node::builder(NodeId(*id), path, members.clone()))
            .cluster(cluster)
            .election_timeout(Duration::from_secs(1))
            .listener(listener)
    });
    planned.collect()
}

fn start_all(planned: Vec<Builder>) -> Vec<Node> {
    planned.into_iter().map(start).collect()
}

pub(super) fn memos(node: &Node) -> String {
    let read = until_some("a read is answered", || {
        node.read(b"", Consistency::Linearizable).ok()?.wait().ok()
    });
    String::from_utf8(read.bytes).expect("text")
}

/// A backup of everything that was acknowledged.
fn back_up(node: &Node, file: &Path) -> Index {
    until("the node has caught up", || {
        let caught_up = node.until_caught_up().and_then(Pending::wait);
        caught_up.is_ok()
    });
    let mut out = Vec::new();
    let index = node.export_snapshot(&mut out).expect("exported");
    std::fs::write(file, out).expect("written");
    index
}

fn refused(backup: &Path, builder: &Builder) -> String {
    builder.restore(backup).expect_err("refused").to_string()
}

#[test]
fn a_cluster_with_other_members_begins_with_a_backup_of_a_running_one() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let old = start_all(plan(&dir, "old", &[1, 2, 3]));
    for command in [b"a", b"b", b"c"] {
        commit(&old[0], command);
    }
    let file = dir.path().join("backup");
    let index = back_up(&old[2], &file);
    commit(&old[0], b"d");

    let planned = plan(&dir, "new", &[2, 5, 6]);
    for node in &planned {
        assert_eq!(node.restore(&file).expect("restored"), index);
    }
    let new = start_all(planned);
    let last = commit(&new[0], b"e");
    assert_eq!(last.bytes, b"abce");
    assert!(last.index > index, "the log goes on");
    for node in &new {
        assert_eq!(memos(node), "abce");
        assert_eq!(node.members().list.len(), 3);
        assert_eq!(node.status().refusals, []);
    }
    assert_eq!(memos(&old[1]), "abcd", "the old cluster goes on");
}

/// The log goes on from the backup, so it has the indexes of the lost sessions once more.
#[test]
fn a_session_that_is_not_in_the_backup_is_not_that_of_another_client() {
    let start = |planned: Builder| {
        let machine = Sessions::new(Memos::default(), SessionLimits::default());
        planned.start(machine).expect("the node starts")
    };
    let open = |node: &Node| Session::open([node.clone()], DEADLINE).expect("it is opened");
    let dir = tempfile::tempdir().expect("a temporary directory");
    let old = start(plan(&dir, "old", &[1]).remove(0));
    let mut kept = open(&old);
    kept.propose(b"a").expect("applied");
    let file = dir.path().join("backup");
    back_up(&old, &file);
    let mut lost: Vec<Session> = (0..8).map(|_| open(&old)).collect();

    let planned = plan(&dir, "new", &[2]).remove(0);
    planned.restore(&file).expect("restored");
    let new = start(planned);
    let mut others: Vec<Session> = (0..8).map(|_| open(&new)).collect();
    for session in lost.iter_mut().chain([&mut kept]) {
        *session.nodes() = vec![new.clone()];
        let refused = session.propose(b"x");
        let expired = Err(SessionError::Expired { in_doubt: false });
        assert_eq!(refused, expired);
    }
    assert_eq!(others[3].propose(b"c").expect("applied"), b"ac");
}

#[test]
fn a_member_that_begins_with_something_else_is_refused() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let old = start_all(plan(&dir, "old", &[1]));
    let [first, second] = ["first", "second"].map(|name| dir.path().join(name));
    commit(&old[0], b"a");
    back_up(&old[0], &first);
    commit(&old[0], b"b");
    back_up(&old[0], &second);

    let mut planned = plan(&dir, "new", &[1, 2, 3, 4]);
    planned.pop();
    planned[0].restore(&second).expect("restored");
    planned[1].restore(&second).expect("restored");
    planned[2].restore(&first).expect("restored");
    let new = start_all(planned);
    for (at, others) in [(0, 1), (1, 1), (2, 2)] {
        until("the others are refused", || {
            let refusals = new[at].status().refusals;
            let says = "founded twice, restored";
            refusals.len() == others && refusals.iter().all(|one| one.reason.contains(says))
        });
        assert_eq!(new[at].leader(), None, "two of four are no majority");
    }
}

#[test]
fn a_restore_on_some_members_gives_all_the_state_of_the_backup() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let old = start_all(plan(&dir, "old", &[1])).remove(0);
    commit(&old, b"a");
    let file = dir.path().join("backup");
    back_up(&old, &file);

    for count in [1, 2] {
        let planned = plan(&dir, &format!("with-{count}"), &[1, 2, 3]);
        for node in &planned[..count] {
            node.restore(&file).expect("restored");
        }
        let new = start_all(planned);
        assert_eq!(commit(&new[0], b"b").bytes, b"ab");
        for node in &new {
            assert_eq!(memos(node), "ab");
        }
    }
}

#[test]
fn a_bad_backup_or_directory_is_refused_and_nothing_is_changed() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let node = start_all(plan(&dir, "old", &[1])).remove(0);
    commit(&node, &[b'x'; 1000]);
    let file = dir.path().join("backup");
    back_up(&node, &file);
    let planned = plan(&dir, "new", &[1]).remove(0);
    let data = dir.path().join("new-1");

    let bytes = std::fs::read(&file).expect("written");
    let bad = dir.path().join("bad");
    for (content, says) in [
        (&b""[..], "no backup"),
        (b"something else", "no backup"),
        (&bytes[..100], "truncated"),
        (&bytes[..600], "truncated"),
        (&bytes[..bytes.len() - 1], "truncated"),
        (&[&bytes[..], b"x"].concat(), "something else follows"),
    ] {
        std::fs::write(&bad, content).expect("written");
        let error = refused(&bad, &planned);
        assert!(error.contains(says) && error.contains("bad: "), "{error}");
    }
    for at in (0..bytes.len()).step_by(37) {
        let mut damaged = bytes.clone();
        damaged[at] ^= 4;
        std::fs::write(&bad, damaged).expect("written");
        refused(&bad, &planned);
    }
    let missing = refused(&dir.path().join("nowhere"), &planned);
    assert!(missing.contains("cannot open"), "{missing}");
    assert!(!data.exists(), "nothing was created");

    std::fs::create_dir(&data).expect("created");
    std::fs::write(data.join("thesis"), "dear to someone").expect("written");
    assert!(refused(&file, &planned).contains("is not empty"));
    std::fs::remove_file(data.join("thesis")).expect("removed");
    planned.restore(&file).expect("restored");
    assert!(refused(&file, &planned).contains("has a directory already"));
    let members = node.members().list;
    let other = Node::builder(NodeId(1), &data, members.clone()).cluster("another");
    assert!(refused(&file, &other).contains("belongs to cluster"));
    assert_eq!(memos(&start(planned)).len(), 1000);

    let running = Node::builder(NodeId(1), dir.path().join("old-1"), members);
    assert!(refused(&file, &running).contains("already in use"));
}

#[test]
fn each_group_of_a_host_begins_with_its_backup() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let node = start_all(plan(&dir, "old", &[1])).remove(0);
    let mut files: Vec<PathBuf> = Vec::new();
    for command in [b"a", b"b"] {
        commit(&node, command);
        files.push(dir.path().join(format!("backup-{}", files.len())));
        back_up(&node, files.last().expect("pushed"));
    }
    let (listener, addr) = listen();
    let data = dir.path().join("new");
    let members = vec![Member::voter(NodeId(9), &addr)];
    for (group, file) in [4, 7].into_iter().zip(&files) {
        Node::builder(NodeId(9), &data, members.clone())
            .cluster("new")
            .group_id(group)
            .one_of_many()
            .backup_of_group(0)
            .restore(file)
            .expect("restored");
    }
    let running = Host::builder(NodeId(9), data, addr, "new")
        .listener(listener)
        .start()
        .expect("the host starts");
    for (group, has) in [(4, "a"), (7, "ab")] {
        let node = running
            .group(group, members.clone())
            .one_of_many()
            .start(Memos::default());
        assert_eq!(memos(&node.expect("the group opens")), has);
    }
}

/// A disk without space for more than the header.
struct Full(usize);

impl Write for Full {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        match self.0 {
            ..=512 => Ok(bytes.len()),
            _ => Err(io::ErrorKind::StorageFull.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn an_export_fails_alone() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let node = start_all(plan(&dir, "old", &[1])).remove(0);
    commit(&node, b"a");
    match node.export_snapshot(&mut Full(0)) {
        Err(SnapshotError::Failed(why)) => assert_eq!(why.kind(), io::ErrorKind::StorageFull),
        other => panic!("the disk is full: {other:?}"),
    }
    commit(&node, b"b");
    assert!(node.status().error.is_none());
    let (alone, _) = alone(&dir.path().join("other"), |it| it);
    commit(&alone, b"a");
    match alone.export_snapshot(&mut Vec::new()) {
        Err(SnapshotError::Failed(why)) => assert_eq!(why.kind(), io::ErrorKind::Unsupported),
        other => panic!("the machine has no snapshots: {other:?}"),
    }

    // The directory is free after the shutdown, although there is a handle.
    node.shutdown().expect("an orderly shutdown");
    let ended = node.export_snapshot(&mut Vec::new());
    assert_matches!(ended, Err(SnapshotError::Stopped));
    let again = start(plan(&dir, "old", &[1]).remove(0));
    assert_eq!(memos(&again), "ab");
}

/// Takes one piece, and then nothing until the test has dropped its side.
struct Stalled(std::sync::mpsc::SyncSender<()>);

impl Write for Stalled {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !bytes.is_empty() && self.0.send(()).is_err() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn an_administration_client_gets_a_backup_from_a_follower_one_at_a_time() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let old = start_all(plan(&dir, "old", &[1, 2, 3]));
    let leader = old[0].wait_for_leader(DEADLINE).expect("a leader");
    // More than the buffers of a connection hold.
    for _ in 0..6 {
        let long = vec![b'x'; MAX_ENTRY];
        let under_way = [(); 50].map(|()| old[leader.0 as usize - 1].propose(&long));
        for pending in under_way {
            answer(pending.expect("there is room")).expect("committed");
        }
    }
    let addr = old[0].members().list[0].addr.clone();
    let hosts = |timeout| Hosts::new(std::slice::from_ref(&addr), Guard::default(), timeout);
    let mut out = Vec::new();
    let (node, index) = hosts(DEADLINE).back_up(0, None, &mut out).expect("made");
    assert_ne!(node, leader.0, "the leader has enough to do");
    let file = dir.path().join("backup");
    std::fs::write(&file, out).expect("written");
    let new = plan(&dir, "new", &[1]).remove(0);
    assert_eq!(new.restore(&file).expect("restored"), index);
    assert_eq!(memos(&start(new)).len(), 300 * MAX_ENTRY);

    let (sender, receiver) = std::sync::mpsc::sync_channel(0);
    let mut slow = hosts(DEADLINE);
    let slow = std::thread::spawn(move || slow.back_up(0, Some(node), &mut Stalled(sender)));
    receiver.recv().expect("it begins");
    match hosts(Duration::from_secs(2)).back_up(0, Some(node), &mut Vec::new()) {
        Err(AdminError::TimedOut(why)) => assert!(why.contains("another backup"), "{why}"),
        other => panic!("one at a time: {other:?}"),
    }
    drop(receiver);
    let failed = slow
        .join()
        .expect("no panic")
        .expect_err("its disk is full");
    assert_matches!(failed, AdminError::Unknown(_), "{failed}");
    until("the node has noticed", || {
        let next = hosts(DEADLINE).back_up(0, Some(node), &mut io::sink());
        next.is_ok()
    });
}

/// One lock. Each command tries to take it for its session, and gets 1 if that session holds it.
#[derive(Default)]
struct Lock(u64);

impl StateMachine for Lock {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, reply)) = batch.next() {
            if self.0 == 0 {
                self.0 = entry.session.unwrap_or(0);
            }
            reply.push((entry.session == Some(self.0)).into());
        }
        Ok(())
    }

    fn end_session(&mut self, end: &mut SessionEnd<'_>) {
        if end.session == self.0 {
            self.0 = 0;
        }
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let holder = self.0.to_le_bytes();
        Ok(Box::new(move |out: &mut dyn Write| out.write_all(&holder)))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut holder = [0; 8];
        from.read_exact(&mut holder)?;
        self.0 = u64::from_le_bytes(holder);
        Ok(())
    }
}

#[test]
fn a_restore_releases_the_locks_of_old_sessions_and_lowers_no_term() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let start = |planned: Builder| {
        let planned = planned.election_timeout(Duration::from_millis(200));
        let planned = planned.follow_list(true);
        let machine = Sessions::new(Lock::default(), SessionLimits::default());
        planned.start(machine).expect("the node starts")
    };
    let takes_lock = |node: &Node| {
        let mut session = Session::open([node.clone()], DEADLINE).expect("a session");
        session.propose(b"lock").expect("an answer") == [1]
    };
    let old = start(plan(&dir, "old", &[1]).remove(0));
    let mut holder = Session::open([old.clone()], DEADLINE).expect("a session");
    assert_eq!(holder.propose(b"lock").expect("an answer"), [1]);
    assert!(!takes_lock(&old));
    let (records, snapshot) = (dir.path().join("records"), dir.path().join("snapshot"));
    let mut bytes = Vec::new();
    storage::back_up(&dir.path().join("old-1/group-0"), None, &mut bytes).expect("it is sound");
    std::fs::write(&records, bytes).expect("written");
    back_up(&old, &snapshot);

    for (name, file) in [("records", &records), ("snapshot", &snapshot)] {
        let name = format!("from-{name}");
        let planned = plan(&dir, &name, &[1, 2, 3]);
        // The third member gets the end of the sessions from its leader.
        for member in &planned[..2] {
            member.restore(file).expect("restored");
        }
        let nodes = Vec::from_iter(planned.into_iter().map(start));
        until("the empty member has the state", || {
            nodes[2].status().applied > 0
        });
        assert!(takes_lock(&nodes[2]), "{name}");
        assert!(!takes_lock(&nodes[0]), "{name}");
        assert!(nodes[0].status().term > old.status().term + (1 << 20));
    }
}
