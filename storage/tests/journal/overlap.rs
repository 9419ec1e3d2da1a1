//! Tests of power cuts on real file systems while batches are in flight. A loop device ends its
//! writes at once, so the test takes some of those that nobody has reaped out of the image.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};

use super::*;
use crate::power_cut::XFS;
use crate::volume::run;

const BLOCK: usize = 4096;

#[test]
#[cfg_attr(not(feature = "io-uring"), ignore = "needs io_uring")]
fn on_ext4() {
    (RELEASES.into_iter()).for_each(|release| survives_holes(EXT4, release));
}

#[test]
#[cfg_attr(not(feature = "io-uring"), ignore = "needs io_uring")]
fn on_xfs() {
    (RELEASES.into_iter()).for_each(|release| survives_holes(XFS, release));
}

fn survives_holes(kind: Kind, release: &str) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let [image, cut] = ["image", "cut"].map(|name| dir.path().join(name));
    let new = || Volume::new(&image, kind, WRITE_BACK);
    let Some(volume) = has_io_uring().then(new).flatten() else {
        return;
    };
    let (durable, batches) = cut_with_batches_in_flight(&volume, &cut, release);
    drop(volume);
    // The bytes that the newest three batches keep.
    for kept in [[BLOCK, 0, BLOCK], [BLOCK, BLOCK, 512], [512, BLOCK, 0]] {
        let torn = dir.path().join(format!("torn-{}-{}", kept[0], kept[1]));
        run(&["cp", "--sparse=always"], &[&cut, &torn]).expect("copied");
        let file = File::options().write(true).open(&torn).expect("opened");
        for (at, kept) in batches.iter().rev().zip(kept) {
            file.write_all_at(&[0; BLOCK][kept..], at + kept as u64)
                .expect("written");
        }
        let volume = Volume::after_power_cut(&torn, kind);
        replay(&Disk::new(volume.path())).expect("a hole is no damage");
        let env = Env::start(volume.path(), FlushBackend::Auto).expect("a flusher");
        let found = open(&env, volume.path(), 0).1;
        assert!(
            found.last_index > durable,
            "{kept:?}: the batches before the hole count"
        );
        assert_eq!(found.data_loss, None, "{kept:?}");
    }
}

/// Returns the durable index, and the offsets of the overlapping batches in the image.
fn cut_with_batches_in_flight(volume: &Volume, cut: &Path, release: &str) -> (u64, Vec<u64>) {
    let env = Env::start_on(volume.path(), FlushBackend::Uring, JOURNAL, Some(release));
    let env = env.expect("a flusher");
    let (gate, mut options) = (Arc::new(Mutex::new(())), Options::default());
    let of_callback = gate.clone();
    options.on_complete = Some(Arc::new(move || drop(of_callback.lock())));
    options.segment_bytes = 128 << 10;
    options.max_record_bytes = 16 << 10;
    let opened = Log::open(
        env.disk(volume.path().join("group-0")),
        options,
        0xC1,
        0,
        NodeId(1),
    );
    let mut log = opened.expect("it opens").0;
    let deadline = Instant::now() + Duration::from_secs(120);
    // A further segment would end the overlap.
    while log.direct_flushes() == 0 || !log.appends_in_place(8 << 10) {
        assert!(Instant::now() < deadline, "no direct write");
        append(&mut log, 0);
        flush(&env, std::slice::from_mut(&mut log));
    }
    let durable = log.durable();
    let _held = gate.lock(); // The thread of an idle journal would report the batches.
    for _ in 0..7 {
        append(&mut log, 0);
        while !log.start_overlapping_flush().expect("begun") {
            assert!(Instant::now() < deadline, "no batch overlaps");
            log.poll_flush().expect("sound");
            env.submit();
        }
    }
    let journal = fs::read(volume.path().join("journal-0")).expect("read");
    loop {
        assert!(
            Instant::now() < deadline,
            "the batches do not reach the disk"
        );
        env.submit();
        volume.cut_power(cut);
        let batches = overlapping_batches(cut, &journal[16..24]);
        if batches.len() >= 5 {
            return (durable, batches);
        }
    }
}

/// The offsets of the batches with unreported entries, oldest first.
fn overlapping_batches(image: &Path, salt: &[u8]) -> Vec<u64> {
    let (file, mut header, mut batches) = (File::open(image).expect("opened"), [0; 40], Vec::new());
    for at in (0..file.metadata().expect("it is open").len()).step_by(BLOCK) {
        file.read_exact_at(&mut header, at).expect("read");
        if header.starts_with(salt) && header[36..] != [0; 4] {
            let first = u64::from_le_bytes(header[16..24].try_into().expect("8 bytes"));
            batches.push((first, at));
        }
    }
    batches.sort_unstable();
    batches.into_iter().map(|(_, at)| at).collect()
}
