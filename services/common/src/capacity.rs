//! The memory that this process may use: the lowest limit of its machine, its control groups and
//! its own resource limits. A limit of address space (`ulimit -v`) also counts the mapped log.

use std::fs;
use std::path::Path;

use ringraft::Builder;
use rustix::process::{Resource, getrlimit};

/// From this much address space on, the library's defaults for the log fit into a quarter of it.
const AMPLE_ADDRESS_SPACE_BYTES: u64 = 32 << 30;

/// The lowest of all limits, in bytes. `u64::MAX` if none is known.
pub fn memory_bytes() -> u64 {
    let beside_log = getrlimit(Resource::As).current.map(|bytes| bytes / 4 * 3);
    let own = [beside_log, getrlimit(Resource::Data).current];
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let others = [
        physical_bytes(),
        group_limit(&groups, Path::new("/sys/fs/cgroup")),
    ];
    let limits = own.into_iter().chain(others).flatten();
    limits.min().unwrap_or(u64::MAX)
}

/// The limit of address space, if it is too low for the defaults of the log and the allocator.
pub fn scarce_address_space() -> Option<u64> {
    let limit = getrlimit(Resource::As).current;
    limit.filter(|bytes| *bytes < AMPLE_ADDRESS_SPACE_BYTES)
}

/// Lowers the sizes of the log so that it fits into a quarter of the address space. A node maps the
/// log of up to three snapshots, a few segments more, and the log for a follower's catch-up.
pub fn fit_log(node: Builder, max_entry_bytes: usize) -> Builder {
    let Some(bytes) = scarce_address_space() else {
        return node;
    };
    let segment_bytes = (bytes / 64).min(64 << 20).max(4 * max_entry_bytes as u64);
    node.segment_bytes(segment_bytes.next_multiple_of(1 << 20))
        .snapshot_every_bytes((bytes / 32).min(256 << 20))
        .catch_up_bytes(bytes / 16)
}

fn physical_bytes() -> Option<u64> {
    let read = |name| {
        // SAFETY: `sysconf` takes any number, and touches no memory of the caller.
        u64::try_from(unsafe { libc::sysconf(name) }).ok()
    };
    read(libc::_SC_PHYS_PAGES)?.checked_mul(read(libc::_SC_PAGESIZE)?)
}

/// The lowest limit of the control groups that `groups` lists, and of their ancestors. A container
/// may list the path on its host, and see only its own group, at `root`.
fn group_limit(groups: &str, root: &Path) -> Option<u64> {
    let mut files = Vec::new();
    for line in groups.lines() {
        let (mount, name, path) = match Vec::from_iter(line.splitn(3, ':'))[..] {
            [_, "", path] => (root.to_owned(), "memory.max", path),
            [_, controllers, path] if controllers.split(',').any(|it| it == "memory") => {
                (root.join("memory"), "memory.limit_in_bytes", path)
            }
            _ => continue,
        };
        let ancestors = Path::new(path.trim_start_matches('/')).ancestors();
        files.extend(ancestors.map(|group| mount.join(group).join(name)));
    }
    // A group without a limit has the word `max`, or no file.
    let read = |file| fs::read_to_string(file).ok()?.trim().parse().ok();
    files.into_iter().filter_map(read).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_a_group_and_its_ancestors_counts() {
        let root = tempfile::tempdir().expect("a directory");
        for (file, limit) in [
            ("memory.max", "900\n"),
            ("pods/memory.max", "500\n"),
            ("pods/one/memory.max", "max\n"),
            ("memory/old/memory.limit_in_bytes", "700\n"),
        ] {
            let file = root.path().join(file);
            fs::create_dir_all(file.parent().expect("a parent")).expect("created");
            fs::write(file, limit).expect("written");
        }
        for (groups, limit) in [
            ("0::/pods/one\n", Some(500)),
            ("0::/\n", Some(900)),
            ("0::/on/the/host\n", Some(900)),
            ("5:cpu:/pods\n4:memory,swap:/old\n", Some(700)),
            ("5:cpu:/pods\n", None),
            ("", None),
        ] {
            assert_eq!(group_limit(groups, root.path()), limit, "{groups}");
        }
    }

    #[test]
    fn the_memory_of_this_machine_is_known() {
        assert!((1 << 20..u64::MAX).contains(&memory_bytes()));
    }
}
