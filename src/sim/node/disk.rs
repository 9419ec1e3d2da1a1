//! The disk of a node, as its log uses it.

use std::io;

use storage::backend::File;
use storage::journal::{Journal, JournalOptions, Journaled, replay};
use storage::{Dir, Memory, StorageError};

use crate::config::Config;
use crate::runtime::group::member_start::HostCluster;
use crate::runtime::group::stages::Stages;
use crate::runtime::loan::Lender;
use crate::sim::rng::Rng;

/// The directory of a node.
pub(crate) type SimDisk = Journaled<Memory>;

/// The stages of a node on such a disk.
pub(crate) type SimStages = Stages<Lender<SimDisk>>;

/// The cluster of hosts with any number of groups.
pub(crate) const CLUSTER: HostCluster = HostCluster {
    id: 0xC1,
    is_named: true,
    is_own: false,
};

/// Files of the journal that are soon full, so that they take turns.
const JOURNAL: JournalOptions = JournalOptions {
    file_bytes: 128 << 10,
    from_logs: 1,
};

/// The journal's options for a single group, whose short flushes are direct writes.
const JOURNAL_OF_ONE: JournalOptions = JournalOptions {
    from_logs: 4,
    ..JOURNAL
};

pub(crate) const JOURNAL_FILES: [&str; 2] = ["journal-0", "journal-1"];

/// How long flushes take.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskSpeed {
    pub(crate) mean_us: u64,
    pub(crate) election_us: u64,
    /// Flushes take about two election timeouts longer.
    pub(crate) is_slow: bool,
    /// Without faults, they take a small part of an election timeout at most.
    pub(crate) has_faults: bool,
}

impl DiskSpeed {
    pub(crate) fn draw(self, rng: &mut Rng) -> u64 {
        let takes_us = rng.around(self.mean_us);
        match (self.has_faults, self.is_slow) {
            (false, _) => takes_us.min(self.election_us / 50).max(1),
            (true, false) => takes_us,
            (true, true) => takes_us + rng.around(2 * self.election_us),
        }
    }
}

/// The directory of a server of a site, after a replay. Its log takes the steps of the journal
/// itself. Half of the servers flush through a journal, as those do that have many groups. Half of
/// the others use one for short flushes.
pub(crate) fn with_own_journal(disk: &Memory, id: u32) -> Result<SimDisk, StorageError> {
    replay(disk)?;
    let limits = match id % 4 {
        0 | 2 => Some(JOURNAL),
        1 => Some(JOURNAL_OF_ONE),
        _ => None,
    };
    let start = |limits| Journal::start(disk.clone(), limits).expect("it needs no thread");
    Ok(Journaled::new(disk.clone(), limits.map(start)))
}

pub(crate) fn options(config: &Config, created_us: u64) -> storage::Options {
    let mut options = storage::Options::default();
    options.segment_bytes = config.group.segment_bytes;
    options.max_record_bytes = config.group.max_entry_bytes;
    let initial_membership = config.group.initial_membership();
    options.initial_membership =
        (!initial_membership.members().is_empty()).then_some(initial_membership);
    options.replaces = config.group.rejoin_with_empty_dir;
    options.created_us = created_us;
    options
}

/// A careless copy: keeps the journal that the disk has now, in a folder that nothing else reads.
/// With `returns`, the journal is written back as at a clean end, and the one that was kept before
/// takes its place. Returns whether that has happened.
pub(crate) fn copy_journal(disk: &Memory, returns: bool) -> io::Result<bool> {
    let read = |dir: &Memory| {
        let bytes = JOURNAL_FILES.iter().map(|name| {
            let file = dir.open(name)?;
            let mut bytes = vec![0; file.length()? as usize];
            file.read_at(0, &mut bytes).map(|()| bytes)
        });
        bytes.collect::<io::Result<Vec<_>>>().ok()
    };
    let write = |dir: &Memory, files: Vec<Vec<u8>>| {
        for (name, bytes) in JOURNAL_FILES.iter().zip(files) {
            let file = dir.create(name, bytes.len() as u64)?;
            file.write_at(0, &bytes)?;
            file.sync()?;
        }
        dir.sync_dir("")
    };
    let kept = disk.folder("kept");
    let earlier = read(&kept).filter(|_| returns);
    if let Some(present) = read(disk) {
        write(&kept, present)?;
    }
    match earlier {
        Some(earlier) if replay(disk).is_ok() => write(disk, earlier).map(|()| true),
        _ => Ok(false),
    }
}
