//! Runs an embedder's state machine in simulated clusters.

use std::fmt::{self, Write as _};
use std::sync::Arc;

use ringraft_session::Request;

use crate::sim::file::File;
use crate::sim::invariants::{CheckResult, violation};
use crate::sim::machine::hosted::{HostedMachine, Invariant, Surroundings, begin_term};
use crate::sim::machine::reference::{NO_REQUEST, ReferenceHistory};
use crate::sim::rng::{Rng, digest};
use crate::sim::service::{AnsweredQuery, Service, SharedService};
use crate::sim::{Options, Report, run, run_traced};
use crate::state_machine::test_log::TestLog;
use crate::state_machine::{Kind, StateMachine};

/// The environment variable with the seed to which [`Cluster::check`] restricts itself.
const SEED_VARIABLE: &str = "RINGRAFT_SEED";
/// Events that are shown before a failure.
const SHOWN_EVENTS: usize = 30;
/// Bytes of a command that are shown.
const SHOWN_BYTES: usize = 200;
/// Commands and queries that are drawn to find out whether any has the header of `Sessions`.
const SAMPLES: usize = 1000;

/// Draws a command or a query.
type Draw = Arc<dyn Fn(&mut Rng) -> Vec<u8> + Send + Sync>;

/// Runs an embedder's state machine in simulated clusters, with all faults of the simulator.
///
/// Each seed is another run: one to five nodes and their clients, with crashes, power failures,
/// partitions, slow and failing disks, changes of the members, and snapshots that are taken, sent
/// and restored. Raft's invariants are checked after each step, and:
///
/// - the state machine meets your [`invariant`](Cluster::invariant) on every node, after each batch
///   and each restored snapshot;
/// - all nodes give the same reply to a command, and write the same snapshot of the same index;
/// - a restored snapshot gives the same snapshot again;
/// - for a machine that [captures its digests](StateMachine::capture_digest), as a typed one does,
///   the digests are compared in place of the snapshots, and no later command changes a capture;
/// - every reply to a command or a query is that of a state machine which has applied the same
///   commands without any fault, each once and in a batch of its own, and it reflects all that was
///   acknowledged before;
/// - `apply` returns no error, and nothing panics.
///
/// ```
/// use std::io;
///
/// use ringraft::sim::Cluster;
/// use ringraft::{Batch, CapturedState, StateMachine};
///
/// /// Counts the odd and the even numbers that it gets.
/// #[derive(Default)]
/// struct Counts([u64; 2]);
///
/// impl StateMachine for Counts {
///     fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
///         while let Some((entry, reply)) = batch.next() {
///             let number = entry.command.first().copied().unwrap_or(0);
///             self.0[usize::from(number % 2)] += 1;
///             reply.push(number % 2);
///         }
///         Ok(())
///     }
///     fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
///         reply.extend_from_slice(&self.0[0].to_le_bytes());
///     }
///     fn snapshot(&mut self) -> io::Result<CapturedState> {
///         let bytes = self.0.map(u64::to_le_bytes).concat();
///         Ok(Box::new(move |out| out.write_all(&bytes)))
///     }
///     fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
///         for count in &mut self.0 {
///             let mut bytes = [0; 8];
///             from.read_exact(&mut bytes)?;
///             *count = u64::from_le_bytes(bytes);
///         }
///         Ok(())
///     }
/// }
///
/// Cluster::new(Counts::default, |random| vec![random.below(256) as u8])
///     .queries(|_| Vec::new())
///     .check(0..3);
/// ```
///
/// A machine inside [`Sessions`](crate::session::Sessions) only gets commands and queries that
/// begin with a header: draw that too ([`Request::encode`](crate::session::Request::encode)), or
/// run the machine without `Sessions`. The id of a session is the index at which it was opened,
/// here and in a [`TestLog`](crate::machine::TestLog).
///
/// Each machine is upgraded to its [`newest_version`](StateMachine::newest_version) before the
/// first command.
///
/// For a state machine that stores its state itself, see [`on_disk`](Cluster::on_disk). The
/// simulator cannot restart one on real files.
pub struct Cluster<M> {
    machine: Arc<dyn Fn(File) -> M + Send + Sync>,
    commands: Draw,
    queries: Option<Draw>,
    invariants: Vec<Invariant<M>>,
}

impl<M> Clone for Cluster<M> {
    fn clone(&self) -> Self {
        Self {
            machine: self.machine.clone(),
            commands: self.commands.clone(),
            queries: self.queries.clone(),
            invariants: self.invariants.clone(),
        }
    }
}

impl<M> fmt::Debug for Cluster<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").finish_non_exhaustive()
    }
}

impl<M: StateMachine> Cluster<M> {
    /// A cluster whose nodes start with `machine()`, and whose clients propose what `command`
    /// draws: at most 8,000 bytes.
    pub fn new(
        machine: impl Fn() -> M + Send + Sync + 'static,
        command: impl Fn(&mut Rng) -> Vec<u8> + Send + Sync + 'static,
    ) -> Self {
        Self::on_disk(move |_| machine(), command)
    }

    /// As [`new`](Cluster::new), for a state machine that keeps its state in a [`File`]. Each node
    /// has one, which outlasts its processes and loses writes in power failures. A state that is
    /// torn, or does not fit its [`Checkpoint`](crate::machine::Checkpoint), fails the checks. An
    /// entry that is applied again after a start has to get the same reply as before.
    pub fn on_disk(
        machine: impl Fn(File) -> M + Send + Sync + 'static,
        command: impl Fn(&mut Rng) -> Vec<u8> + Send + Sync + 'static,
    ) -> Self {
        Self {
            machine: Arc::new(machine),
            commands: Arc::new(command),
            queries: None,
            invariants: Vec::new(),
        }
    }

    /// Clients also read, with every [`Consistency`](crate::Consistency). Without this they only
    /// propose.
    #[must_use]
    pub fn queries(mut self, query: impl Fn(&mut Rng) -> Vec<u8> + Send + Sync + 'static) -> Self {
        self.queries = Some(Arc::new(query));
        self
    }

    /// Adds a check of the state. It says what is wrong.
    #[must_use]
    pub fn invariant(
        mut self,
        check: impl Fn(&M) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.invariants.push(Arc::new(check));
        self
    }

    /// Runs one seed. The same seed is always the same run, unless the state machine is not
    /// deterministic.
    pub fn run(&self, seed: u64) -> Report {
        run(&self.options(seed))
    }

    /// Runs these seeds, for example in a `#[test]`. With the environment variable `RINGRAFT_SEED`,
    /// runs that seed only, and prints each event.
    ///
    /// # Panics
    /// At the first seed that fails, with the failed check, the last events and commands, and how
    /// to run it again. Also if `RINGRAFT_SEED` is neither empty nor a number, if there is no
    /// seed, or if [`Sessions`](crate::session::Sessions) would refuse all commands or all queries.
    #[track_caller]
    pub fn check(&self, seeds: impl IntoIterator<Item = u64>) {
        self.check_headers();
        let only = std::env::var_os(SEED_VARIABLE).unwrap_or_default();
        if let Some(seed) = chosen_seed(&only.to_string_lossy()) {
            let report = run_traced(&self.options(seed), &mut |line| println!("{line}"));
            assert!(report.failure.is_none(), "{}", describe(&report));
            return;
        }
        let mut seeds = seeds.into_iter().peekable();
        assert!(seeds.peek().is_some(), "there is no seed to check");
        for seed in seeds {
            if self.run(seed).failure.is_some() {
                // The same run once more, for its events.
                let report = run_traced(&self.options(seed), &mut |_| ());
                panic!("{}", describe(&report));
            }
        }
    }

    #[track_caller]
    fn check_headers(&self) {
        if (self.machine)(File::default()).kind() != Kind::Sessions {
            return;
        }
        let mut rng = Rng::new(0);
        for (name, draw) in [
            ("command", Some(&self.commands)),
            ("query", self.queries.as_ref()),
        ] {
            let mut has_header = |draw: &Draw| Request::decode(&draw(&mut rng)).is_some();
            assert!(
                draw.is_none_or(|draw| (0..SAMPLES).any(|_| has_header(draw))),
                "no {name} has the header of Sessions, so none would reach the state machine: put \
                 a session::Request before each, or run the machine without Sessions"
            );
        }
    }

    fn options(&self, seed: u64) -> Options {
        let mut options = Options::new(seed);
        options.groups = Some(1);
        options.hosted = Some(SharedService(Arc::new(self.clone())));
        options
    }
}

/// The seed that this value of [`SEED_VARIABLE`] names.
#[track_caller]
fn chosen_seed(value: &str) -> Option<u64> {
    let seed = value.parse().ok();
    assert!(
        seed.is_some() || value.is_empty(),
        "{SEED_VARIABLE} is `{value}`, which is not a seed; set it to one number, or unset it to run all seeds"
    );
    seed
}

/// The failure of a run, the events before it, and how to run it again.
fn describe(report: &Report) -> String {
    let seed = report.seed;
    let mut text = String::new();
    let from = report.tail.len().saturating_sub(SHOWN_EVENTS);
    for line in &report.tail[from..] {
        let _ = writeln!(text, "{line}");
    }
    if !report.commands.is_empty() {
        let _ = writeln!(text, "the last commands that a node has applied, by index:");
    }
    for (index, command) in &report.commands {
        let (shown, more) = match command.split_at_checked(SHOWN_BYTES) {
            Some((begin, [_, ..])) => (begin, "…"),
            _ => (&command[..], ""),
        };
        let shown = shown.escape_ascii();
        let _ = writeln!(text, "  {index}: \"{shown}{more}\"");
    }
    match &report.failure {
        Some(failure) => {
            let _ = writeln!(text, "seed {seed} failed: {failure}");
        }
        None => {
            let _ = writeln!(
                text,
                "seed {seed} failed once and then passed: the state machine is not deterministic"
            );
        }
    }
    let thread = std::thread::current();
    let _ = match thread.name().filter(|name| *name != "main") {
        // The test harness names the thread after the test.
        Some(test) => write!(
            text,
            "run it again: {SEED_VARIABLE}={seed} cargo test {test} -- --exact --nocapture"
        ),
        None => write!(text, "run it again with {SEED_VARIABLE}={seed}"),
    };
    text
}

impl<M: StateMachine> Service for Cluster<M> {
    fn machine(&self, surroundings: Surroundings) -> Box<dyn StateMachine> {
        let (machine, invariants) = (
            (self.machine)(surroundings.file.clone()),
            self.invariants.clone(),
        );
        Box::new(HostedMachine::new(machine, invariants, surroundings))
    }

    fn command(&self, rng: &mut Rng) -> Vec<u8> {
        (self.commands)(rng)
    }

    fn query(&self, rng: &mut Rng) -> Option<Vec<u8>> {
        self.queries.as_ref().map(|draw| draw(rng))
    }

    fn check_replies(
        &self,
        reference: &ReferenceHistory,
        queries: &[AnsweredQuery],
    ) -> CheckResult {
        let mut machine = (self.machine)(File::default());
        let mut log = TestLog::open(&mut machine).expect("an empty state opens");
        let mut commands = reference.commands.iter().peekable();
        let mut queries = queries.iter().peekable();
        for index in 0..=reference.last() {
            let entry = reference.entry(index);
            if let Some(kept) = commands.next_if(|kept| kept.index == index)
                && let Some(entry) = entry
            {
                (log.next, log.term, log.time_us, log.origin) =
                    (index, entry.term, entry.time_us, kept.origin);
                let replies = match kept.timer {
                    Some(key) => log.fire(&mut machine, key).map(Vec::from_iter),
                    None => log.apply(&mut machine, [&kept.command]),
                };
                let is_same = |replies: &Vec<Vec<u8>>| {
                    replies
                        .first()
                        .is_some_and(|reply| digest(reply) == entry.answer)
                };
                if !replies.as_ref().is_ok_and(is_same) {
                    violation(
                        "replies depend on the commands only",
                        format!(
                            "the command at index {index} has another reply than on the nodes if all commands are applied one by one, \
                             without a restart: {replies:?}"
                        ),
                    )?;
                }
            } else if let Some(entry) = entry.filter(|entry| entry.op == NO_REQUEST) {
                begin_term(&mut machine, entry.term, index, entry.time_us);
                (log.next, log.term, log.time_us) = (index + 1, entry.term, entry.time_us);
                let saved = log.save_changes(&mut machine);
                saved.expect("the nodes have saved the same changes");
            }
            // Entries after the last command are queries, which change nothing.
            let is_due = |one: &&AnsweredQuery| one.index == index || index == reference.last();
            while let Some(answered) = queries.next_if(is_due) {
                let mut reply = Vec::new();
                machine.query(&answered.query, &mut reply);
                if reply != answered.reply {
                    violation(
                        "queries see the state of their index",
                        format!(
                            "{answered:?}, but a state machine that applies all commands up to there one by one, without a restart, replies \
                             {reply:?}"
                        ),
                    )?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "RINGRAFT_SEED is `4..9`, which is not a seed")]
    fn a_seed_that_is_no_number_is_refused() {
        assert_eq!((chosen_seed(""), chosen_seed("4")), (None, Some(4)));
        chosen_seed("4..9");
    }
}
