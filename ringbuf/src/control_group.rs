//! Finds the control groups of this process, in both versions of Linux's hierarchy.

use std::path::{Path, PathBuf};

/// The folders that may have a limit of this controller, such as `cpu` or `memory`: that of the
/// process and all above it. In a container the path may be the host's, and only the root exists.
pub fn control_groups(controller: &str) -> Vec<PathBuf> {
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    folders(&groups, controller)
}

fn folders(groups: &str, controller: &str) -> Vec<PathBuf> {
    let mut folders = Vec::new();
    for line in groups.lines() {
        let (root, path) = match Vec::from_iter(line.splitn(3, ':'))[..] {
            [_, "", path] => (PathBuf::from("/sys/fs/cgroup"), path),
            [_, names, path] if names.split(',').any(|it| it == controller) => {
                (Path::new("/sys/fs/cgroup").join(controller), path)
            }
            _ => continue,
        };
        let path = Path::new(path.trim_start_matches('/'));
        folders.extend(path.ancestors().map(|group| root.join(group)));
    }
    folders
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_versions_lead_from_the_process_to_the_root() {
        let found = folders("4:memory:/m\n2:cpu,cpuacct:/pod/app\n0::/a:b\n", "cpu");
        let expected = ["cpu/pod/app", "cpu/pod", "cpu", "a:b", ""];
        assert_eq!(
            found,
            expected.map(|it| Path::new("/sys/fs/cgroup").join(it))
        );
    }
}
