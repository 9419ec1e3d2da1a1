//! A node as the tree keeps it: with its key, in a single allocation. In a tree of a million small
//! nodes, that and the shared rules save a quarter of the memory.

use std::borrow::Borrow;
use std::cmp::Ordering;

use triomphe::ThinArc;

use crate::store::znode::Node;

/// Found and ordered by the bytes of its [`path::key`](crate::protocol::path::key). A clone shares
/// it.
#[derive(Clone, Debug)]
pub(super) struct Entry(ThinArc<Node, u8>);

impl Entry {
    pub(super) fn new(key: &str, node: Node) -> Self {
        Self(ThinArc::from_header_and_slice(node, key.as_bytes()))
    }

    pub(super) fn node(&self) -> &Node {
        &self.0.header.header
    }

    pub(super) fn key(&self) -> &str {
        std::str::from_utf8(&self.0.slice).expect("it was made of text")
    }
}

impl Borrow<[u8]> for Entry {
    fn borrow(&self) -> &[u8] {
        &self.0.slice
    }
}

impl Ord for Entry {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.slice.cmp(&other.0.slice)
    }
}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.0.slice == other.0.slice
    }
}

impl Eq for Entry {}

#[cfg(test)]
mod tests {
    use super::*;

    /// With more, the allocator rounds an entry with a key of 24 bytes up.
    #[test]
    fn a_node_takes_80_bytes_beside_its_key_and_data() {
        assert!(size_of::<Node>() <= 80);
        assert_eq!(size_of::<Entry>(), size_of::<usize>());
    }
}
