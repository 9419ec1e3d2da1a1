//! This host's copy of the roster (`admin/roster`), and the zone that its program has given it.

use net::{Allowlist, OwnUid};
use storage::lock::Mutex;
use storage::{HostDirectory, StorageError};

use crate::admin::Roster;
use crate::error::StartError;
use crate::types::NodeId;

/// The longest name of a zone, as for that of a cluster.
const MAX_ZONE_BYTES: usize = 64;

pub(super) struct StoredRoster {
    /// Equals the file.
    roster: Mutex<Roster>,
    /// Held during a change, so that a report waits for no flush.
    writing: Mutex<()>,
    /// Has the roster's hosts, also those that share no group with this one.
    allowlist: Allowlist,
    /// The roster's uid; without one, that which the groups and the peers give.
    uid: OwnUid,
}

impl StoredRoster {
    /// A damaged file counts as empty, since the other hosts have its content.
    pub(super) fn read(
        directory: &HostDirectory,
        allowlist: &Allowlist,
        uid: OwnUid,
    ) -> Result<Self, StartError> {
        let parsed = match directory.roster() {
            Ok(None) => Ok(Roster::default()),
            Ok(Some((version, bytes))) => {
                Roster::from_bytes(version, &bytes).map_err(|error| error.to_string())
            }
            Err(error @ StorageError::Corrupt { .. }) => Err(error.to_string()),
            Err(error) => return Err(error.into()),
        };
        let roster = parsed.unwrap_or_else(|error| {
            let node = directory.identity().node_id.0;
            tracing::warn!(node, %error, "roster damaged");
            Roster::default()
        });
        allowlist.set_others(roster.hosts().map(|(_, addr)| addr));
        uid.join(roster.uid());
        Ok(Self {
            allowlist: allowlist.clone(),
            roster: Mutex::new(roster),
            writing: Mutex::default(),
            uid,
        })
    }

    pub(super) fn uid(&self) -> &OwnUid {
        &self.uid
    }

    pub(super) fn with<T>(&self, read: impl FnOnce(&Roster) -> T) -> T {
        read(&self.roster.lock())
    }

    /// Takes the roster of a tool. A host that belongs to no cluster joins that of the tool, and
    /// forgets its former one. Returns the reason for a refusal.
    pub(super) fn merge(&self, directory: &HostDirectory, theirs: &Roster) -> Result<(), String> {
        let _writing = self.writing.lock();
        let (mut roster, uid) = (self.with(Roster::clone), self.uid.get());
        let node = directory.identity().node_id;
        let is_listed = roster.hosts().any(|(id, _)| NodeId(id) == node);
        let has_groups = || Ok::<_, String>(!directory.groups().map_err(text)?.is_empty());
        let joins = !uid.is_same(theirs.uid()) && !is_listed && !has_groups()?;
        if joins {
            roster = Roster::default();
        } else if uid.conflicts(theirs.uid()) {
            return Err(format!(
                "it belongs to the cluster with the uid {uid}, not {}",
                theirs.uid()
            ));
        }
        roster.merge(theirs);
        let stored = roster.uid();
        self.store(directory, roster).map_err(text)?;
        if joins {
            self.uid.set(stored);
        } else {
            self.uid.join(stored);
        }
        Ok(())
    }

    /// Durable when it returns. After an error the roster is unchanged.
    pub(super) fn change(
        &self,
        directory: &HostDirectory,
        change: impl FnOnce(&mut Roster),
    ) -> Result<(), StorageError> {
        let _writing = self.writing.lock();
        let mut changed = self.with(Roster::clone);
        change(&mut changed);
        self.store(directory, changed)
    }

    fn store(&self, directory: &HostDirectory, changed: Roster) -> Result<(), StorageError> {
        if changed != *self.roster.lock() {
            directory.set_roster(&changed.to_bytes())?;
            self.allowlist
                .set_others(changed.hosts().map(|(_, addr)| addr));
            *self.roster.lock() = changed;
        }
        Ok(())
    }
}

fn text(error: StorageError) -> String {
    error.to_string()
}

/// Checks the value of [`Builder::zone`](crate::Builder::zone).
pub(super) fn check_zone(zone: Option<&str>) -> Result<(), StartError> {
    match zone {
        Some(name) if !(1..=MAX_ZONE_BYTES).contains(&name.len()) => Err(StartError::Config {
            option: "zone",
            problem: format!("{name:?} does not have 1 to {MAX_ZONE_BYTES} bytes"),
        }),
        _ => Ok(()),
    }
}
