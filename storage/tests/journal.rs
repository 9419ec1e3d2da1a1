//! A power cut under logs that share a journal (`src/journal/`), on a real ext4.
//!
//! The file system is in an image. What it has not written there is lost when a copy of the image is mounted instead.
#![cfg(target_os = "linux")]

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use storage::journal::{JournalOptions, replay};
use storage::record::{Header, encode_into};
use storage::{Disk, Env, FlushBackend, FlushState, Log, Options, SharedDisk};

const LOGS: u32 = 12;
const ROUNDS: u64 = 30;

/// Its files take turns several times.
const JOURNAL: JournalOptions = JournalOptions {
    file_bytes: 512 << 10,
    from_logs: 4,
};

fn run(program: &str, args: &[&Path]) -> bool {
    let output = Command::new(program).args(args).output();
    output.is_ok_and(|output| output.status.success())
}

/// A mounted image.
struct Mounted(PathBuf);

impl Mounted {
    /// `None` if this user or this machine cannot do that.
    fn new(image: &Path, at: PathBuf) -> Option<Self> {
        std::fs::create_dir(&at).expect("a directory");
        run("mount", &["-oloop".as_ref(), image, &at]).then_some(Self(at))
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        run("umount", &["--lazy".as_ref(), &self.0]);
    }
}

fn open(env: &Env, dir: &Path, group: u32) -> Log<SharedDisk> {
    let mut options = Options::default();
    options.segment_bytes = 128 << 10;
    options.max_record_bytes = 16 << 10;
    let disk = env.disk(dir.join(format!("group-{group}")));
    Log::open(disk, options, 0xC1, group, 1)
        .expect("it opens")
        .0
}

fn append(log: &mut Log<SharedDisk>, round: u64) {
    let (mut records, first) = (Vec::new(), log.last() + 1);
    for index in first..first + 1 + round % 5 {
        let header = Header {
            index,
            term: 1,
            time_us: index,
            origin: 1,
            token: 0,
            kind: 1,
        };
        encode_into(&mut records, &header, &[index as u8; 700]);
    }
    log.append(&records, first, first + round % 5)
        .expect("written");
}

/// Flushes all logs in one round.
fn flush(env: &Env, logs: &mut [Log<SharedDisk>]) {
    for log in logs.iter_mut() {
        assert!(log.start_flush().expect("begun"));
    }
    env.submit();
    let deadline = Instant::now() + Duration::from_secs(60);
    for log in logs {
        while log.poll_flush().expect("flushed") != FlushState::Done {
            assert!(Instant::now() < deadline, "a flush does not end");
            env.reap();
            std::thread::yield_now();
        }
    }
}

#[test]
fn a_power_cut_takes_nothing_that_logs_have_flushed_together() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let image = dir.path().join("image");
    let file = std::fs::File::create(&image).expect("created");
    file.set_len(32 << 20).expect("longer");
    let formatted = run("mkfs.ext4", &["-q".as_ref(), &image]);
    let mounted = Mounted::new(&image, dir.path().join("before"));
    let Some(mounted) = mounted.filter(|_| formatted) else {
        eprintln!("skipped: it needs root, mkfs.ext4 and loop devices");
        return;
    };
    for backend in [FlushBackend::Auto, FlushBackend::Thread] {
        let env = Env::start_with(&mounted.0, backend, JOURNAL).expect("a flusher");
        let mut logs: Vec<_> = (0..LOGS).map(|id| open(&env, &mounted.0, id)).collect();
        // The first flush creates the journal in the background. Its header is written last.
        let has_header = |bytes: Vec<u8>| bytes.starts_with(b"rr jrnl");
        while !std::fs::read(mounted.0.join("journal-0")).is_ok_and(has_header) {
            logs.iter_mut().for_each(|log| append(log, 1));
            flush(&env, &mut logs);
        }
        for round in 1..=ROUNDS {
            logs.iter_mut().for_each(|log| append(log, round));
            flush(&env, &mut logs);
            if !round.is_multiple_of(10) {
                continue;
            }
            // Written, but not flushed: some of it may survive.
            logs.iter_mut().for_each(|log| append(log, round));
            let copy = dir.path().join(format!("copy-{backend:?}-{round}"));
            std::fs::copy(&image, &copy).expect("copied");
            let after = Mounted::new(&copy, copy.with_extension("mounted")).expect("mounted");
            replay(&Disk::new(&after.0)).expect("replayed");
            let env = Env::start(&after.0, FlushBackend::Auto).expect("a flusher");
            for (id, log) in (0..).zip(&logs) {
                let found = open(&env, &after.0, id).last();
                let (durable, last) = (log.durable(), log.last());
                assert!(
                    (durable..=last).contains(&found),
                    "log {id} has {found} entries after a power cut, {durable} were durable"
                );
            }
        }
        drop(logs);
        env.close().expect("written back");
        assert!(!mounted.0.join("journal-0").exists());
    }
}
