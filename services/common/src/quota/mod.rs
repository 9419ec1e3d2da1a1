//! The *quota*: the size of the replicated state from which on writes that grow it are refused.
//!
//! Each server has a [`Limit`] that fits its memory, and records it in the log. The quota is the
//! lowest limit of all members, so every replica and every replay decides alike, and the server
//! with the least memory survives.
//!
//! A server uses this module in four places:
//!
//! 1. Its state has a [`Quota`], in snapshots and digests too, and a size that it computes from the
//!    content alone: never from capacities, or from anything else that differs between nodes.
//! 2. A new version of its commands adds one that carries a [`Change`], for [`Quota::apply`]. It
//!    belongs into `StateMachine::housekeeping`.
//! 3. `apply` calls [`Quota::check`] before a write that grows the state, and publishes [`Usage`].
//! 4. A thread runs [`maintain`].
//!
//! ```text
//! change:  node: u32 │ bytes: u64 │ ceiling: u64      for a node that has left:  node: u32
//! quota:   inherited: u64 │ count: u32 │ for each server, by id:  its change
//! ```

mod limit;
#[cfg(test)]
mod tests;
mod usage;

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Read};

pub use limit::{Limit, VARIABLE, parse_bytes};
pub use usage::{Usage, maintain};

/// The length of an encoded [`Change`] with a limit.
const CHANGE_BYTES: usize = 20;

/// The limits of all servers, as a part of the replicated state. Without any, nothing is refused.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Quota {
    limits: BTreeMap<u32, Limit>,
    /// The allowance for a state that is older than its quota: its size at the first limit, and a
    /// quarter more. A default limit rises to that, so an upgrade stops no cluster that has worked.
    inherited_bytes: u64,
    /// The lowest limit and its node. It follows from the other fields.
    lowest: Option<(u64, u32)>,
}

/// A command that changes the [`Quota`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    /// The id of a server.
    pub node: u32,
    /// Its limit; `None` if it is no member any longer.
    pub limit: Option<Limit>,
}

/// The state has reached its quota. The text is for the client whose write is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exceeded {
    /// The quota.
    pub quota_bytes: u64,
    /// The server with the lowest limit.
    pub node: u32,
}

impl Quota {
    /// The effective quota; `None` until a server has recorded its limit.
    pub fn bytes(&self) -> Option<u64> {
        self.lowest.map(|(bytes, _)| bytes)
    }

    /// Decides whether a state of `used_bytes` may grow. The last write that is admitted can exceed
    /// the quota by its own size.
    ///
    /// # Errors
    /// The state has reached the quota.
    #[inline]
    pub fn check(&self, used_bytes: u64) -> Result<(), Exceeded> {
        match self.lowest {
            Some((quota_bytes, node)) if quota_bytes <= used_bytes => {
                Err(Exceeded { quota_bytes, node })
            }
            _ => Ok(()),
        }
    }

    /// Applies a change from the log to the quota of a state of `used_bytes`.
    pub fn apply(&mut self, change: Change, used_bytes: u64) {
        if self.limits.is_empty() {
            self.inherited_bytes = used_bytes.saturating_add(used_bytes / 4);
        }
        match change.limit {
            Some(limit) => self.limits.insert(change.node, limit),
            None => self.limits.remove(&change.node),
        };
        self.find_lowest();
    }

    fn find_lowest(&mut self) {
        self.lowest = self.effective_limits().min();
    }

    /// Each limit in bytes, with its node.
    fn effective_limits(&self) -> impl Iterator<Item = (u64, u32)> {
        let limits = self.limits.iter();
        limits.map(|(node, limit)| (limit.raised_to(self.inherited_bytes), *node))
    }

    /// The change that the member `node` has to propose, if any: its own limit, and as the leader
    /// the removal of a former member's.
    fn next_change(&self, node: u32, own: Limit, leads: bool, members: &[u32]) -> Option<Change> {
        if self.limits.get(&node) != Some(&own) {
            let limit = Some(own);
            return Some(Change { node, limit });
        }
        let mut nodes = self.limits.keys().copied();
        let node = nodes.find(|node| leads && !members.contains(node))?;
        Some(Change { node, limit: None })
    }

    /// Appends the encoded quota, for a snapshot or a digest.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.inherited_bytes.to_le_bytes());
        out.extend_from_slice(&(self.limits.len() as u32).to_le_bytes());
        for (&node, &limit) in &self.limits {
            let limit = Some(limit);
            Change { node, limit }.encode(out);
        }
    }

    /// Reads what [`encode`](Self::encode) wrote, and nothing after it.
    ///
    /// # Errors
    /// The input cannot be read, or ends early.
    pub fn read(from: &mut (impl Read + ?Sized)) -> io::Result<Self> {
        let (mut inherited, mut count, mut change) = ([0; 8], [0; 4], [0; CHANGE_BYTES]);
        from.read_exact(&mut inherited)?;
        from.read_exact(&mut count)?;
        let mut quota = Self {
            inherited_bytes: u64::from_le_bytes(inherited),
            ..Self::default()
        };
        for _ in 0..u32::from_le_bytes(count) {
            from.read_exact(&mut change)?;
            let limit = Change::decode(&change).and_then(|it| Some((it.node, it.limit?)));
            quota.limits.extend(limit);
        }
        quota.find_lowest();
        Ok(quota)
    }
}

impl Change {
    /// Appends the encoded change.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.node.to_le_bytes());
        if let Some(limit) = self.limit {
            out.extend_from_slice(&limit.bytes.to_le_bytes());
            out.extend_from_slice(&limit.ceiling_bytes.to_le_bytes());
        }
    }

    /// `None` unless the bytes are exactly one change.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (node, rest) = bytes.split_first_chunk()?;
        let node = u32::from_le_bytes(*node);
        if rest.is_empty() {
            return Some(Self { node, limit: None });
        }
        let (bytes, ceiling) = rest.split_first_chunk()?;
        let limit = Some(Limit {
            bytes: u64::from_le_bytes(*bytes),
            ceiling_bytes: u64::from_le_bytes(ceiling.try_into().ok()?),
        });
        Some(Self { node, limit })
    }
}

impl fmt::Display for Exceeded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { quota_bytes, node } = self;
        write!(
            f,
            "the data has reached its quota of {quota_bytes} bytes, the limit of server {node}. \
             Delete data, or restart that server with more memory or a higher {VARIABLE}"
        )
    }
}

impl std::error::Error for Exceeded {}
