//! `sim::Cluster` finds the bugs of an embedder's state machine.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use ringraft::sim::{Cluster, Rng};
use ringraft::{Batch, CapturedState, StateMachine};

/// A bug of the state machine under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    None,
    /// The state machine takes no snapshots, which is allowed.
    NoSnapshots,
    /// The reply tells how many commands came in the same batch before.
    ReplyOfBatch,
    /// A snapshot lacks a part of the state that no reply shows for long.
    ForgetfulSnapshot,
    /// A query sees something that is in no snapshot.
    QuerySeesBatches,
    QueryPanics,
    ApplyFails,
}

struct Sum {
    bug: Bug,
    total: u64,
    commands: u64,
    batches: u64,
}

impl StateMachine for Sum {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        self.batches += 1;
        let mut before = 0_u64;
        while let Some((entry, reply)) = batch.next() {
            assert!(entry.local, "so that all replies can be compared");
            self.total += entry.command.len() as u64;
            self.commands += 1;
            if self.bug == Bug::ApplyFails && self.commands == 30 {
                return Err(io::Error::other("the thirtieth"));
            }
            reply.extend_from_slice(&self.total.to_le_bytes());
            if self.bug == Bug::ReplyOfBatch {
                reply.extend_from_slice(&before.to_le_bytes());
            }
            before += 1;
        }
        Ok(())
    }

    fn query(&self, query: &[u8], reply: &mut Vec<u8>) {
        assert_eq!(query, b"sum");
        assert!(self.bug != Bug::QueryPanics || self.commands < 30);
        let shown = match self.bug {
            Bug::QuerySeesBatches => self.batches,
            _ => self.total,
        };
        reply.extend_from_slice(&shown.to_le_bytes());
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        if self.bug == Bug::NoSnapshots {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let (total, commands) = (self.total, self.commands);
        let kept = if self.bug == Bug::ForgetfulSnapshot {
            0
        } else {
            commands
        };
        let bytes = [total, kept].map(u64::to_le_bytes).concat();
        Ok(Box::new(move |out| out.write_all(&bytes)))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        let mut bytes = [[0; 8]; 2];
        from.read_exact(bytes.as_flattened_mut())?;
        [self.total, self.commands] = bytes.map(u64::from_le_bytes);
        Ok(())
    }
}

fn cluster(bug: Bug) -> Cluster<Sum> {
    let machine = move || Sum {
        bug,
        total: 0,
        commands: 0,
        batches: 0,
    };
    let command = |random: &mut Rng| vec![7; random.below(20) as usize];
    let cluster = Cluster::new(machine, command).queries(|_| b"sum".to_vec());
    cluster.invariant(|sum| {
        if sum.total <= 19 * sum.commands {
            Ok(())
        } else {
            Err(format!("{} commands, total {}", sum.commands, sum.total))
        }
    })
}

#[test]
fn a_sound_state_machine_passes() {
    for bug in [Bug::None, Bug::NoSnapshots] {
        cluster(bug).check(0..12);
    }
    let reports = [cluster(Bug::None).run(3), cluster(Bug::None).run(3)];
    assert_eq!(reports[0].trace_hash, reports[1].trace_hash);
}

#[test]
fn a_failure_shows_the_last_commands() {
    let cluster = cluster(Bug::ApplyFails);
    let mut reports = (0..20).map(|seed| cluster.run(seed));
    let report = reports.find(|report| report.failure.is_some());
    let report = report.expect("the thirtieth command fails");
    let (index, command) = report.commands.last().expect("thirty were applied");
    let check = || cluster.check(report.seed..report.seed + 1);
    let panic = catch_unwind(AssertUnwindSafe(check)).expect_err("the seed fails again");
    let text = panic.downcast_ref::<String>().expect("a message");
    let says = format!("  {index}: \"{}\"\n", command.escape_ascii());
    assert!(text.contains(&says), "{text}");
}

#[test]
fn each_kind_of_bug_is_found() {
    for (bug, check) in [
        (Bug::ReplyOfBatch, "state machines agree"),
        (Bug::ForgetfulSnapshot, "invariant of the state machine"),
        (
            Bug::QuerySeesBatches,
            "queries see the state of their index",
        ),
        (Bug::QueryPanics, "queries do not panic"),
        (Bug::ApplyFails, "no fault without a cause"),
    ] {
        let cluster = cluster(bug);
        let failures = (0..20).filter_map(|seed| cluster.run(seed).failure);
        let found = failures.map(|failure| failure.check).next();
        assert_eq!(found.as_deref(), Some(check), "{bug:?}");
    }
}
