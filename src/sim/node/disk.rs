//! The disk of a node, as its log uses it.

use std::io;

use storage::journal::{Journal, JournalOptions, Journaled, replay};
use storage::medium::File;
use storage::{Dir, Log, Memory, Recovered, StorageError};

use crate::config::Config;
use crate::runtime::group::origin::HostCluster;

/// The directory of a node.
pub(crate) type SimDisk = Journaled<Memory>;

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

/// The same for a single group, whose short flushes are direct writes.
const JOURNAL_OF_ONE: JournalOptions = JournalOptions {
    from_logs: 4,
    ..JOURNAL
};

/// Half of the nodes flush through a journal, as those do that have many groups. Half of the others use one for short flushes.
pub(crate) fn open(
    disk: &Memory,
    config: &Config,
    (cluster, created_us): (u64, u64),
) -> Result<(Log<SimDisk>, Recovered), StorageError> {
    replay(disk)?;
    let journal = match u64::from(config.host.id.0) {
        id if id.is_multiple_of(2) => Some(JOURNAL),
        id => is_journal_of_one(id).then_some(JOURNAL_OF_ONE),
    };
    let journal =
        journal.map(|limits| Journal::start(disk.clone(), limits).expect("it needs no thread"));
    Log::open(
        Journaled::new(disk.clone(), journal),
        options(config, created_us),
        cluster,
        config.group.id,
        u64::from(config.host.id.0),
    )
}

/// Whether the node with this id uses a journal only for short flushes.
pub(crate) fn is_journal_of_one(id: u64) -> bool {
    id % 4 == 1
}

pub(crate) fn options(config: &Config, created_us: u64) -> storage::Options {
    let mut options = storage::Options::default();
    options.segment_bytes = config.group.segment_bytes;
    options.max_record_bytes = config.group.max_entry_bytes;
    let founding = config.group.founding_membership();
    options.founding = (!founding.members().is_empty()).then_some(founding);
    options.replaces = config.group.rejoin_with_empty_dir;
    options.created_us = created_us;
    options
}

/// A careless copy: keeps the journal that the disk has now, in a folder that nothing else reads. With `returns`, the journal is
/// written back as at a clean end, and the one that was kept before takes its place. Returns whether that has happened.
pub(crate) fn copy_journal(disk: &Memory, returns: bool) -> io::Result<bool> {
    const NAMES: [&str; 2] = ["journal-0", "journal-1"];
    let read = |dir: &Memory| {
        let bytes = NAMES.iter().map(|name| {
            let file = dir.open(name)?;
            let mut bytes = vec![0; file.length()? as usize];
            file.read_at(0, &mut bytes).map(|()| bytes)
        });
        bytes.collect::<io::Result<Vec<_>>>().ok()
    };
    let write = |dir: &Memory, files: Vec<Vec<u8>>| {
        for (name, bytes) in NAMES.iter().zip(files) {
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
