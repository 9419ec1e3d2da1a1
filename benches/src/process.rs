//! Resource usage of this process, from /proc: its own memory, CPU time, and wake-ups.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// CPU time of all threads, user and system, including those that have ended.
pub fn cpu_seconds() -> f64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

/// Number of times that a thread of this process went to sleep voluntarily, which is about the
/// number of wake-ups.
pub fn sleeps() -> u64 {
    threads("status")
        .iter()
        .filter_map(|text| field(text, "voluntary_ctxt_switches:"))
        .sum()
}

fn threads(file: &str) -> Vec<String> {
    let Ok(tasks) = std::fs::read_dir("/proc/self/task") else {
        return Vec::new();
    };
    let read = |task: std::fs::DirEntry| std::fs::read_to_string(task.path().join(file)).ok();
    tasks.flatten().filter_map(read).collect()
}

fn field(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.trim().trim_end_matches(" kB").parse().ok()
}

/// Anonymous memory in KiB. Mapped files, which are page cache, are not included.
pub fn own_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    field(&status, "RssAnon:").unwrap_or(0)
}

/// Memory in KiB, mapped files included.
pub fn rss_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    field(&status, "VmRSS:").unwrap_or(0)
}

/// The threads that this process has started, and the workers that the kernel runs for io_uring at
/// the moment.
pub fn thread_counts() -> (usize, usize) {
    let names = threads("comm");
    let workers = names.iter().filter(|name| name.starts_with("iou-")).count();
    (names.len() - workers, workers)
}

/// Samples the memory of this process every few milliseconds.
pub struct MemoryWatch {
    stop: Arc<AtomicBool>,
    most: Arc<AtomicU64>,
    base: u64,
    thread: Option<JoinHandle<()>>,
}

impl MemoryWatch {
    pub fn begin() -> Self {
        let (stop, most) = (
            Arc::new(AtomicBool::new(false)),
            Arc::new(AtomicU64::new(0)),
        );
        let (stop_flag, max_seen) = (stop.clone(), most.clone());
        let thread = std::thread::spawn(move || {
            while !stop_flag.load(Ordering::Relaxed) {
                max_seen.fetch_max(own_kib(), Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(5));
            }
        });
        Self {
            stop,
            most,
            base: own_kib(),
            thread: Some(thread),
        }
    }

    /// Maximum growth since `begin`, in MiB.
    pub fn growth_mib(mut self) -> f64 {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // The thread does not panic; if it did, the maximum so far is used.
            let _ = thread.join();
        }
        self.most.load(Ordering::Relaxed).saturating_sub(self.base) as f64 / 1024.0
    }
}
