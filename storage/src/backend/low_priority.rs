//! Lowers the priority of background threads.

/// Increment of the nice value. On a busy core such a thread gets about a third of the time of a
/// normal one. With a larger value, a log that waits for its next segment would wait too long when
/// all cores are busy.
#[cfg(target_os = "linux")]
const NICER: i32 = 5;

/// Lowers the priority of the calling thread. Does nothing on systems without priorities per
/// thread.
pub fn at_low_priority() {
    // On Linux the nice value belongs to the thread, contrary to POSIX. If the call fails, the
    // priority stays as it was.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::nice(NICER);
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    #[test]
    fn the_priority_of_other_threads_stays_as_it_was() {
        let nice = || rustix::process::getpriority_process(None).expect("its own");
        let before = nice();
        let there = std::thread::spawn(move || {
            super::at_low_priority();
            nice()
        });
        let there = there.join().expect("no panic");
        assert_eq!((nice(), there), (before, (before + super::NICER).min(19)));
    }
}
