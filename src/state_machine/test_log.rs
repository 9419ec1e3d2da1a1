//! Applies commands to a state machine without a node, for unit tests.

use std::io;
use std::time::Duration;

use storage::feed::{FeedRecord, FeedRecords};

use crate::state_machine::changes::Span;
use crate::state_machine::forwarding::{self, Reached};
use crate::state_machine::timers::Timers;
use crate::state_machine::version::upgrade;
use crate::state_machine::{Batch, End, Entry, EntryStamp, Lend, StateMachine};
use crate::types::{Index, NodeId, Term};

/// A log without a node: gives commands to a state machine in batches, as a node does, and returns
/// the replies. For unit tests; the [simulator](crate#testing) runs whole clusters with faults.
///
/// Make it with [`start`](TestLog::start) for a state on disk, and for a state machine with
/// versions.
///
/// ```
/// # use ringraft::{Batch, StateMachine};
/// # #[derive(Default)]
/// # struct Sum(u64);
/// # impl StateMachine for Sum {
/// #     fn apply(&mut self, batch: &mut Batch<'_>) -> std::io::Result<()> {
/// #         while let Some((entry, reply)) = batch.next() {
/// #             self.0 += entry.command.len() as u64;
/// #             reply.push(self.0 as u8);
/// #         }
/// #         Ok(())
/// #     }
/// #     fn query(&self, _: &[u8], reply: &mut Vec<u8>) { reply.push(self.0 as u8) }
/// # }
/// use ringraft::machine::TestLog;
///
/// let (mut log, mut sum) = (TestLog::default(), Sum::default());
/// let replies = log.apply(&mut sum, ["a", "bcd"])?;
/// assert_eq!(replies, [[1], [4]]);
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct TestLog {
    /// Where the next command is appended.
    pub(crate) next: Index,
    pub(crate) term: Term,
    pub(crate) time_us: u64,
    pub(crate) origin: NodeId,
    timers: Timers,
    outputs: Vec<Vec<u8>>,
    /// The last entry whose changes the state machine has saved, if this log lets it save them.
    saved: Option<Index>,
    /// For the check of wrappers at the first batch.
    reached: Option<Reached>,
}

impl Default for TestLog {
    /// An empty log: the first command gets index 1, in term 1 and at log time 0.
    fn default() -> Self {
        Self {
            next: 1,
            term: 1,
            time_us: 0,
            origin: NodeId(1),
            timers: Timers::default(),
            outputs: Vec::new(),
            saved: None,
            reached: None,
        }
    }
}

impl TestLog {
    /// An empty log for an empty state machine, which it starts as a new group does: it opens the
    /// state, and makes the [newest version](StateMachine::newest_version) effective.
    ///
    /// The log calls [`save_changes`](crate::machine::DurableState::save_changes) after each batch,
    /// so a database commits where it [ends a batch](Batch::end_here).
    ///
    /// # Errors
    /// Where a node would not start, or would stop. Also if the state has stored entries already.
    pub fn start(machine: &mut impl StateMachine) -> io::Result<Self> {
        let reached = forwarding::check(machine).map_err(|it| io::Error::other(it.to_string()))?;
        let (mut log, is_empty) = Self::load(machine)?;
        log.reached = Some(reached);
        if !is_empty {
            return Err(io::Error::other(
                "the state machine has stored entries, but a TestLog begins with entry 1: give it \
                 new files",
            ));
        }
        let newest = machine.newest_version();
        if machine.version_in_force() < newest {
            upgrade(machine, newest, 0)?;
            log.save_changes(machine)?;
        }
        Ok(log)
    }

    /// Opens an empty state machine as a node does. The log then lets it save its changes.
    #[cfg(feature = "sim")]
    pub(crate) fn open(machine: &mut dyn StateMachine) -> io::Result<Self> {
        Ok(Self::load(machine)?.0)
    }

    /// Also returns whether the state is empty.
    fn load(machine: &mut dyn StateMachine) -> io::Result<(Self, bool)> {
        let mut log = Self::default();
        let mut is_empty = machine.open()? == 0;
        if let Some(state) = machine.durable() {
            is_empty &= state.load_checkpoint()?.is_none();
            let changes = state.load_changes()?;
            is_empty &= changes.as_ref().is_none_or(Vec::is_empty);
            log.saved = changes.map(|_| 0);
            log.timers.begin_changes();
        }
        Ok((log, is_empty))
    }

    /// Ends the transaction of the entries so far, if the log was [started](Self::start) for a
    /// state that saves changes.
    pub(crate) fn save_changes(&mut self, machine: &mut dyn StateMachine) -> io::Result<()> {
        let Some(saved) = &mut self.saved else {
            return Ok(());
        };
        let (last, term, time_us) = (self.next - 1, self.term, self.time_us);
        let span = Span {
            after: std::mem::replace(saved, last),
            last,
            stamp: EntryStamp { term, time_us },
            effective_version: machine.version_in_force(),
        };
        let mut changes = Vec::new();
        span.encode(&mut self.timers, FeedRecords(&[]), &mut changes);
        (machine.durable()).map_or(Ok(()), |it| it.save_changes(last, &changes))
    }

    /// Appends the commands and lets the state machine apply them, in one batch unless it
    /// [ends](Batch::end_here) the batch. Returns a reply for each; [`Entry::local`] is set. Only
    /// a log from [`start`](TestLog::start) calls a [`DurableState`](crate::machine::DurableState).
    ///
    /// # Errors
    /// Where a node would stop: the state machine returned an error, or did not take all commands.
    pub fn apply<C: AsRef<[u8]>>(
        &mut self,
        machine: &mut impl StateMachine,
        commands: impl IntoIterator<Item = C>,
    ) -> io::Result<Vec<Vec<u8>>> {
        let commands: Vec<C> = commands.into_iter().collect();
        self.apply_entries(machine, &commands, None)
    }

    /// Fires the timers that are due ([`Batch::set_timer`]), the earliest first, and returns their
    /// keys. Those that they set wait for the next call.
    ///
    /// # Errors
    /// As [`apply`](TestLog::apply).
    pub fn fire_timers(&mut self, machine: &mut impl StateMachine) -> io::Result<Vec<u64>> {
        let due = self.timers.by_time().take_while(|it| it.0 <= self.time_us);
        let mut fired = Vec::new();
        for key in due.map(|(_, key)| key).collect::<Vec<_>>() {
            if self.fire(machine, key)?.is_some() {
                fired.push(key);
            }
        }
        Ok(fired)
    }

    /// Fires a timer, and returns the reply. `None`: it is not pending, or not due.
    pub(crate) fn fire(
        &mut self,
        machine: &mut impl StateMachine,
        key: u64,
    ) -> io::Result<Option<Vec<u8>>> {
        match self.timers.fire(key, self.time_us) {
            Some(due_us) => Ok(self
                .apply_entries(machine, &[[]], Some((key, due_us)))?
                .pop()),
            None => Ok(None),
        }
    }

    fn apply_entries<C: AsRef<[u8]>>(
        &mut self,
        machine: &mut impl StateMachine,
        commands: &[C],
        timer: Option<(u64, u64)>,
    ) -> io::Result<Vec<Vec<u8>>> {
        let mut replies = Vec::new();
        while replies.len() < commands.len() {
            let mut reached = self.reached.take();
            let mut rest = Commands {
                log: self,
                commands: &commands[replies.len()..],
                replies: Vec::new(),
                ends: false,
                timer,
            };
            if let Err(error) =
                forwarding::apply(machine, &mut Batch::lent(&mut rest), &mut reached)
            {
                if replies.is_empty() || self.saved.is_some() || machine.durable().is_none() {
                    return Err(error);
                }
                let hint = "nothing has committed the batch before: use TestLog::start";
                return Err(io::Error::new(error.kind(), format!("{error}; {hint}")));
            }
            let (mut taken, ends) = (rest.replies, rest.ends);
            replies.append(&mut taken);
            if replies.len() < commands.len() && !ends {
                return Err(io::Error::other(format!(
                    "apply returned after {} of {} commands",
                    replies.len(),
                    commands.len()
                )));
            }
            self.save_changes(machine)?;
        }
        Ok(replies)
    }

    /// The pending timers, by their due times.
    pub(super) fn pending_timers(&self) -> Vec<(u64, u64)> {
        self.timers.by_time().collect()
    }

    /// The [outputs](Batch::emit) since the last call, in order.
    pub fn take_outputs(&mut self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.outputs)
    }

    /// Lets log time pass: later commands have a higher [`Entry::time_us`], and timers may become
    /// [due](TestLog::fire_timers).
    pub fn advance_time(&mut self, by: Duration) {
        self.time_us += by.as_micros() as u64;
    }
}

/// The commands that are left, as a batch.
struct Commands<'a, C> {
    log: &'a mut TestLog,
    commands: &'a [C],
    /// One for each command taken.
    replies: Vec<Vec<u8>>,
    /// The batch ends after the current command.
    ends: bool,
    /// Key and due time of the timer that fires.
    timer: Option<(u64, u64)>,
}

impl<C: AsRef<[u8]>> Lend for Commands<'_, C> {
    fn advance(&mut self) -> bool {
        if self.ends || self.replies.len() == self.commands.len() {
            return false;
        }
        self.replies.push(Vec::new());
        self.log.next += 1;
        true
    }

    fn current(&mut self) -> (Entry<'_>, &mut Vec<u8>) {
        let at = self.replies.len() - 1;
        let entry = Entry {
            index: self.log.next - 1,
            term: self.log.term,
            time_us: self.log.time_us,
            origin: self.log.origin,
            local: true,
            session: None,
            timer: self.timer.map(|(key, _)| key),
            due_us: self.timer.map(|(_, due_us)| due_us),
            opening: 0,
            is_claim: false,
            command: self.commands[at].as_ref(),
        };
        (entry, &mut self.replies[at])
    }

    fn add_feed_record(&mut self, feed_record: FeedRecord<'_>) {
        self.log.outputs.extend(feed_record.output().map(Vec::from));
    }

    fn end(&mut self, _: End) {
        self.ends = !self.replies.is_empty();
    }

    fn timers(&mut self) -> Option<(&mut Timers, u64)> {
        (!self.replies.is_empty()).then_some((&mut self.log.timers, self.log.time_us))
    }

    fn first_timer_set(&mut self) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Notes index and time of each command, ends a batch at `s`, and returns early at `r`.
    #[derive(Default)]
    struct Times(Vec<(Index, u64)>, usize);

    impl StateMachine for Times {
        fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
            self.1 += 1;
            while let Some((entry, reply)) = batch.next() {
                self.0.push((entry.index, entry.time_us));
                reply.extend_from_slice(entry.command);
                match entry.command {
                    b"s" => batch.snapshot_here(),
                    b"r" => return Ok(()),
                    _ => {}
                }
            }
            Ok(())
        }

        fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
    }

    #[test]
    fn batches_continue_the_log_and_end_as_on_a_node() {
        let (mut log, mut times) = (TestLog::default(), Times::default());
        let replies = log.apply(&mut times, ["a", "s", "b"]).expect("applied");
        assert_eq!(replies, [b"a", b"s", b"b"]);
        assert_eq!(times.1, 2, "a batch ends at the snapshot");
        log.advance_time(Duration::from_millis(1));
        log.apply(&mut times, [b"c"]).expect("applied");
        assert_eq!(times.0, [(1, 0), (2, 0), (3, 0), (4, 1000)]);
        log.apply(&mut times, ["r"]).expect("it was the last one");
        let error = log.apply(&mut times, ["r", "d"]).expect_err("one is left");
        assert!(error.to_string().contains("after 1 of 2"), "{error}");
    }
}
