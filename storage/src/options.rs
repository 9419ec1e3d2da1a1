//! The options of a log.

use crate::backend::{FlushBackend, FlushOptions, OnComplete};
use crate::error::StorageError;
use crate::files::machine_format::MachineFormat;
use crate::identifiers::Incarnation;
use crate::log::segment::RECORDS_AT;
use crate::log::tail_marker::MARKER_LEN;
use crate::membership::Membership;
use crate::record::{MAX_PAYLOAD, encoded_len};
use crate::snapshot::format::CHUNK_SIZES;

/// Options of a log.
#[derive(Clone)]
#[non_exhaustive]
pub struct Options {
    /// Length of the largest segment files, in bytes. A multiple of 4096. The first segment has
    /// 64 KiB, and each one is four times as long as the one before, up to this length. Segments
    /// are allocated and zeroed before use, and space is freed segment by segment. May change
    /// between starts: existing segments keep their length. Default: 64 MiB. Maximum: 16 GiB.
    pub segment_bytes: u64,
    /// The longest payload that fits into a segment of the usual length, in bytes. Records do not
    /// span segments, so a segment must be at least 8 KiB longer. A longer record, which a node
    /// with other limits has made, gets a segment that is long enough. Default: 4 MiB.
    pub max_record_bytes: usize,
    /// Whether to flush. With `false` a flush completes at once and writes nothing: the log
    /// survives the end of the process, but a power failure may lose everything since the start, or
    /// leave a log that does not open. Default: true.
    pub sync: bool,
    /// How to flush. A log of an [`Env`](crate::Env) flushes as that does. Default:
    /// [`FlushBackend::Auto`].
    pub flush: FlushBackend,
    /// Payload bytes of a snapshot chunk, the unit that is checked, sent and resumed. Use the same
    /// value on all nodes: otherwise they write different files for the same state, and one node
    /// cannot continue a transfer that another began. Default: 64 KiB. Minimum: 256. Maximum:
    /// 1 MiB.
    pub snapshot_chunk_bytes: u32,
    /// The members that bootstrap the group, if the directory is empty. `None`: the node joins a
    /// group that exists. An existing directory keeps its own, see
    /// [`crate::Recovered::initial_membership`]. Default: `None`.
    pub initial_membership: Option<Membership>,
    /// Whether damaged durable records are cut off even if this node is the only voter and nothing
    /// can be refetched. A node with other voters, by the membership in its directory, always cuts
    /// them off and refetches them from its peers; [`crate::Recovered::data_loss`] says what is
    /// missing, and what the node must not do until it has it again. Default: false.
    pub accept_data_loss: bool,
    /// Whether a new directory replaces one that is permanently lost. Nothing tells what the old
    /// one acknowledged, so the new one is created with [`crate::Recovered::data_loss`]: everything
    /// may be missing, and the vote is lost. Has no effect on a directory that already holds a log.
    /// Default: false.
    pub replaces: bool,
    /// The time, in µs since 1970, that a new directory records as that of its creation
    /// ([`crate::Creation`]). Default: 0, unknown.
    pub created_us: u64,
    /// The format of commands and snapshots. A new directory records it; an existing one reports
    /// its own in [`crate::Identity::machine`]. Default: unknown.
    pub machine: MachineFormat,
    /// Called when a flush completes, by the flush thread or by [`Env::reap`](crate::Env::reap).
    /// Not called if the log has a [`crate::Log::completion_fd`]. Must not wait for a flush.
    /// Default: none.
    pub on_complete: Option<OnComplete>,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            segment_bytes: 64 << 20,
            max_record_bytes: 4 << 20,
            sync: true,
            flush: FlushBackend::Auto,
            snapshot_chunk_bytes: 64 << 10,
            initial_membership: None,
            accept_data_loss: false,
            replaces: false,
            created_us: 0,
            machine: MachineFormat::default(),
            on_complete: None,
        }
    }
}

impl std::fmt::Debug for Options {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Options")
            .field("segment_bytes", &self.segment_bytes)
            .field("max_record_bytes", &self.max_record_bytes)
            .field("sync", &self.sync)
            .field("flush", &self.flush)
            .field("snapshot_chunk_bytes", &self.snapshot_chunk_bytes)
            .field("initial_membership", &self.initial_membership)
            .field("accept_data_loss", &self.accept_data_loss)
            .field("replaces", &self.replaces)
            .field("machine", &self.machine)
            .field("on_complete", &self.on_complete.is_some())
            .finish()
    }
}

impl Options {
    pub(crate) fn check(&self) -> Result<(), StorageError> {
        let (segment, record) = (self.segment_bytes, self.max_record_bytes);
        if !segment.is_multiple_of(4096) || segment > 16 << 30 {
            let text = format!("segment_bytes = {segment} must be a multiple of 4096 up to 16 GiB");
            return Err(StorageError::Config(text));
        }
        let free_space = segment.saturating_sub(RECORDS_AT + MARKER_LEN as u64);
        if record > MAX_PAYLOAD || encoded_len(record) as u64 > free_space {
            let text = format!(
                "max_record_bytes = {record} does not fit: a segment of {segment} bytes has room for \
                 records of {free_space} bytes, header included, and the format ends at {MAX_PAYLOAD}"
            );
            return Err(StorageError::Config(text));
        }
        let chunk = self.snapshot_chunk_bytes;
        if !CHUNK_SIZES.contains(&chunk) {
            let (least, most) = (CHUNK_SIZES.start(), CHUNK_SIZES.end());
            let text = format!("snapshot_chunk_bytes = {chunk} must be {least} to {most}");
            return Err(StorageError::Config(text));
        }
        Ok(())
    }

    pub(crate) fn flush_options(&self, incarnation: Incarnation) -> FlushOptions {
        let on_complete = self.on_complete.clone();
        FlushOptions {
            flush_backend: self.flush,
            sync: self.sync,
            incarnation,
            on_complete,
        }
    }
}
