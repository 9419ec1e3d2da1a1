//! The size of the tree for the quota (`common::quota`), and the requests that add to it.

use crate::protocol::update::Update;
use crate::store::access_list::UNCOUNTED_BYTES;
use crate::store::command::Request;
use crate::store::cost::Cost;
use crate::store::tree::Tree;

/// The memory that a server needs at its peak, in sizes of its tree. A snapshot keeps the nodes
/// that change meanwhile, a restore builds a second tree, and the clients need memory too.
pub(crate) const COPIES: u64 = 3;
/// The approximate memory of a node, beside its path and data.
const NODE_BYTES: u64 = 300;

/// The approximate memory of the tree. It follows from the content alone.
pub(crate) fn of(tree: &Tree) -> u64 {
    tree.bytes + tree.acl_bytes + tree.len() as u64 * NODE_BYTES
}

/// Whether the request, or this part of it, may add to the tree. A `reconfig` does not count: it
/// may bring the servers with more memory.
pub(crate) fn may_grow(tree: &Tree, request: &Request<'_>, update: &Update<'_>) -> bool {
    match update {
        Update::Create(_) => true,
        Update::SetData { path, data, .. } => {
            let before = tree.get(path).map_or(0, |node| node.data_len());
            before < data.map_or(0, <[u8]>::len)
        }
        Update::SetAcl { .. } => {
            let cost = Cost::of(request.operation, request.body, request.ids);
            !cost.is_ok_and(|cost| cost.acl_bytes <= UNCOUNTED_BYTES)
        }
        Update::Multi(parts) => parts.iter().any(|part| may_grow(tree, request, &part)),
        Update::Delete { .. }
        | Update::Check { .. }
        | Update::DeleteExpired { .. }
        | Update::Reconfigure(_)
        | Update::Found { .. } => false,
    }
}
