//! The apply budget: limits how much of the log one call of `StateMachine::apply` gets, so that a
//! slow state machine delays only its own callers.
//!
//! During a call the thread does nothing else: no read is answered, and where all stages share the
//! thread (`Threads::Shared`, a driven node) no heartbeat is sent or received. How long a command
//! takes is known only afterwards, so the first call gets little, and later ones more as long as
//! they are fast. A single slow command still blocks the thread until it is done.
//!
//! A state that commits each batch pays for the commit however short the batch is. So its calls may
//! take longer than their commits, or a backlog would spend its time on those. A
//! copy-on-write view costs each batch a copy, which the next call makes. That time is known only
//! once the calls have shrunk to a single entry, and then counts like a commit.

/// An entry counts for at least so many bytes, those of a short record, also if it takes fewer in a
/// run.
const ENTRY_BYTES: u64 = 64;

/// Target time of a call: after one that took less than half of it the next gets more, after a
/// longer one less. A turn ends when its calls together took this long. Well below the shortest
/// election timeout.
const CALL_US: u64 = 2_000;
/// Maximum bytes of the first call.
const FIRST_BYTES: u64 = 4 << 10;
/// Maximum bytes of a call for each `CALL_US` of its target time; a longer entry is applied alone.
const MOST_BYTES: u64 = 256 << 10;
/// The target time is at least so many commits. Calls take between a half of the target and all of
/// it, so the commands get at least the time of their commits.
const COMMITS_PER_CALL: u64 = 2;
/// Commits raise the target to at most this fraction of the election timeout, because heartbeats
/// may share the thread.
const ELECTION_FRACTION: u64 = 4;

/// The bytes that entries count for.
pub(crate) fn weight(entries: u64, bytes: u64) -> u64 {
    bytes.max(entries * ENTRY_BYTES)
}

#[derive(Debug)]
pub(crate) struct ApplyBudget {
    bytes: u64,
    /// When the turn and the current call began.
    turn_us: u64,
    call_us: u64,
    /// The moving average of the time of a commit; 0 for a state without commits.
    commit_us: u64,
    /// The time that any call takes after a view was published; `None` for a state without views.
    copy_us: Option<u64>,
    target_us: u64,
    max_target_us: u64,
}

impl ApplyBudget {
    pub(crate) fn new(election_timeout_us: u64, has_views: bool) -> Self {
        Self {
            bytes: FIRST_BYTES,
            turn_us: 0,
            call_us: 0,
            commit_us: 0,
            copy_us: has_views.then_some(0),
            target_us: CALL_US,
            max_target_us: CALL_US.max(election_timeout_us / ELECTION_FRACTION),
        }
    }

    /// A turn begins.
    pub(crate) fn begin(&mut self, now_us: u64) {
        (self.turn_us, self.call_us) = (now_us, now_us);
    }

    /// A call with a part of a backlog begins. The search for its entries counts only for the turn:
    /// it takes as long for a smaller call, so it would shrink all calls to one entry.
    pub(crate) fn begin_call(&mut self, now_us: u64) {
        self.call_us = now_us;
    }

    /// The current call has spent `us` on a commit. That counts only for the turn, like the search,
    /// and lets the next calls take longer.
    pub(crate) fn count_commit(&mut self, us: u64) {
        self.call_us += us;
        self.commit_us = match self.commit_us {
            0 => us,
            before => (3 * before + us) / 4,
        };
        // The copy is part of the call, so the call needs time for the copy and for the commands.
        let fixed_us = self.commit_us + 2 * self.copy_us.unwrap_or(0);
        self.target_us = (COMMITS_PER_CALL * fixed_us).clamp(CALL_US, self.max_target_us);
    }

    /// Maximum bytes of the next call.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Maximum entries of the next call. So it may end inside a run.
    pub(crate) fn entries(&self) -> u64 {
        (self.bytes / ENTRY_BYTES).max(1)
    }

    /// How long the current call has taken.
    pub(crate) fn call_time(&self, now_us: u64) -> u64 {
        now_us.saturating_sub(self.call_us)
    }

    /// A call has applied `bytes` and ended now. Returns whether the turn continues.
    pub(crate) fn took(&mut self, bytes: u64, now_us: u64) -> bool {
        let us = self.call_time(now_us);
        self.call_us = now_us;
        let is_single = self.entries() == 1;
        if let Some(copy_us) = self.copy_us.as_mut().filter(|it| is_single || us < **it) {
            *copy_us = us;
        }
        if us > self.target_us {
            self.bytes = (bytes.saturating_mul(self.target_us) / us).clamp(1, self.most_bytes());
        } else if us < self.target_us / 2 && bytes >= self.bytes / 2 {
            self.bytes = (self.bytes * 2).min(self.most_bytes());
        }
        now_us.saturating_sub(self.turn_us) < CALL_US
    }

    fn most_bytes(&self) -> u64 {
        MOST_BYTES.saturating_mul(self.target_us / CALL_US)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ELECTION_US: u64 = 1_000_000;

    /// Applies a backlog of commands that each have so many bytes and take so long. Returns the
    /// time of all commits, and of the last call.
    fn backlog(mut count: u64, (bytes, command_us): (u64, u64), commit_us: &[u64]) -> (u64, u64) {
        let (mut budget, mut commits) = (
            ApplyBudget::new(ELECTION_US, false),
            commit_us.iter().cycle(),
        );
        let (mut committing_us, mut call_us) = (0, 0);
        while count > 0 {
            let fitting = (budget.bytes() / bytes).clamp(1, budget.entries());
            let (taken, commit_us) = (fitting.min(count), *commits.next().expect("endless"));
            call_us = fitting * command_us;
            budget.begin(0);
            budget.count_commit(commit_us);
            budget.took(weight(taken, taken * bytes), taken * command_us + commit_us);
            committing_us += commit_us;
            count -= taken;
        }
        (committing_us, call_us)
    }

    #[test]
    fn the_batches_of_a_backlog_grow_until_they_pay_for_their_commits() {
        for commit_us in [&[1_000][..], &[10_000], &[100_000], &[500, 30_000]] {
            for command in [(40, 700), (40, 20), (16 << 10, 50)] {
                let count = 10_000_000 / command.1;
                let (committing_us, _) = backlog(count, command, commit_us);
                assert!(
                    committing_us <= 15_000_000,
                    "{committing_us} µs for {command:?} and {commit_us:?}"
                );
            }
        }
    }

    #[test]
    fn no_commit_makes_a_call_longer_than_a_part_of_the_election_timeout() {
        let (_, call_us) = backlog(100_000, (40, 700), &[5 * ELECTION_US]);
        assert!((ELECTION_US / 8..=ELECTION_US / 4).contains(&call_us));
    }

    #[test]
    fn the_batches_of_a_backlog_grow_until_they_pay_for_the_copy_of_a_view() {
        // The entries and the time of the last of many calls.
        let converged = |copy_us: u64, command_us: u64| {
            let (mut budget, mut last) = (ApplyBudget::new(ELECTION_US, true), (0, 0));
            for _ in 0..40 {
                let entries = budget.entries();
                last = (entries, copy_us + entries * command_us);
                budget.begin(0);
                budget.count_commit(1);
                budget.took(weight(entries, 0), last.1 + 1);
            }
            last
        };
        for copy_us in [3_000, 20_000, 100_000] {
            let (entries, call_us) = converged(copy_us, 10);
            assert!(copy_us / 4 <= entries * 10, "{entries} after {copy_us} µs");
            assert!(call_us <= ELECTION_US / 4);
        }
        assert!(converged(0, 10).1 <= CALL_US);
        assert!(
            converged(0, 20_000).0 <= 4,
            "slow commands look like a copy"
        );
    }

    /// One call of a turn of its own.
    fn took(budget: &mut ApplyBudget, bytes: u64, us: u64) -> bool {
        budget.begin(7);
        budget.took(bytes, 7_u64.saturating_add(us))
    }

    #[test]
    fn a_fast_machine_soon_gets_the_largest_calls() {
        let mut budget = ApplyBudget::new(ELECTION_US, false);
        for _ in 0..6 {
            let bytes = budget.bytes();
            assert!(took(&mut budget, bytes, 100));
        }
        assert_eq!(budget.bytes(), MOST_BYTES);
        // A fast call that did not use its bytes does not raise them.
        let mut budget = ApplyBudget::new(ELECTION_US, false);
        assert!(took(&mut budget, 72, 1));
        assert_eq!(budget.bytes(), FIRST_BYTES);
    }

    #[test]
    fn a_slow_machine_gets_smaller_calls_but_at_least_one_entry() {
        let mut budget = ApplyBudget::new(ELECTION_US, false);
        // 40 commands in 40 ms: two of them fit into a call.
        assert!(!took(&mut budget, 40 * 72, 40_000));
        assert_eq!(budget.bytes(), 2 * 72);
        assert!(!took(&mut budget, 72, u64::MAX));
        assert_eq!(budget.bytes(), 1);
        // It recovers when the machine becomes fast again.
        for _ in 0..18 {
            let bytes = budget.bytes();
            took(&mut budget, bytes, 10);
        }
        assert_eq!(budget.bytes(), MOST_BYTES);
    }

    #[test]
    fn a_slow_search_of_the_log_ends_the_turn_and_does_not_shrink_the_calls() {
        let mut budget = ApplyBudget::new(ELECTION_US, false);
        budget.begin(0);
        budget.begin_call(2 * CALL_US);
        assert!(!budget.took(FIRST_BYTES, 2 * CALL_US + 100));
        assert_eq!(budget.bytes(), 2 * FIRST_BYTES);
    }

    /// Calls of one command that each take half of the target time. Thousands of them once made up
    /// one turn, and the leader received nothing for a second.
    #[test]
    fn a_turn_of_many_short_calls_ends_in_time() {
        let mut budget = ApplyBudget::new(ELECTION_US, false);
        for turn in 1..4 {
            let begin_us = turn * 1_000_000;
            budget.begin(begin_us);
            let calls = (1..).find(|call| !budget.took(72, begin_us + call * 1_100));
            assert_eq!(calls, Some(2), "turn {turn}");
        }
    }
}
