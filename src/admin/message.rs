//! The messages of the administration protocol: a client's requests, and the host's answers.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::admin::report::{HostReport, MemberReport};
use crate::admin::roster::Roster;
use crate::error::{ChangeError, ResetError, SnapshotError, TransferError};

/// The default timeout of a request.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// The first byte of a message that carries the next bytes of a file. No JSON text begins with it.
pub(super) const PART_OF_FILE: u8 = 0;

/// A request to a host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Request {
    /// The group. `None` stands for all groups, which only the commands for a whole host accept.
    #[serde(default)]
    pub group: Option<u32>,
    /// After this many milliseconds the host answers that the outcome is unknown.
    pub limit_ms: u64,
    /// For [`Command::RestoreGroup`]:
    /// [`Builder::backup_of_group`](crate::Builder::backup_of_group).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_of_group: Option<u32>,
    /// For [`Command::OpenReplica`].
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offer: Option<ReplicaOffer>,
    /// The uid of the cluster that the client has surveyed. A host of another cluster refuses a
    /// change, for example a restored copy that has taken over the address since the survey.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) uid: Option<u64>,
    /// The command to execute.
    pub command: Command,
}

/// Describes the replica that the tool asks a host to open.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaOffer {
    /// The size of the leader's snapshot.
    pub snapshot_bytes: u64,
    /// The replica may use disk space that is reserved for the host's other groups, and that they
    /// do not use yet.
    pub overcommit: bool,
    /// The group's members, if the host is one of them and has lost its replica; otherwise empty.
    /// The new replica asks to take over the lost replica's voter record, as with
    /// [`rejoin_with_empty_dir`](crate::Builder::rejoin_with_empty_dir).
    pub rejoin: Vec<MemberReport>,
}

impl Request {
    /// A request for all groups, with a timeout of 10 s.
    pub fn new(command: Command) -> Self {
        Self {
            group: None,
            backup_of_group: None,
            offer: None,
            uid: None,
            limit_ms: DEFAULT_TIMEOUT.as_millis() as u64,
            command,
        }
    }

    /// Directs the request to one group.
    #[must_use = "it returns another request, and does not change this one"]
    pub fn of_group(self, group: u32) -> Self {
        Self {
            group: Some(group),
            ..self
        }
    }

    /// The timeout.
    pub fn limit(&self) -> Duration {
        Duration::from_millis(self.limit_ms)
    }
}

/// A command for a host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Command {
    /// Reports the state of the groups.
    Status {
        /// Whether to include rings, latencies, and the latest events.
        detail: bool,
    },
    /// [`Node::change_members`](crate::Node::change_members). Only the leader executes it.
    ChangeMembers {
        /// All members from now on.
        members: Vec<MemberReport>,
        /// The log index of the members that the client has read. If the group has other members by
        /// now, nothing changes.
        expected: u64,
    },
    /// [`Node::take_back_change`](crate::Node::take_back_change). Only the leader executes it.
    TakeBackChange,
    /// [`Node::transfer_leadership`](crate::Node::transfer_leadership). Only the leader executes
    /// it.
    TransferLeadership {
        /// The node that is to lead; `None` for the first that is ready.
        to: Option<u32>,
    },
    /// [`Node::snapshot`](crate::Node::snapshot).
    Snapshot,
    /// [`Node::export_snapshot`](crate::Node::export_snapshot). Before the answer, the host sends
    /// the backup: [`Client::export_snapshot`](crate::admin::Client::export_snapshot) receives it.
    ExportSnapshot {
        /// Send the backup without first catching up with a leader. The backup may then lack
        /// acknowledged commands.
        stale: bool,
    },
    /// [`Host::stored_groups`](crate::Host::stored_groups) and
    /// [`Host::groups`](crate::Host::groups).
    ListGroups,
    /// [`Host::delete_group`](crate::Host::delete_group).
    DeleteGroup {
        /// Shut the group down first if it is open.
        close: bool,
    },
    /// [`Builder::backup`](crate::Builder::backup), but the program opens the group later. The
    /// backup has to suit the state machine of one of the open groups, if there are any.
    RestoreGroup {
        /// The path of the backup on the host.
        path: String,
        /// The initial members of the restored group.
        members: Vec<MemberReport>,
        /// [`Builder::generation`](crate::Builder::generation)
        generation: Option<u16>,
    },
    /// [`Host::spread_leaders`](crate::Host::spread_leaders).
    SpreadLeaders {
        /// On or off.
        enabled: bool,
    },
    /// Opens an empty replica of the group, unless the group is open, through the function given to
    /// [`Host::accept_replicas`](crate::Host::accept_replicas). A leader can then add the host as a
    /// member. The host refuses a new replica for which its volume lacks the free space.
    OpenReplica {
        /// The [generation](crate::Builder::generation) of the group.
        generation: u16,
    },
    /// Shuts down and deletes a replica that has left its group. The host refuses if its own member
    /// list has the index `members` or a later one, and still lists the host. It also refuses if
    /// the replica has entries, and is excluded or of another history.
    RemoveReplica {
        /// The [history](crate::admin::GroupReport::founding) of the group.
        founding: String,
        /// The log index of a committed member list that does not have this host.
        members: u64,
    },
    /// [`Node::hold_log`](crate::Node::hold_log).
    HoldLog {
        /// The name of the subscriber.
        name: String,
        /// The first entry that the subscriber needs.
        from: u64,
        /// The most bytes of log that the node keeps for the subscriber.
        max_bytes: u64,
    },
    /// Merges a roster into the host's stored roster.
    #[doc(hidden)]
    #[serde(rename = "merge_roster_2")]
    MergeRoster { roster: Roster },
    /// [`Node::unsafe_reset_members`](crate::Node::unsafe_reset_members).
    UnsafeResetMembers,
}

/// A host's answer to a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Answer {
    /// The state of the host.
    Status(HostReport),
    /// The groups of the host.
    Groups {
        /// The groups in the host's directory.
        stored: Vec<u32>,
        /// The groups that are running.
        open: Vec<u32>,
    },
    /// The command was executed.
    Done {
        /// The new leader, after a transfer.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        leader: Option<u32>,
        /// The last entry in the snapshot, the entry of the new members, or the generation of a
        /// deleted group.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        index: Option<u64>,
    },
    /// This node does not lead the group. Nothing has changed.
    NotLeader {
        /// The leader, as far as this node knows.
        leader: Option<u32>,
    },
    /// A node that was to become a voter has not caught up with the log. Nothing has changed; try
    /// again after a pause.
    NotCaughtUp {
        /// The node, which may not even answer.
        node: u32,
    },
    /// The command is not possible at the moment. Nothing has changed; try again after a pause.
    TryAgain {
        /// The reason.
        why: String,
    },
    /// The command is not possible. Nothing has changed.
    Refused {
        /// The reason, and what to do.
        why: String,
    },
    /// The command may have been executed, or may still be.
    Unknown {
        /// The reason.
        why: String,
    },
}

impl Answer {
    pub(crate) fn refused(why: impl ToString) -> Self {
        let why = why.to_string();
        Self::Refused { why }
    }
}

impl From<ChangeError> for Answer {
    fn from(error: ChangeError) -> Self {
        let why = error.to_string();
        match error {
            ChangeError::NotLeader { leader } => Self::NotLeader {
                leader: leader.map(|leader| leader.0),
            },
            ChangeError::NotCaughtUp { node } => Self::NotCaughtUp { node: node.0 },
            ChangeError::InProgress
            | ChangeError::Outdated { .. }
            | ChangeError::Busy
            | ChangeError::Stopped => Self::TryAgain { why },
            ChangeError::Unknown | ChangeError::WouldDeadlock => Self::Unknown { why },
            ChangeError::Invalid(_)
            | ChangeError::TooOld { .. }
            | ChangeError::TakenBack
            | ChangeError::NothingToTakeBack => Self::Refused { why },
        }
    }
}

impl From<TransferError> for Answer {
    fn from(error: TransferError) -> Self {
        let why = error.to_string();
        match error {
            TransferError::NotLeader { leader } => Self::NotLeader {
                leader: leader.map(|leader| leader.0),
            },
            TransferError::InProgress | TransferError::Busy | TransferError::Stopped => {
                Self::TryAgain { why }
            }
            TransferError::Unknown | TransferError::WouldDeadlock => Self::Unknown { why },
            TransferError::NotVoter { .. }
            | TransferError::Unreachable { .. }
            | TransferError::Stalled { .. }
            | TransferError::NotElected => Self::Refused { why },
        }
    }
}

impl From<ResetError> for Answer {
    fn from(error: ResetError) -> Self {
        let why = error.to_string();
        match error {
            ResetError::HasLeader { .. }
            | ResetError::InProgress
            | ResetError::Busy
            | ResetError::Stopped => Self::TryAgain { why },
            ResetError::Unknown | ResetError::WouldDeadlock => Self::Unknown { why },
            ResetError::NotMember | ResetError::DataLoss => Self::Refused { why },
        }
    }
}

impl From<SnapshotError> for Answer {
    fn from(error: SnapshotError) -> Self {
        let why = error.to_string();
        match error {
            SnapshotError::Busy | SnapshotError::AlreadyRunning | SnapshotError::Stopped => {
                Self::TryAgain { why }
            }
            SnapshotError::Failed(cause) if cause.kind() == std::io::ErrorKind::ResourceBusy => {
                Self::TryAgain { why }
            }
            SnapshotError::WouldDeadlock => Self::Unknown { why },
            SnapshotError::Failed(_) | SnapshotError::TimedOut => Self::Refused { why },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A tool in another language relies on these texts.
    #[test]
    fn messages_keep_their_form() {
        let request = Request::new(Command::TransferLeadership { to: Some(3) }).of_group(7);
        let text = r#"{"group":7,"limit_ms":10000,"command":{"transfer_leadership":{"to":3}}}"#;
        assert_eq!(serde_json::to_string(&request).expect("valid"), text);
        for (text, answer) in [
            (
                r#"{"done":{"leader":3}}"#,
                Answer::Done {
                    leader: Some(3),
                    index: None,
                },
            ),
            (
                r#"{"not_leader":{"leader":null}}"#,
                Answer::NotLeader { leader: None },
            ),
            (r#"{"refused":{"why":"no"}}"#, Answer::refused("no")),
        ] {
            assert_eq!(serde_json::to_string(&answer).expect("valid"), text);
            let read: Answer = serde_json::from_str(text).expect("valid");
            assert_eq!(read, answer);
        }
    }

    #[test]
    fn a_request_of_a_later_version_is_read_without_its_new_fields() {
        let text = r#"{"limit_ms":5,"command":{"status":{"detail":true,"new":1}},"newer":[]}"#;
        let request: Request = serde_json::from_str(text).expect("readable");
        assert_eq!(request.command, Command::Status { detail: true });
        assert_eq!(request.limit(), Duration::from_millis(5));
    }
}
