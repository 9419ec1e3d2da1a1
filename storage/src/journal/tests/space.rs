//! Tests of the space that a new journal leaves to the groups.

use super::*;
use crate::tests::warnings::count_lines;

const KIB: u64 = 1 << 10;
const JOURNAL: u64 = 256 * KIB;

/// Three groups on one volume.
struct Host {
    memory: Memory,
    groups: Vec<Group>,
}

impl Host {
    /// `for_logs` has the space of each group's log. A group without an entry is closed again.
    fn open(memory: &Memory, from_logs: usize, for_logs: &[u64]) -> Self {
        let options = JournalOptions {
            file_bytes: JOURNAL / 2,
            from_logs,
        };
        let mut groups = open_with(memory, options).expect("they open");
        groups.truncate(for_logs.len());
        for (group, bytes) in groups.iter().zip(for_logs) {
            group.log.dir.keep_free(*bytes);
        }
        let memory = memory.clone();
        Self { memory, groups }
    }

    /// Whether short flushes get a journal on a volume of this size.
    fn gets_journal(&mut self, volume_bytes: u64) -> bool {
        self.memory.set_size(volume_bytes);
        for _ in 0..30 {
            self.groups[0].commit(1, 8).expect("durable");
        }
        !files(&self.memory).is_empty()
    }

    /// The groups' small files come on top of `for_groups`.
    #[track_caller]
    fn assert_journal_leaves(mut self, for_groups: u64) {
        assert!(!self.gets_journal(for_groups + JOURNAL - KIB));
        assert_eq!(count_lines("the journal and the groups need"), 1);
        assert!(self.gets_journal(for_groups + JOURNAL + 64 * KIB));
    }
}

#[test]
fn a_journal_leaves_the_sum_of_the_groups_and_says_so() {
    let host = Host::open(&Memory::new(1), 4, &[100 * KIB, 200 * KIB, 900 * KIB]);
    host.assert_journal_leaves(1200 * KIB);
}

#[test]
fn a_journal_leaves_the_space_of_groups_that_are_not_open_yet() {
    Host::open(&Memory::new(1), 4, &[400 * KIB]).assert_journal_leaves(1200 * KIB);
}

#[test]
fn a_journal_leaves_its_own_size_for_states_of_unknown_size() {
    Host::open(&Memory::new(1), 4, &[32 * KIB; 3]).assert_journal_leaves(JOURNAL);
}

#[test]
fn a_journal_leaves_space_for_four_snapshots_of_the_present_size() {
    let mut host = Host::open(&Memory::new(1), 4, &[400 * KIB; 3]);
    host.groups[1].commit(1, 8).expect("durable");
    let id = take(&host.groups[1].log.snapshots(), 1, 1, 200 << 10).expect("taken");
    host.assert_journal_leaves(1200 * KIB + 4 * id.bytes);
}

#[test]
fn the_files_of_a_group_count_as_part_of_its_space_after_a_restart() {
    let memory = Memory::new(1);
    let mut host = Host::open(&memory, 4, &[400 * KIB; 3]);
    for _ in 0..20 {
        host.groups[0].commit(2, 5000).expect("durable");
    }
    assert!(memory.used_bytes() > 300 * KIB);
    let left = memory.power_cut(Loss::Nothing);
    Host::open(&left, 4, &[400 * KIB; 3]).assert_journal_leaves(1200 * KIB);
}

#[test]
fn many_busy_groups_get_a_journal_beyond_their_space_or_on_an_ample_volume() {
    let gets_journal = |for_log, volume_bytes| {
        Host::open(&Memory::new(1), 1, &[for_log; 3]).gets_journal(volume_bytes)
    };
    assert!(!gets_journal(400 * KIB, 1199 * KIB + JOURNAL));
    assert!(gets_journal(400 * KIB, 1264 * KIB + JOURNAL));
    assert!(!gets_journal(u64::MAX, 16 * JOURNAL));
    assert!(gets_journal(u64::MAX, 17 * JOURNAL));
}

#[test]
fn many_busy_groups_ask_for_space_again_after_a_pause() {
    let mut host = Host::open(&Memory::new(1), 1, &[400 * KIB; 3]);
    assert!(!host.gets_journal(1200 * KIB));
    let first = (1..100).find(|_| host.gets_journal(2000 * KIB));
    assert_eq!(first, Some(1024 / 30));
}
