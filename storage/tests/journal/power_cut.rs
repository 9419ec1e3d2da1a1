//! Tests of power cuts on the file systems of `storage/src/backend/file_system.rs`, with and
//! without a write cache. They need root.
//!
//! A test cuts the power by copying the image behind a loop device. That copy includes what a real
//! disk would have had only in its cache, so the test also checks that each flush of a log has sent
//! a cache flush to the device. No device has FUA; the kernel treats one like a device without a
//! cache.

use std::io::Write;
use std::ops::RangeInclusive;

use storage::backend::file_system::FileSystem;
use storage::{HistoryId, MachineFormat, Member, Membership, SnapshotMeta, Vote};

use super::*;
use crate::volume::{WRITE_THROUGH, run};

const LOGS: u32 = 8;

pub(crate) const XFS: Kind = Kind {
    mkfs: &["mkfs.xfs", "-q", "-m", "reflink=1"],
    bytes: 320 << 20,
    // A mount namespace of another test may still hold the original of a copy.
    options: "nouuid",
    ..EXT4
};

const OVERLAY: Kind = Kind {
    overlay: Some("rw"),
    ..EXT4
};

/// How the batches of the journal are expected to reach the disk.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Batches {
    Direct,
    /// Direct writes, while a copy of the journal shares its blocks.
    DirectToSharedBlocks,
    Buffered,
}

#[test]
fn on_ext4() {
    loses_nothing(EXT4, Batches::Direct);
}

#[test]
fn on_ext4_that_journals_data() {
    let options = "data=journal";
    loses_nothing(Kind { options, ..EXT4 }, Batches::Direct);
}

#[test]
fn on_ext4_without_a_journal() {
    let kind = Kind {
        mkfs: &["mkfs.ext4", "-q", "-b", "4096", "-O", "^has_journal"],
        needs_fsck: true,
        ..EXT4
    };
    loses_nothing(kind, Batches::Direct);
}

#[test]
fn on_xfs() {
    loses_nothing(XFS, Batches::Direct);
}

#[test]
fn on_xfs_with_reflinks() {
    loses_nothing(XFS, Batches::DirectToSharedBlocks);
}

#[test]
fn on_btrfs() {
    let kind = Kind {
        mkfs: &["mkfs.btrfs", "-q"],
        bytes: 256 << 20,
        ..EXT4
    };
    loses_nothing(kind, Batches::Buffered);
}

#[test]
fn on_an_overlay() {
    loses_nothing(OVERLAY, Batches::Buffered);
}

#[test]
fn a_volatile_overlay_is_known_to_ignore_flushes() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let overlay = Some("volatile");
    let kind = Kind { overlay, ..EXT4 };
    let Some(volume) = Volume::new(&dir.path().join("image"), kind, WRITE_BACK) else {
        return;
    };
    let found = FileSystem::of(volume.path());
    assert_eq!((&*found.name, found.ignores_flushes), ("overlay", true));
}

/// An image after a power cut, and what its logs had reported durable.
struct Cut {
    image: PathBuf,
    folder: String,
    /// For each log: where it may end, its vote, and the index of its snapshot.
    logs: Vec<(RangeInclusive<u64>, Vote, Option<u64>)>,
}

fn loses_nothing(kind: Kind, batches: Batches) {
    for cache in [WRITE_THROUGH, WRITE_BACK] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let Some(volume) = Volume::new(&dir.path().join("image"), kind, cache) else {
            return;
        };
        let found = FileSystem::of(volume.path());
        let mut cuts = Vec::new();
        let [direct, with_thread] = [FlushBackend::Auto, FlushBackend::Thread]
            .map(|backend| work(&volume, (cache, backend, batches), dir.path(), &mut cuts));
        // btrfs and XFS mount no copy beside its original.
        drop(volume);
        for cut in cuts {
            check(&cut, kind, cache);
        }
        let is_direct = batches != Batches::Buffered;
        assert_eq!(found.has_durable_direct_writes, is_direct, "{found:?}");
        assert!(!found.ignores_flushes, "{found:?}");
        assert_eq!(with_thread, 0);
        if cfg!(feature = "io-uring") && has_io_uring() {
            assert_eq!(direct > 0, is_direct, "{direct} direct writes");
        }
    }
}

/// Flushes many logs together and one alone, and cuts the power meanwhile. Returns the number of
/// direct writes.
fn work(
    volume: &Volume,
    (cache, backend, batches): (&str, FlushBackend, Batches),
    images: &Path,
    cuts: &mut Vec<Cut>,
) -> u64 {
    let folder = format!("{backend:?}");
    let root = volume.path().join(&folder);
    let host = HostIdentity {
        cluster_id: 0xC1,
        cluster_name: "test".into(),
        node_id: NodeId(1),
    };
    let _locked = HostDirectory::open(Disk::new(&root), &host, true).expect("created");
    let env = Env::start_with(&root, backend, JOURNAL).expect("a flusher");
    let mut logs: Vec<_> = (0..LOGS).map(|id| open(&env, &root, id).0).collect();
    let commit = |logs: &mut [Log<SharedDisk>], round| {
        logs.iter_mut().for_each(|log| append(log, round));
        let before = volume.cache_flushes();
        flush(&env, logs);
        // A copy of the image has what is only in the cache of the device, so it cannot show this.
        assert!(cache == WRITE_THROUGH || volume.cache_flushes() > before);
    };
    let mut cut = |logs: &mut [Log<SharedDisk>], snapshot: Option<u64>| {
        // Written, but not flushed: some of it may survive.
        logs.iter_mut().for_each(|log| append(log, 2));
        let image = images.join(format!("cut-{}", cuts.len()));
        volume.cut_power(&image);
        let promise = |(id, log): (u32, &Log<SharedDisk>)| {
            let snapshot = snapshot.filter(|_| id == 0);
            (log.durable()..=log.last(), log.durable_vote(), snapshot)
        };
        cuts.push(Cut {
            image,
            folder: folder.clone(),
            logs: (0..).zip(&*logs).map(promise).collect(),
        });
    };
    // The first flush creates the journal in the background. This file comes last.
    while !root.join("journal-run").exists() {
        commit(&mut logs, 1);
    }
    for round in 1..=30 {
        if round % 10 == 9 && batches == Batches::DirectToSharedBlocks {
            let [first, second] = ["journal-0", "journal-1"].map(|name| root.join(name));
            let copy = run(&["cp", "--reflink"], &[&first, &second, &volume.path()]);
            copy.expect("copied");
        }
        let vote = Vote {
            term: round,
            voted_for: Some(NodeId(1)),
        };
        logs[1].save_vote(vote).expect("saved");
        commit(&mut logs, round);
        if round % 10 == 0 {
            cut(&mut logs, None);
        }
    }
    let snapshot = take_snapshot(&logs[0]);
    (0..40).for_each(|_| commit(&mut logs[..1], 0));
    cut(&mut logs, Some(snapshot));
    let direct = logs.iter().map(Log::direct_flushes).sum();
    drop(logs);
    env.close().expect("written back");
    assert!(!root.join("journal-0").exists());
    direct
}

/// Takes a snapshot that is long enough to bypass the page cache. Returns its index.
fn take_snapshot(log: &Log<SharedDisk>) -> u64 {
    let index = log.durable();
    let members = vec![Member::voter(NodeId(1), "n1:7100")];
    let meta = SnapshotMeta {
        index,
        term: 1,
        time_us: index,
        membership: Membership::new(HistoryId(1), 0, members).expect("valid"),
        machine: MachineFormat::default(),
    };
    let mut file = log.snapshots().create(&meta).expect("created");
    file.write_all(&vec![7; 3 << 19]).expect("written");
    file.finish().expect("durable");
    index
}

fn check(cut: &Cut, kind: Kind, cache: &str) {
    let volume = Volume::after_power_cut(&cut.image, kind);
    let root = volume.path().join(&cut.folder);
    replay(&Disk::new(&root)).expect("replayed");
    let env = Env::start(&root, FlushBackend::Auto).expect("a flusher");
    for (id, (ends, vote, snapshot)) in (0..).zip(&cut.logs) {
        let found = open(&env, &root, id).1;
        let place = format!("{cache}, log {id} in {}", root.display());
        let last = found.last_index;
        assert!(ends.contains(&last), "{place}: {last}, not {ends:?}");
        assert_eq!((found.vote, found.data_loss), (*vote, None), "{place}");
        let index = found.snapshot.map(|(id, _)| id.index);
        assert_eq!(index, *snapshot, "{place}");
    }
}
