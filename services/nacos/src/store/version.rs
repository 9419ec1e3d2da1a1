//! The version of the state, which decides the format of its snapshots.
//!
//! A new state has version 0, and a stored one may have 0 or 1. The first change that needs a later
//! version raises it, and so does the switch to version 1 of the commands. Every peer applies those
//! changes, so no proposal waits for this version. Later commands wait for the version of the
//! commands, which the library raises.

use serde::{Deserialize, Serialize};

/// The version of the commands from which the servers share settings.
pub(crate) const SHARED_SETTINGS: u16 = 1;
/// The version of the commands that has checked changes (`checked.rs`). From this version on, the
/// history keeps the type and the description of a removed configuration.
pub(crate) const CHECKED_CHANGES: u16 = SHARED_SETTINGS;

/// As a change, it raises the version of the state. Only releases up to 0.2.0 propose that change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Version(pub(crate) u8);

impl Version {
    /// An operator's overrides of instances, retired users, and snapshots of version 3.
    pub(crate) const OVERRIDES: Self = Self(2);
}
