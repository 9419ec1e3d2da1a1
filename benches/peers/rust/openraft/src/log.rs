//! The log is `raft-log`. An append returns at once, and the log's own thread tells openraft when
//! `fdatasync` has returned. The commit index is not stored, which openraft allows.

use std::fmt::Debug;
use std::io::{self, Read, Write};
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use openraft::EntryPayload;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::{EntryOf, LogIdOf, PayloadOf, VoteOf};
use raft_log::api::raft_log_writer::RaftLogWriter;
use raft_log::codeq::{Decode, Encode};
use raft_log::{Callback, Config, RaftLog};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Types;

#[derive(Clone)]
pub struct Log(Arc<RwLock<RaftLog<Records>>>);

impl Log {
    pub fn open(dir: &Path, flush_wait: Duration, file_records: usize) -> io::Result<Self> {
        std::fs::create_dir_all(dir)?;
        let mut config = Config::new(dir.display());
        config.wal.flush_batch_wait = Some(flush_wait);
        config.wal.chunk_max_records = Some(file_records);
        let log = RaftLog::open(Arc::new(config))?;
        Ok(Self(Arc::new(RwLock::new(log))))
    }

    /// The number of flushes so far.
    pub fn flushes(&self) -> u64 {
        self.read().stat().flush_metrics.sync_batch_count
    }

    fn read(&self) -> RwLockReadGuard<'_, RaftLog<Records>> {
        self.0.read().expect("no panic")
    }

    fn write(&self) -> RwLockWriteGuard<'_, RaftLog<Records>> {
        self.0.write().expect("no panic")
    }

    fn begin_flush(&self, done: IOFlushed<Types>) -> io::Result<()> {
        let is_durable = true;
        self.write().flush(is_durable, Some(Flushed(done)))
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<EntryOf<Types>>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        let start = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => index.saturating_add(1),
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        let log = self.read();
        let records = log.read(start, end.max(start));
        let entry = |(Stored(log_id), Stored(payload))| EntryOf::<Types> { log_id, payload };
        records.map(|record| record.map(entry)).collect()
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.read().log_state().vote().map(|it| it.0))
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let log = self.read();
        let last_purged_log_id = log.log_state().purged().map(|it| it.0);
        let last_log_id = log.log_state().last().map(|it| it.0);
        Ok(LogState {
            last_purged_log_id,
            last_log_id: last_log_id.or(last_purged_log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.write().save_vote(Stored(*vote))?;
        let (sender, flushed) = Types::oneshot();
        self.begin_flush(IOFlushed::signal(sender))?;
        flushed.await.map_err(io::Error::other)?
    }

    async fn append<I>(&mut self, entries: I, done: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + Send,
    {
        let record = |entry: EntryOf<Types>| (Stored(entry.log_id), Stored(entry.payload));
        self.write().append(entries.into_iter().map(record))?;
        self.begin_flush(done)
    }

    /// The next flush covers the truncation, and a purge.
    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        let first_removed = last.map_or(0, |it| it.index + 1);
        self.write().truncate(first_removed).map(drop)
    }

    async fn purge(&mut self, last: LogIdOf<Types>) -> io::Result<()> {
        self.write().purge(Stored(last)).map(drop)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Records;

impl raft_log::Types for Records {
    type LogId = Stored<LogIdOf<Types>>;
    type LogPayload = Stored<PayloadOf<Types>>;
    type Vote = Stored<VoteOf<Types>>;
    type Callback = Flushed;
    type UserData = Stored<()>;

    fn log_index(id: &Self::LogId) -> u64 {
        id.0.index
    }

    fn payload_size(payload: &Self::LogPayload) -> u64 {
        match &payload.0 {
            EntryPayload::Normal(command) => command.length() as u64,
            _ => 0,
        }
    }
}

struct Flushed(IOFlushed<Types>);

impl Callback for Flushed {
    fn send(self, result: io::Result<()>) {
        self.0.io_completed(result);
    }
}

/// A part of a record: its length in two bytes, and the value in the format of `postcard`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Stored<T>(T);

impl<T: Serialize> Encode for Stored<T> {
    fn encode<W: Write>(&self, mut to: W) -> io::Result<usize> {
        let (mut short, mut long) = ([0; 64], Vec::new());
        let bytes = match postcard::to_slice(&self.0, &mut short[2..]).map(|it| it.len()) {
            Ok(length) => &mut short[..2 + length],
            Err(_) => {
                long.extend([0; 2]);
                postcard::to_io(&self.0, &mut long).map_err(io::Error::other)?;
                &mut long[..]
            }
        };
        let length = u16::try_from(bytes.len() - 2).map_err(io::Error::other)?;
        bytes[..2].copy_from_slice(&length.to_le_bytes());
        to.write_all(bytes)?;
        Ok(bytes.len())
    }
}

impl<T: DeserializeOwned> Decode for Stored<T> {
    fn decode<R: Read>(mut from: R) -> io::Result<Self> {
        let mut length = [0; 2];
        from.read_exact(&mut length)?;
        let mut bytes = vec![0; u16::from_le_bytes(length).into()];
        from.read_exact(&mut bytes)?;
        let value = postcard::from_bytes(&bytes).map_err(io::Error::other)?;
        Ok(Self(value))
    }
}
