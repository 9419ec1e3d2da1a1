//! Quotas limit the number of nodes below a path, and their bytes. They are nodes themselves:
//! clients write the limits to `/zookeeper/quota/PATH/zookeeper_limits`, and the servers keep what
//! is used in `zookeeper_stats` beside it.

use super::{Change, Tree};
use crate::protocol::path;
use crate::protocol::records::Code;
use crate::store::znode::Node;

const DIR: &str = "/zookeeper/quota";
const LIMITS: &str = "zookeeper_limits";
const USED: &str = "zookeeper_stats";

/// The nodes and bytes that a change adds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Usage {
    pub(super) nodes: i64,
    pub(super) bytes: i64,
}

/// Whether the node with this key has the limits of a quota.
pub(super) fn is_limit(key: &str) -> bool {
    quota_of(key, LIMITS).is_some()
}

/// Whether the node with this path has the limits of a quota, or its usage. Each change below the
/// quota reads these nodes, and creating the second one visits all nodes below it.
pub(in crate::store) fn is_quota_node(path: &str) -> bool {
    path.starts_with(DIR) && (path.ends_with(LIMITS) || path.ends_with(USED))
}

/// The path whose quota this key belongs to, if the node has the given name.
fn quota_of<'a>(key: &'a str, name: &str) -> Option<&'a str> {
    let path = key
        .strip_prefix(DIR)?
        .strip_suffix(name)?
        .strip_suffix('\0')?;
    path.starts_with('/').then_some(path)
}

fn key(path: &str, name: &str) -> String {
    [DIR, path, "\0", name].concat()
}

/// The value of `name=`, or -1.
fn value(text: &[u8], name: &str) -> i64 {
    let text = std::str::from_utf8(text).unwrap_or_default();
    let mut pairs = text.split([',', ';']).map(|pair| pair.split('='));
    let value = pairs.find_map(|mut pair| (pair.next() == Some(name)).then(|| pair.next()));
    value
        .flatten()
        .and_then(|value| value.parse().ok())
        .unwrap_or(-1)
}

impl Tree {
    /// The nearest path with a quota that has this one.
    fn quota<'a>(&self, path: &'a str) -> Option<&'a str> {
        let mut next = Some(path).filter(|path| self.quotas > 0 && *path != "/");
        while let Some(path) = next {
            if self.get_by_key(&key(path, LIMITS)).is_some() {
                return Some(path);
            }
            next = path::parent(path).filter(|path| *path != "/");
        }
        None
    }

    fn data(&self, key: &str) -> &[u8] {
        let node = self.get_by_key(key);
        node.and_then(|node| node.data.as_deref())
            .unwrap_or_default()
    }

    /// Refuses a change that exceeds a hard limit, and logs one that exceeds another.
    pub(super) fn check_quota(
        &self,
        change: Change<'_>,
        path: &str,
        more: Usage,
    ) -> Result<(), Code> {
        let Some(path) = self.quota(path).filter(|_| change.policy.enforces_quotas) else {
            return Ok(());
        };
        let (limits, used) = (self.data(&key(path, LIMITS)), self.data(&key(path, USED)));
        for (name, hard, more) in [
            ("count", "countHardLimit", more.nodes),
            ("bytes", "byteHardLimit", more.bytes),
        ] {
            let (soft, hard, before) =
                (value(limits, name), value(limits, hard), value(used, name));
            let exceeds = |limit| more != 0 && limit > -1 && before + more > limit;
            if exceeds(hard) {
                return Err(Code::QUOTA_EXCEEDED);
            }
            if hard == -1 && exceeds(soft) && before <= soft {
                tracing::warn!(path, limit = soft, "quota exceeded: {name}");
            }
        }
        Ok(())
    }

    /// Keeps up to date what is used below the path with a quota.
    pub(super) fn use_quota(&mut self, path: &str, more: Usage) {
        if let Some(path) = self.quota(path) {
            let used = self.data(&key(path, USED));
            let used = Usage {
                nodes: value(used, "count") + more.nodes,
                bytes: value(used, "bytes") + more.bytes,
            };
            self.write_used(path, used);
        }
    }

    /// Counts what is used, if the node with this path is there for that.
    pub(super) fn begin_quota(&mut self, path: &str) {
        if let Some(path) = quota_of(&path::key(path), USED) {
            let own = self.get(path).map(Node::data_len);
            let prefixes = [
                path::prefix_of_children(path),
                path::prefix_of_descendants(path),
            ];
            let below = prefixes.iter().flat_map(|prefix| self.with_prefix(prefix));
            let below = below.map(|entry| entry.node().data_len());
            let mut used = Usage::default();
            for bytes in own.into_iter().chain(below) {
                used.nodes += 1;
                used.bytes += bytes as i64;
            }
            self.write_used(path, used);
        }
    }

    /// Counts what is used below all paths with a quota.
    pub(crate) fn begin_quotas(&mut self) {
        let below = path::prefix_of_descendants(DIR);
        let paths = self
            .with_prefix(&below)
            .map(|entry| path::path_of(entry.key()));
        let paths: Vec<String> = paths.collect();
        paths.iter().for_each(|path| self.begin_quota(path));
    }

    /// Versions and times of the node stay as they are.
    fn write_used(&mut self, path: &str, used: Usage) {
        let text = format!("count={},bytes={}", used.nodes, used.bytes);
        let (path, len) = (path::path_of(&key(path, USED)), text.len() as u64);
        let before = self.change(&path, |node| {
            let before = node.data_len() as u64;
            node.data = Some(text.as_bytes().into());
            before
        });
        if let Some(before) = before {
            self.bytes = self.bytes + len - before;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_read_as_zookeeper_writes_them() {
        let text = b"count=-1,bytes=5=;byteHardLimit=9;countHardLimit=10";
        let names = ["count", "bytes", "byteHardLimit", "countHardLimit", "other"];
        assert_eq!(names.map(|name| value(text, name)), [-1, 5, 9, 10, -1]);
        assert!(is_limit(&path::key(
            "/zookeeper/quota/a/b/zookeeper_limits"
        )));
        assert!(!is_limit(&path::key("/zookeeper/quota/a/b")));
        assert!(
            !is_limit(&path::key("/zookeeper/quota/zookeeper_limits")),
            "the root has none"
        );
    }
}
