//! Limits for the number of clients, and for the memory of their buffers and of the keys.
//!
//! The node has priority: without a descriptor for its next segment it stops, while a client
//! without one is merely rejected. So [`reserved`] descriptors are never given to clients.

/// Maximum number of concurrent connections that completion tags can distinguish.
pub const MAX_CLIENTS: usize = 1 << 16;
/// The longest entry in the log, which bounds a transaction.
pub const MAX_ENTRY_BYTES: usize = 1 << 20;
/// Descriptors for the log, snapshots, locks, wake-ups of threads and standard streams.
const RESERVED: u64 = 64;
/// Descriptors for each other member: a connection in each direction, and their replacements after
/// a failure.
const RESERVED_PER_PEER: u64 = 4;
/// The cluster may grow to this many members without a restart of its nodes, as far as descriptors
/// are concerned.
pub const MIN_MEMBERS: usize = 5;
/// The minimum for a node, which uses about 20 when idle.
const LEAST_OPEN_FILES: u64 = 48;

/// The memory that a server needs at its peak, in sizes of its keys. A snapshot copies the shards
/// and sorts the keys, shards hold some garbage, and the buffers of the clients need memory too.
pub const STATE_COPIES: u64 = 3;
/// The buffers of one client with the longest request and its reply fit into this.
pub const MIN_CLIENT_MEMORY: u64 = 4 << 20;
const MAX_DEFAULT_CLIENT_MEMORY: u64 = 512 << 20;

/// The default limit for the buffers of all clients, in a process with `memory_bytes`.
pub fn default_client_memory(memory_bytes: u64) -> u64 {
    (memory_bytes / 6).clamp(MIN_CLIENT_MEMORY, MAX_DEFAULT_CLIENT_MEMORY)
}

/// Limits for clients.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub max_clients: usize,
    /// Maximum size of all connections' buffers together, in bytes.
    pub client_memory: usize,
    /// Maximum size of one command in the log, in bytes.
    pub max_entry_bytes: usize,
}

/// Descriptors reserved for the node: half of all if there are few.
fn reserved(open_files: u64, peers: usize) -> u64 {
    (RESERVED + RESERVED_PER_PEER * peers as u64).min(open_files / 2)
}

/// The number of clients that a process with `open_files` descriptors can serve, up to `wanted`.
/// `None` means unlimited descriptors.
pub fn max_clients(open_files: Option<u64>, peers: usize, wanted: usize) -> Result<usize, String> {
    let Some(open_files) = open_files else {
        return Ok(wanted);
    };
    if open_files < LEAST_OPEN_FILES {
        return Err(format!(
            "the limit of open files is {open_files}, but a node with clients needs {LEAST_OPEN_FILES}: raise the hard limit (ulimit -Hn)"
        ));
    }
    let left = open_files - reserved(open_files, peers);
    Ok(wanted.min(usize::try_from(left).unwrap_or(usize::MAX)))
}

/// Counters for `INFO clients` and `INFO stats`.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClientStats {
    pub connected: usize,
    pub buffer_bytes: usize,
    pub accepted: u64,
    /// Rejected because of the client limit or a lack of descriptors.
    pub rejected: u64,
    /// Disconnected because the buffers of all clients exceeded their limit.
    pub evicted: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_are_reserved_for_the_node() {
        for (open_files, peers, wanted, clients) in [
            (Some(1 << 20), 2, MAX_CLIENTS, MAX_CLIENTS),
            (Some(1 << 20), 2, 100, 100),
            (Some(1024), 0, MAX_CLIENTS, 960),
            (Some(1024), 4, MAX_CLIENTS, 944),
            (Some(100), 2, MAX_CLIENTS, 50),
            (Some(64), 0, MAX_CLIENTS, 32),
            (None, 2, MAX_CLIENTS, MAX_CLIENTS),
        ] {
            let found = max_clients(open_files, peers, wanted);
            assert_eq!(found, Ok(clients), "{open_files:?}, {peers} peers");
        }
        let error = max_clients(Some(47), 0, 10).expect_err("too few descriptors");
        assert!(error.contains("47") && error.contains("ulimit"), "{error}");
    }
}
