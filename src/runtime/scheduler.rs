//! The scheduler of one thread: holds the thread's part of each group, and chooses the groups to
//! poll next.
//!
//! A group has the same number on every thread of its host. The group's wakers mark that number, so
//! a thread polls only the groups that were woken, are due, or have work left.
//!
//! The simulator checks that such a group gets its turn (`sim/invariants/wakes.rs`), that a fault
//! ends only its own group (the same file), and that idle groups get no turn (the scenario
//! `QuietNeighbours`).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::num::NonZeroU64;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::error::Fault;
use crate::flow::links::shared::{Shared, Stop};
use crate::request::own_thread::{Current, HostNumber};
use crate::request::steps::{SeenStep, Step};
use crate::runtime::group::shutdown::Ending;
use crate::runtime::pass::Pass;
use crate::util::clock::micros;
use crate::util::panic;

/// From so many groups on in one turn, each group also flushes and is rescheduled before the next
/// group begins. Otherwise the group's data would have left the processor's cache by then.
const MANY: usize = 4;

/// The interval at which a draining group is polled, even without a wake-up.
const DRAIN_POLL_US: u64 = 1_000;

/// The kind of an agent's long turns, which run on a pool (`offload.rs`).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LongTurns {
    Never,
    /// A long turn waits for a few flushes.
    DiskWaits,
    /// A long turn writes, restores or verifies a snapshot, and may take minutes.
    Snapshots,
}

/// One stage of a group, or several, as their thread sees them.
pub(crate) trait Agent: Sized + Send + 'static {
    /// Whether user code may run on the agent's thread.
    const RUNS_USER_CODE: bool = false;
    /// Whether [`Agent::has_work`] knows of everything that another turn would do. Then a group is
    /// not polled again only because it has worked, or because its stages have woken each other:
    /// the stages have mostly done that work by the end of the turn.
    const KNOWS_ITS_WORK: bool = false;
    /// Whether each commit waits for the agent's turns.
    const DELAYS_COMMITS: bool = false;
    /// Whether the agent's thread frees the latency samples of a quiescent group. One thread does.
    const FREES_SAMPLES: bool = false;
    /// How many turns of a pass share a reading of the clock. More than one suits an agent that
    /// waits for nothing, and whose turn may take less time than a few readings.
    const TURNS_PER_CLOCK_READING: usize = 1;
    const LONG_TURNS: LongTurns = LongTurns::Never;
    /// Whether [`Agent::drained`] alone decides when the agent ends, and not the group's stop.
    const ENDS_WHEN_DRAINED: bool = false;
    /// The longest sleep of the agent's thread.
    const LONGEST_SLEEP: Duration = Duration::from_secs(10);
    /// The state that all groups of the thread share.
    type Common: Common<Self>;

    /// One turn. Returns how much was done.
    fn turn(&mut self, common: &mut Self::Common, now_us: u64) -> Result<usize, Fault>;
    /// Whether the next step may block. [`Agent::turn`] stops before such a step.
    fn has_long_turn(&self) -> bool {
        false
    }
    /// Takes the step that may block. [`Agent::flush`] follows, on the agent's own thread.
    fn long_turn(&mut self, _now_us: u64) -> Result<(), Fault> {
        Ok(())
    }
    /// Starts to flush the turn's writes, after the messages of all groups have left.
    fn flush(&mut self, _now_us: u64) -> Result<usize, Fault> {
        Ok(0)
    }
    /// Whether another turn would do something.
    fn has_work(&mut self) -> bool;
    /// When there is work without any input.
    fn deadline_us(&self) -> u64;
    /// Whether all accepted work is done, so that a draining group may end.
    fn drained(&mut self) -> bool;
    /// How long a drain may take.
    fn drain_limit_us(ending: &Ending) -> u64 {
        micros(ending.drain_limit)
    }
    /// Releases memory that is only needed for messages and requests: the group is quiescent.
    fn release_memory(&mut self) {}
    /// Ends the stages in order. Never called after a panic.
    fn close(&mut self);
    /// Whether [`Agent::close`] has left work that waits for the disk.
    fn has_long_close(&self) -> bool {
        false
    }
    /// Does the rest of the close, on a thread that holds up no other group (`offload.rs`).
    fn long_close(&mut self) {}
    /// The stage that is running, for the text of a fault.
    fn stage(&self) -> &'static str;
}

/// The state that all groups of a thread share: the connections, or nothing.
pub(crate) trait Common<A>: Send + 'static {
    /// Whether [`Common::send`] does anything.
    const SENDS: bool = false;

    /// A group begins to run on this thread.
    fn opened(&mut self, _agent: &mut A) {}
    /// The group with this id no longer runs here.
    fn closed(&mut self, _group: u32) {}
    /// Wakes the groups whose flushes have ended.
    fn reap(&mut self) {}
    /// Starts the flushes that the groups have asked for in this turn.
    fn submit(&mut self) {}
    /// The thread polls for the next step until then, and so may those that help with its flushes.
    fn poll_until(&mut self, _until: Option<Instant>) {}
    /// When [`Common::tick`] or [`Common::receive`] has something to do without any input.
    fn deadline_us(&self) -> u64 {
        u64::MAX
    }
    /// Does the work that is due, and returns its amount.
    fn tick(&mut self, _groups: &mut Groups<A>, _now_us: u64) -> usize {
        0
    }
    /// Waits for input and for wake-ups, for `timeout` at most. Returns whether [`Common::receive`]
    /// has something to do. The wait touches no group, so the thread may be announced as asleep
    /// meanwhile.
    fn wait(&mut self, timeout: Duration) -> Result<bool, Fault> {
        if !timeout.is_zero() {
            std::thread::park_timeout(timeout);
        }
        Ok(false)
    }
    /// For a thread that sleeps in a poll of its own: the longest sleep, given the scheduler's
    /// limit `timeout`.
    fn longest_wait(&mut self, timeout: Duration) -> Duration {
        timeout
    }
    /// Passes the input of the last wait to the groups, and returns its amount.
    fn receive(&mut self, _groups: &mut Groups<A>) -> usize {
        0
    }
    /// Sends the messages that the groups have queued in this turn.
    fn send(&mut self) {}
}

impl<A: Agent> Common<A> for () {}

/// The name under which a part is registered in its `Ending`, and whether the part is a
/// background stage, for which no request waits.
pub(crate) type Label = (&'static str, bool);

/// One thread's part of a group: the agent, and the handles that end the group.
pub(crate) struct Part<A> {
    pub(crate) agent: A,
    pub(crate) shared: Arc<Shared>,
    pub(crate) ending: Arc<Ending>,
    pub(crate) label: &'static Label,
    /// Copied from the request table, which a turn would otherwise not touch.
    pub(crate) host: HostNumber,
}

struct Entry<A> {
    part: Part<A>,
    /// The group is in `Groups::next`, or has not ended the turn for which it was listed.
    is_next: bool,
    /// The group's last turn did something.
    has_worked: bool,
    /// The group's entry in `Groups::timers`; `u64::MAX` for none.
    timer_us: u64,
    /// A later entry that the group still has in `Groups::timers`, and may need again.
    superseded_us: u64,
    /// The deadline of the drain, once the drain has begun.
    drain_until_us: Option<NonZeroU64>,
    seen_step: SeenStep,
}

pub(crate) struct Groups<A> {
    entries: Vec<Option<Box<Entry<A>>>>,
    /// The number of each group, by the id in its frames.
    numbers: BTreeMap<u32, u32>,
    /// The groups to poll in the next turn.
    next: Vec<usize>,
    /// The groups of the current turn, if there are fewer than [`MANY`].
    current: Vec<usize>,
    /// Many groups are here instead, and precede `next` until each group has had its turn.
    pass: Pass,
    /// Ids of the groups that have ended since [`Groups::take_ended`].
    ended: Vec<u32>,
    /// The parts of ended groups that wait for their long close.
    closing: Vec<Part<A>>,
    /// The earliest deadline of each group. An entry that differs from its group's `timer_us` is
    /// ignored.
    timers: BinaryHeap<Reverse<(u64, usize)>>,
}

impl<A: Agent> Groups<A> {
    pub(crate) fn new() -> Self {
        Self {
            entries: Vec::new(),
            numbers: BTreeMap::new(),
            next: Vec::new(),
            current: Vec::new(),
            pass: Pass::default(),
            ended: Vec::new(),
            closing: Vec::new(),
            timers: BinaryHeap::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.numbers.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.numbers.len()
    }

    pub(crate) fn add(&mut self, number: usize, part: Part<A>) {
        if self.entries.len() <= number {
            self.entries.resize_with(number + 1, || None);
        }
        let before = self
            .numbers
            .insert(part.shared.identity.group, number as u32);
        assert!(
            before.is_none(),
            "group {} runs twice",
            part.shared.identity.group
        );
        self.entries[number] = Some(Box::new(Entry {
            part,
            is_next: false,
            has_worked: false,
            timer_us: u64::MAX,
            superseded_us: u64::MAX,
            drain_until_us: None,
            seen_step: SeenStep::default(),
        }));
        self.poll_next(number);
    }

    /// Removes the groups of the next turn whose turn is long, and passes their parts to `take`.
    pub(super) fn take_long_turns(&mut self, mut take: impl FnMut(usize, Part<A>)) {
        for &number in &self.next {
            if let Some(entry) = self.entries[number].take_if(|it| it.part.has_long_turn()) {
                self.numbers.remove(&entry.part.shared.identity.group);
                take(number, entry.part);
            }
        }
    }

    /// Makes the long turns on this thread instead, and returns their number.
    pub(super) fn run_long_turns(&mut self) -> usize {
        let mut count = 0;
        for at in 0..self.next.len() {
            let number = self.next[at];
            if let Some(entry) = &self.entries[number]
                && entry.part.has_long_turn()
            {
                let now_us = entry.part.shared.clock.now_us();
                if let Some(result) = self.with(number, |agent| agent.long_turn(now_us)) {
                    self.end_long_turn(number, result);
                }
                count += 1;
            }
        }
        count
    }

    /// Starts to flush a long turn's writes, or ends the group with the turn's fault.
    pub(super) fn end_long_turn(&mut self, number: usize, result: Result<(), Fault>) {
        let entry = self.entries[number].as_ref().expect("the group runs");
        let now_us = entry.part.shared.clock.now_us();
        self.run(number, |agent| result.and_then(|()| agent.flush(now_us)));
    }

    /// The number of the group with this id.
    pub(super) fn number(&self, group: u32) -> Option<usize> {
        self.numbers.get(&group).map(|&number| number as usize)
    }

    /// The ids of all groups.
    pub(super) fn ids(&self) -> impl Iterator<Item = u32> {
        self.numbers.keys().copied()
    }

    pub(super) fn numbers(&self) -> impl Iterator<Item = usize> {
        self.numbers.values().map(|&number| number as usize)
    }

    pub(super) fn parts(&self) -> impl Iterator<Item = &Part<A>> {
        self.entries.iter().flatten().map(|entry| &entry.part)
    }

    /// Calls `run` with a group's agent, outside of the group's turn. `None`: the group is
    /// not here, or has panicked.
    pub(crate) fn with<T>(&mut self, number: usize, run: impl FnOnce(&mut A) -> T) -> Option<T> {
        let entry = self.entries.get_mut(number)?.as_mut()?;
        let done = entry.part.guarded(run);
        if done.is_none() {
            self.remove(number);
        }
        done
    }

    /// Adds a group to the next turn. A group that has ended is ignored.
    pub(crate) fn poll_next(&mut self, number: usize) {
        if let Some(Some(entry)) = self.entries.get_mut(number)
            && !std::mem::replace(&mut entry.is_next, true)
        {
            self.next.push(number);
        }
    }

    /// Adds the groups whose time has come.
    pub(crate) fn poll_due(&mut self, now_us: u64) {
        while let Some(&Reverse((due_us, number))) = self.timers.peek()
            && due_us <= now_us
        {
            self.timers.pop();
            let Some(Some(entry)) = self.entries.get_mut(number) else {
                continue;
            };
            if entry.superseded_us == due_us {
                entry.superseded_us = u64::MAX;
            }
            if entry.timer_us == due_us {
                entry.timer_us = u64::MAX;
                // The deadline may have moved, as an election's deadline does with each heartbeat.
                let samples_us = entry.release_samples(now_us);
                match entry.part.agent.deadline_us().min(samples_us) {
                    later if later > now_us && entry.drain_until_us.is_none() => {
                        self.set_timer(number, later);
                    }
                    _ => self.poll_next(number),
                }
            }
        }
    }

    fn set_timer(&mut self, number: usize, due_us: u64) {
        let entry = self.entries[number].as_mut().expect("it runs");
        if due_us >= entry.timer_us {
            return;
        }
        // Short timers come and go many times before a long timer is due. The long timer keeps its
        // entry meanwhile, so that the heap does not grow.
        if due_us != entry.superseded_us {
            self.timers.push(Reverse((due_us, number)));
        }
        let before = std::mem::replace(&mut entry.timer_us, due_us);
        if before != u64::MAX {
            entry.superseded_us = before;
        }
    }

    /// When the next group is due, or an earlier time.
    pub(super) fn deadline_us(&self) -> u64 {
        self.timers.peek().map_or(u64::MAX, |timer| timer.0.0)
    }

    pub(super) fn has_next(&self) -> bool {
        !self.next.is_empty() || !self.pass.is_over()
    }

    /// The longest lag of this thread since the last call.
    pub(crate) fn take_lag_us(&mut self, now_us: u64) -> u64 {
        self.pass.take_lag_us(now_us)
    }

    pub(super) fn take_closing(&mut self) -> std::vec::IntoIter<Part<A>> {
        std::mem::take(&mut self.closing).into_iter()
    }

    /// The id of a group that has ended.
    pub(crate) fn take_ended(&mut self) -> Option<u32> {
        self.ended.pop()
    }

    /// Gives a turn to each group that is to be polled. Returns the amount of work. [`MANY`] groups
    /// also flush and are rescheduled here, and `unmark` forgets that a group's stages have woken
    /// each other. The groups for which `clock` leaves no time come first in the next call.
    pub(crate) fn turn(
        &mut self,
        common: &mut A::Common,
        now_us: u64,
        clock: impl Fn() -> u64,
        mut unmark: impl FnMut(usize),
    ) -> usize {
        if self.pass.is_over() && self.next.len() >= MANY {
            self.pass.begin(now_us, &mut self.next);
        }
        let mut work = 0;
        if self.pass.is_over() {
            std::mem::swap(&mut self.next, &mut self.current);
            for at in 0..self.current.len() {
                work += self.run(self.current[at], |agent| agent.turn(common, now_us));
            }
            return work;
        }
        let mut next = self.pass.begin_slice(now_us, clock());
        while let Some(number) = next {
            work += self.run(number, |agent| agent.turn(common, now_us));
            work += self.run(number, |agent| agent.flush(now_us));
            if A::KNOWS_ITS_WORK {
                unmark(number);
            }
            self.reschedule(number, now_us);
            next = self.pass.next_by(A::TURNS_PER_CLOCK_READING, &clock);
        }
        if A::DELAYS_COMMITS && self.pass.is_over() {
            self.report_pass_time(clock());
        }
        work
    }

    /// Ends a pass, and tells the host's leaders from time to time how long passes take.
    fn report_pass_time(&mut self, now_us: u64) {
        if let Some(time_us) = self.pass.end(now_us)
            && let Some(lags) = self.parts().find_map(|part| part.shared.host.lags.get())
        {
            lags.pass_time.report(now_us, time_us);
        }
    }

    /// Starts the flushes of the turn, after the groups' messages have left. Returns how
    /// much was done.
    pub(crate) fn flush(&mut self, now_us: u64) -> usize {
        let mut work = 0;
        for at in 0..self.current.len() {
            work += self.run(self.current[at], |agent| agent.flush(now_us));
        }
        work
    }

    /// The last step of a quick request in this turn. A thread with [`MANY`] busy groups finds
    /// none.
    pub(super) fn find_step(&mut self) -> Option<Step> {
        let entries = &mut self.entries;
        let step = |&number: &usize| entries[number].as_mut()?.find_step();
        self.current
            .iter()
            .map(step)
            .fold(None, |last, step| step.or(last))
    }

    /// Ends the turn, and decides which groups are polled again.
    pub(crate) fn end_turn(&mut self, now_us: u64) {
        let mut current = std::mem::take(&mut self.current);
        for number in current.drain(..) {
            self.reschedule(number, now_us);
        }
        self.current = current;
    }

    /// Runs a piece of a group's work. A fault or a panic ends the group, and no other.
    fn run(&mut self, number: usize, run: impl FnOnce(&mut A) -> Result<usize, Fault>) -> usize {
        let Some(entry) = &mut self.entries[number] else {
            return 0;
        };
        let done = entry.part.guarded(run);
        match done {
            Some(Ok(work)) => {
                entry.has_worked |= work > 0;
                return work;
            }
            Some(Err(fault)) => {
                entry.part.shared.fail(fault);
                self.end(number);
            }
            None => self.remove(number),
        }
        0
    }

    /// Decides after a turn when the group is polled again, or ends the group.
    fn reschedule(&mut self, number: usize, now_us: u64) {
        let Some(entry) = &mut self.entries[number] else {
            return;
        };
        entry.is_next = false;
        let has_worked = std::mem::take(&mut entry.has_worked);
        if !entry.continues(now_us, has_worked) {
            return self.end(number);
        }
        let agent = &mut entry.part.agent;
        if has_worked && !A::KNOWS_ITS_WORK || agent.has_work() {
            return self.poll_next(number);
        }
        if entry.part.shared.is_quiescent() {
            agent.release_memory();
        }
        let due_us = entry.deadline_us(now_us).min(entry.release_samples(now_us));
        self.set_timer(number, due_us);
    }

    /// Fails all groups of the thread, because a shared resource has failed. Each group ends in
    /// order at its next turn.
    pub(super) fn fail_all(&mut self, fault: &Fault) {
        for entry in self.entries.iter().flatten() {
            entry.part.shared.fail(fault.clone());
        }
    }

    /// Drops all groups without another turn.
    pub(crate) fn remove_all(&mut self) {
        self.take_closing().for_each(Part::leave);
        for number in 0..self.entries.len() {
            self.remove(number);
        }
    }

    /// Ends a group in order.
    pub(crate) fn end(&mut self, number: usize) {
        if let Some(Some(entry)) = self.entries.get_mut(number) {
            if entry.part.guarded(A::close).is_some() && entry.part.agent.has_long_close() {
                let part = self.take_part(number);
                self.closing.extend(part);
            } else {
                self.remove(number);
            }
        }
    }

    /// Drops the thread's part of a group, without closing the agent.
    fn remove(&mut self, number: usize) {
        if let Some(part) = self.take_part(number) {
            part.leave();
        }
    }

    /// Takes the part of a group that has ended on this thread.
    fn take_part(&mut self, number: usize) -> Option<Part<A>> {
        let part = self.entries[number].take()?.part;
        self.numbers.remove(&part.shared.identity.group);
        self.ended.push(part.shared.identity.group);
        Some(part)
    }
}

impl<A: Agent> Entry<A> {
    /// The step in which the group's turn had a part.
    fn find_step(&mut self) -> Option<Step> {
        if !self.has_worked {
            return None;
        }
        let steps = self.part.shared.requests.table.steps();
        steps.since(&mut self.seen_step, !A::DELAYS_COMMITS)
    }

    /// When the group is polled without any input, after a turn at `now_us`.
    fn deadline_us(&self, now_us: u64) -> u64 {
        let due_us = self.part.agent.deadline_us();
        match self.drain_until_us {
            Some(_) => due_us.min(now_us + DRAIN_POLL_US),
            None => due_us,
        }
    }

    /// Frees the outdated latency samples of a quiescent group. Returns the time of the next call.
    fn release_samples(&self, now_us: u64) -> u64 {
        let shared = &self.part.shared;
        if A::FREES_SAMPLES && shared.is_quiescent() {
            shared.requests.hops.release_memory(now_us)
        } else {
            u64::MAX
        }
    }

    /// False when the group is to end: a draining group ends once all work is done, or at the
    /// drain's deadline.
    fn continues(&mut self, now_us: u64, has_worked: bool) -> bool {
        let part = &mut self.part;
        match part.shared.stop() {
            _ if A::ENDS_WHEN_DRAINED => !part.agent.drained(),
            Stop::No => true,
            Stop::Now => false,
            Stop::Drain => {
                let limit = NonZeroU64::MIN.saturating_add(A::drain_limit_us(&part.ending));
                let until = self
                    .drain_until_us
                    .get_or_insert(limit.saturating_add(now_us))
                    .get();
                let mut is_done =
                    || part.agent.drained() && part.shared.requests.table.all_answered();
                now_us < until && (has_worked || !is_done())
            }
        }
    }
}

impl<A: Agent> Part<A> {
    /// Calls `run` with the agent. `None` after a panic: the group has failed, and no code of the
    /// agent may run again.
    fn guarded<T>(&mut self, run: impl FnOnce(&mut A) -> T) -> Option<T> {
        let _entered = self.current().enter();
        match catch_unwind(AssertUnwindSafe(|| run(&mut self.agent))) {
            Ok(done) => Some(done),
            Err(panic) => {
                self.shared.fail(panic::fault(self.agent.stage(), &*panic));
                None
            }
        }
    }

    /// A group that has failed begins no further step.
    fn has_long_turn(&self) -> bool {
        self.agent.has_long_turn() && self.shared.stop() != Stop::Now
    }

    /// Returns the part and the turn's result. `None`: the part has panicked, and left its group.
    pub(super) fn run_long_turn(mut self) -> Option<(Self, Result<(), Fault>)> {
        if self.shared.stop() == Stop::Now {
            return Some((self, Ok(())));
        }
        let now_us = self.shared.clock.now_us();
        let Some(result) = self.guarded(|agent| agent.long_turn(now_us)) else {
            self.leave();
            return None;
        };
        Some((self, result))
    }

    pub(super) fn run_long_close(mut self) {
        self.guarded(A::long_close);
        self.leave();
    }

    /// The thread has ended before the part arrived, so the group has to end on all threads.
    pub(super) fn refuse(self) {
        self.shared.request_stop(Stop::Now);
        self.leave();
    }

    /// Drops the stages, and then removes the part from the group's `Ending`.
    fn leave(self) {
        let _entered = self.current().enter();
        let Self {
            agent,
            ending,
            label: &(name, is_background),
            ..
        } = self;
        // This may drop the state machine, which is user code.
        panic::contain("dropping a stage", || drop(agent));
        ending.leave(name, is_background);
    }

    fn current(&self) -> Current {
        Current::of(self.host, A::RUNS_USER_CODE)
    }
}
