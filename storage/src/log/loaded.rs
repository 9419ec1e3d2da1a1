//! The data that recovery hands over to open a log: its records, and its parts.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::backend::Dir;
use crate::decision::Decision;
use crate::files::identity::Identity;
use crate::files::known_peers::KnownPeers;
use crate::files::meta::Meta;
use crate::log::preallocate::{Preallocator, Segment};
use crate::membership::Membership;
use crate::snapshot::Snapshots;

/// The terms and memberships found in a log's records.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogSummary {
    /// The terms of the records, each with its first index.
    pub(crate) term_spans: Vec<(u64, u64)>,
    /// The memberships in the records, in order.
    pub(crate) memberships: Vec<Membership>,
}

/// A recovered log.
pub(crate) struct Loaded<F> {
    pub(crate) segments: VecDeque<Segment<F>>,
    /// Offset of the next record in the last segment.
    pub(crate) tail: u64,
    pub(crate) last: u64,
    pub(crate) last_term: u64,
    pub(crate) last_time_us: u64,
    /// Term of the record before the first one.
    pub(crate) prev_term: u64,
    pub(crate) summary: LogSummary,
    /// The flushed index in the marker at the tail.
    pub(crate) marker_flushed: u64,
    pub(crate) next_seq: u64,
    pub(crate) decisions: Vec<Decision>,
}

pub(crate) struct Parts<D: Dir> {
    pub(crate) dir: D,
    pub(crate) identity: Identity,
    pub(crate) sync: bool,
    /// The stored commit index.
    pub(crate) committed: u64,
    pub(crate) meta: Meta<D::File>,
    pub(crate) known_peers: KnownPeers<D>,
    pub(crate) snapshots: Snapshots<D>,
    pub(crate) flusher: D::Flusher,
    pub(crate) preallocator: Preallocator<D>,
    pub(crate) lock: Arc<D::Lock>,
}
