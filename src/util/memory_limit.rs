//! The memory that this process may use.

/// A memory limit of this process, and its source.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Memory {
    pub(crate) bytes: u64,
    pub(crate) limit: &'static str,
}

/// The lowest of all limits; `None` if none is known.
#[cfg(target_os = "linux")]
pub(crate) fn memory_of_machine() -> Option<Memory> {
    let mut limits: Vec<(u64, &'static str)> = Vec::new();
    for group in ringbuf::control_groups("memory") {
        let files = ["memory.max", "memory.limit_in_bytes"].map(|file| group.join(file));
        let found = files.iter().flat_map(std::fs::read_to_string);
        let found = found.flat_map(|text| text.trim().parse());
        limits.extend(found.map(|bytes| (bytes, "the limit of its control group")));
    }
    limits.extend(
        storage::address_space_limit()
            .map(|bytes| (bytes, "its limit of address space (ulimit -v)")),
    );
    let total = std::fs::read_to_string("/proc/meminfo")
        .ok()
        .and_then(|text| {
            let line = text.lines().find(|line| line.starts_with("MemTotal:"))?;
            line.split_whitespace().nth(1)?.parse::<u64>().ok()
        });
    limits.extend(total.map(|kib| (kib.saturating_mul(1 << 10), "the memory of the machine")));
    let (bytes, limit) = limits.into_iter().min()?;
    Some(Memory { bytes, limit })
}

/// No limit is known on this system.
#[cfg(not(target_os = "linux"))]
pub(crate) fn memory_of_machine() -> Option<Memory> {
    None
}
