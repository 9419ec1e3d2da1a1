//! The commands of the admin server that move a whole snapshot, and how they end.

use super::http;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Snapshot,
    Restore,
}

impl Kind {
    pub(crate) fn of(command: &str) -> Option<Self> {
        match http::word(command)? {
            "snap" => Some(Self::Snapshot),
            "rest" => Some(Self::Restore),
            _ => None,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        ["snapshot", "restore"][self as usize]
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Done,
    /// The client may not do it.
    Refused,
    Failed,
}
