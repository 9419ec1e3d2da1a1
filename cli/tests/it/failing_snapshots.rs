//! Backups and the status of a node whose captured states fail, as one that does not decode does.

use std::io::{self, Read};

use ringraft::{Batch, CapturedState, Consistency, StateMachine};

use super::backup::says;
use super::running::sole_member;
use super::*;

const CAUSE: &str = "the field `token` does not read back";

/// Counts its commands. From the second one on, a captured state fails after its first bytes.
struct Count(u8);

impl StateMachine for Count {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while batch.next().is_some() {
            self.0 += 1;
        }
        Ok(())
    }

    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        reply.push(self.0);
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let count = self.0;
        Ok(Box::new(move |to| {
            to.write_all(&[count])?;
            if count < 2 {
                Ok(())
            } else {
                Err(io::Error::new(io::ErrorKind::InvalidData, CAUSE))
            }
        }))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        from.read_exact(std::slice::from_mut(&mut self.0))?;
        assert!(self.0 < 2, "a snapshot that has failed is restored");
        Ok(())
    }
}

#[test]
fn a_snapshot_that_fails_is_in_no_backup_and_shows_in_the_status() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| dir.path().join(name).display().to_string();
    let (data, file) = (path("data"), path("backup"));
    let (builder, addr) = sole_member(data.as_ref());
    let node = builder.start(Count(0)).expect("it starts");
    let status = ["admin", "--peers", &addr, "status"];
    let commit = || node.propose(b"+").expect("sent").wait().expect("applied");
    test_support::wait::until("the node leads", || node.leader().is_some());
    commit();
    let older = node.snapshot().expect("begun").wait().expect("taken").index;
    says(&status, 0);
    commit();

    // The second backup follows no new entry, and must not take the older snapshot for the state.
    let mut written = Vec::new();
    let error = node.export_snapshot(&mut written).expect_err("it fails");
    assert!(error.to_string().contains(CAUSE), "{error}");
    assert_eq!(written, b"");
    let output = says(&["backup", "--peers", &addr, &file], 1);
    assert!(output.contains(CAUSE), "{output}");
    assert!(!Path::new(&file).exists());
    let output = says(&status, 1);
    assert!(output.contains(CAUSE), "{output}");

    // The stopped node has the older snapshot, and every later command in its log.
    commit();
    node.shutdown().expect("no fault");
    let output = says(&["snapshot", "verify", &data], 0);
    assert!(output.contains("SOUND: 1 of 1"), "{output}");
    says(&["backup", "--data", &data, &file], 0);
    let output = says(&["snapshot", "verify", &file], 0);
    assert!(output.contains("does not decode the state"), "{output}");
    let backup = storage::Backup::open(file.as_ref()).expect("it opens");
    assert_eq!(backup.snapshot_index, older);
    let (builder, addr) = sole_member(path("new").as_ref());
    let members = format!("1={addr}");
    let restore = ["restore", &file, &path("new"), "--id", "1"];
    says(&[&restore[..], &["--members", &members]].concat(), 0);
    let restored = builder.start(Count(0)).expect("it starts");
    let count = test_support::wait::until_some("the new node answers", || {
        let read = restored.read(b"", Consistency::Linearizable);
        read.ok()?.wait().ok()
    });
    assert_eq!(count.bytes, [3]);
}
