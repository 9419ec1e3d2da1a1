//! The clocks of a node: the machine's, or a simulator's.
//!
//! Where the system has one, this is a clock that continues while the machine is suspended: a
//! leader that resumes must find its lease expired. (In a virtual machine that is paused from
//! outside, no clock may show the pause.)

use std::sync::LazyLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Clocks that differ by at most this agree.
pub(crate) const TOLERANCE_US: u64 = 1_000_000;

/// Linux draws this UUID at each boot.
static BOOT_ID: LazyLock<[u64; 2]> = LazyLock::new(|| {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let id = u128::from_str_radix(&text.trim().replace('-', ""), 16).unwrap_or(0);
    [(id >> 64) as u64, id as u64]
});

/// A duration in microseconds, the unit of all times in this crate; saturates.
pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// The end of a caller's timeout; `None` if it is beyond the clock's range.
pub(crate) fn deadline(limit: Duration) -> Option<Instant> {
    Instant::now().checked_add(limit)
}

/// The time left until a [`deadline`].
pub(crate) fn time_left(deadline: Option<Instant>) -> Duration {
    deadline.map_or(Duration::MAX, |at| {
        at.saturating_duration_since(Instant::now())
    })
}

/// The node's clocks. Stages get the time at which their turn began; code that needs a time after a
/// request arrived reads the clock again.
#[derive(Clone, Debug)]
pub(crate) enum Clock {
    /// The machine's clocks.
    System { start_us: u64 },
    /// Clocks that a simulator sets.
    #[cfg(feature = "sim")]
    Simulated(crate::sim::node::clock::NodeClock),
}

impl Clock {
    pub(crate) fn system() -> Self {
        LazyLock::force(&BOOT_ID); // No stage is to read a file.
        Self::System {
            start_us: since_boot_us(),
        }
    }

    /// Microseconds since the node started; monotonic.
    pub(crate) fn now_us(&self) -> u64 {
        match self {
            Self::System { start_us } => since_boot_us().saturating_sub(*start_us),
            #[cfg(feature = "sim")]
            Self::Simulated(clock) => clock.now_us(),
        }
    }

    /// Microseconds since a moment that all nodes of this process share; monotonic. In a simulation
    /// it stands still once the node's process has ended.
    #[inline]
    pub(crate) fn common_us(&self) -> u64 {
        match self {
            Self::System { .. } => since_boot_us(),
            #[cfg(feature = "sim")]
            Self::Simulated(clock) => clock.true_us(),
        }
    }

    /// The id of the machine's boot, or zeros without one, and the time from that boot to the start
    /// of the node.
    pub(crate) fn boot(&self) -> ([u64; 2], u64) {
        match self {
            Self::System { start_us } => (*BOOT_ID, *start_us),
            #[cfg(feature = "sim")]
            Self::Simulated(_) => ([0; 2], 0),
        }
    }

    /// The CPU time of this thread. Where that is unknown, all time counts.
    pub(crate) fn thread_cpu_us(&self) -> u64 {
        #[cfg(any(target_os = "linux", target_os = "android"))]
        if matches!(self, Self::System { .. }) {
            let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
            return Duration::try_from(time).map_or(0, micros);
        }
        self.now_us()
    }

    /// Whether a CPU quota has caused the stall that has just ended. In a simulation, every stall
    /// stands for a quota.
    pub(crate) fn is_stall_of_quota(&self) -> bool {
        !matches!(self, Self::System { .. }) || ringbuf::note_stall()
    }

    /// Whether [`Clock::sleep`] lets time pass on this thread.
    pub(crate) fn can_sleep(&self) -> bool {
        match self {
            Self::System { .. } => true,
            #[cfg(feature = "sim")]
            Self::Simulated(_) => crate::sim::node::job::is_on_job_thread(),
        }
    }

    pub(crate) fn sleep(&self, time_us: u64) {
        match self {
            Self::System { .. } => std::thread::sleep(Duration::from_micros(time_us)),
            #[cfg(feature = "sim")]
            Self::Simulated(_) => _ = crate::sim::node::job::sleep(time_us),
        }
    }

    /// [`Clock::now_us`] and [`Clock::unix_us`] of the same moment.
    pub(crate) fn now_and_unix_us(&self) -> (u64, u64) {
        /// After a longer gap, the thread has lost its core between the two readings.
        const MAX_GAP_US: u64 = 100;
        let read = || (self.now_us(), self.unix_us());
        let mut attempts = std::iter::repeat_with(read).take(3);
        let close = attempts.find(|(now_us, _)| self.now_us() - now_us <= MAX_GAP_US);
        close.unwrap_or_else(read)
    }

    /// Microseconds since the Unix epoch, by the wall clock, which may jump.
    pub(crate) fn unix_us(&self) -> u64 {
        match self {
            Self::System { .. } => SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .map_or(0, micros),
            #[cfg(feature = "sim")]
            Self::Simulated(clock) => clock.unix_us(),
        }
    }
}

/// Whether the clock continues while the machine is suspended.
pub(crate) const COUNTS_SUSPENSION: bool = cfg!(any(target_os = "linux", target_os = "android"));

/// Time since a fixed moment before this process started.
#[cfg(any(target_os = "linux", target_os = "android"))]
fn since_boot_us() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    now.tv_sec as u64 * 1_000_000 + now.tv_nsec as u64 / 1_000
}

#[cfg(not(any(target_os = "linux", target_os = "android")))]
fn since_boot_us() -> u64 {
    use std::sync::OnceLock;
    static FIRST_LOOK: OnceLock<Instant> = OnceLock::new();
    micros(FIRST_LOOK.get_or_init(Instant::now).elapsed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_machines_clock_is_monotonic() {
        let clock = Clock::system();
        let (first, began) = (clock.now_us(), std::time::Instant::now());
        let mut last = first;
        while began.elapsed() < Duration::from_millis(2) {
            let now = clock.now_us();
            assert!(last <= now, "from {last} back to {now}");
            last = now;
        }
        // Read once more: the thread may have been suspended since the last reading.
        let last = clock.now_us();
        assert!(
            last >= first + 1_000,
            "it moved from {first} to {last} in 2 ms"
        );
    }
}
