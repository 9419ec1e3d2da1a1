//! This host's copy of the roster (`admin/roster.rs`), and the zone that its program has given it.

use net::Allowlist;
use storage::lock::Mutex;
use storage::{HostDirectory, StorageError};

use crate::admin::Roster;
use crate::error::StartError;

/// The longest name of a zone, as for that of a cluster.
const MAX_ZONE_BYTES: usize = 64;

pub(super) struct StoredRoster {
    /// Equals the file.
    roster: Mutex<Roster>,
    /// Held during a change, so that a report waits for no flush.
    writing: Mutex<()>,
    /// Has the roster's hosts, also those that share no group with this one.
    allowlist: Allowlist,
}

impl StoredRoster {
    /// A damaged file counts as empty, since the other hosts have its content.
    pub(super) fn read(
        directory: &HostDirectory,
        allowlist: &Allowlist,
    ) -> Result<Self, StartError> {
        let parsed = match directory.roster() {
            Ok(None) => Ok(Roster::default()),
            Ok(Some(bytes)) => serde_json::from_slice(&bytes).map_err(|error| error.to_string()),
            Err(error @ StorageError::Corrupt { .. }) => Err(error.to_string()),
            Err(error) => return Err(error.into()),
        };
        let roster = parsed.unwrap_or_else(|error| {
            let node = directory.identity().node_id;
            tracing::warn!(node, %error, "roster damaged");
            Roster::default()
        });
        allowlist.set_others(roster.hosts().map(|(_, addr)| addr));
        Ok(Self {
            allowlist: allowlist.clone(),
            roster: Mutex::new(roster),
            writing: Mutex::default(),
        })
    }

    pub(super) fn get(&self) -> Roster {
        self.roster.lock().clone()
    }

    /// Durable when it returns. After an error the roster is unchanged.
    pub(super) fn change(
        &self,
        directory: &HostDirectory,
        change: impl FnOnce(&mut Roster),
    ) -> Result<(), StorageError> {
        let _writing = self.writing.lock();
        let mut changed = self.get();
        change(&mut changed);
        if changed != *self.roster.lock() {
            directory.set_roster(&changed.to_bytes())?;
            self.allowlist
                .set_others(changed.hosts().map(|(_, addr)| addr));
            *self.roster.lock() = changed;
        }
        Ok(())
    }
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
