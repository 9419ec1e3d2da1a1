//! The state machine counts the commands, like that of ringraft's benchmarks. Its snapshots are
//! flushed, because the log is purged after them. A node never restarts, so nothing reads the file.

use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{EntryPayload, StoredMembership};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::Types;

/// Its data is the count.
pub type Snapshot = SnapshotOf<Types, u64>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Command(SmallVec<[u8; 16]>);

impl Command {
    pub fn of_length(length: usize) -> Self {
        Self(SmallVec::from_elem(0x5a, length))
    }

    pub fn length(&self) -> usize {
        self.0.len()
    }
}

impl std::fmt::Display for Command {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes", self.length())
    }
}

/// A clone builds the snapshot.
#[derive(Clone)]
pub struct Count {
    count: u64,
    /// The last applied entry, and the members at that time.
    meta: SnapshotMetaOf<Types>,
    dir: PathBuf,
    /// The snapshot on disk.
    saved: Arc<Mutex<Option<Snapshot>>>,
}

impl Count {
    pub fn new(dir: PathBuf) -> Self {
        Self {
            count: 0,
            meta: Default::default(),
            dir,
            saved: Arc::default(),
        }
    }

    async fn save(&self) -> io::Result<Snapshot> {
        let state = self.clone();
        tokio::task::spawn_blocking(move || state.write_snapshot()).await?
    }

    fn write_snapshot(self) -> io::Result<Snapshot> {
        let bytes = postcard::to_stdvec(&(&self.meta, self.count)).map_err(io::Error::other)?;
        let snapshot = Snapshot {
            meta: self.meta,
            snapshot: self.count,
        };
        let mut saved = self.saved.lock().expect("no panic");
        // An install may have overtaken this snapshot.
        if saved.as_ref().and_then(|it| it.meta.last_log_id) <= snapshot.meta.last_log_id {
            let new = self.dir.join("snapshot.new");
            let mut file = File::create(&new)?;
            file.write_all(&bytes)?;
            file.sync_data()?;
            std::fs::rename(new, self.dir.join("snapshot"))?;
            File::open(&self.dir)?.sync_all()?;
            *saved = Some(snapshot.clone());
        }
        Ok(snapshot)
    }
}

impl RaftStateMachine<Types> for Count {
    type SnapshotData = u64;
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        Ok((self.meta.last_log_id, self.meta.last_membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.meta.last_log_id = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(_) => self.count += 1,
                EntryPayload::Membership(members) => {
                    self.meta.last_membership = StoredMembership::new(Some(entry.log_id), members);
                }
            }
            if let Some(responder) = responder {
                responder.send(self.count);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        count: u64,
    ) -> io::Result<()> {
        self.meta = meta.clone();
        self.count = count;
        self.save().await.map(drop)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.saved.lock().expect("no panic").clone())
    }
}

impl RaftSnapshotBuilder<Types> for Count {
    type SnapshotData = u64;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        self.save().await
    }
}
