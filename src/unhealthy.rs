//! The reasons why a node is unhealthy, and cannot serve. `raft/health.rs` has the rules.

use std::fmt;

/// Why a node is unhealthy (*unfit*) and cannot serve, from
/// [`Node::fitness`](crate::Node::fitness).
///
/// The *limit* below is ten election timeouts. A node that is slow, far away or overloaded is
/// healthy as long as its work is done within the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Unfit {
    /// The node has stopped, or is shutting down.
    Stopped,
    /// The node waits to be added, was removed, or is excluded.
    NotMember,
    /// The node has lost data, and is fetching it from its peers.
    Recovering,
    /// The node hears no leader, or leads without a connection to a majority.
    NoLeader,
    /// The node has not caught up since its start, a time without a leader, or its need for a
    /// snapshot.
    CatchingUp,
    /// The node has been without a leader for the limit.
    CutOff,
    /// The node's disk has finished no write within the limit.
    Disk,
    /// Committed entries or reads have waited for the state machine for the limit.
    StateMachine,
    /// Entries wait to be committed, and none was within the limit.
    Commits,
    /// The node is behind its leader by the limit, or has been catching up for so long.
    Behind,
    /// The node's consensus stage has not run within the limit, or its thread has been stuck for
    /// one election timeout outside the state machine, as in a write to a frozen volume.
    Unresponsive,
}

impl Unfit {
    /// All reasons.
    pub const ALL: &[Self] = &[
        Self::Stopped,
        Self::NotMember,
        Self::Recovering,
        Self::NoLeader,
        Self::CatchingUp,
        Self::CutOff,
        Self::Disk,
        Self::StateMachine,
        Self::Commits,
        Self::Behind,
        Self::Unresponsive,
    ];

    /// The variant in lower case with underscores, as in metrics and reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Stopped => "stopped",
            Self::NotMember => "not_member",
            Self::Recovering => "recovering",
            Self::NoLeader => "no_leader",
            Self::CatchingUp => "catching_up",
            Self::CutOff => "cut_off",
            Self::Disk => "disk",
            Self::StateMachine => "state_machine",
            Self::Commits => "commits",
            Self::Behind => "behind",
            Self::Unresponsive => "unresponsive",
        }
    }

    /// Whether work has waited for the limit. The other reasons belong to a node's life cycle.
    pub fn is_stall(self) -> bool {
        !matches!(
            self,
            Self::Stopped | Self::NotMember | Self::Recovering | Self::NoLeader | Self::CatchingUp
        )
    }
}

impl fmt::Display for Unfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Stopped => "stopped: the node has stopped, or is shutting down",
            Self::NotMember => {
                "not a member: the node waits to be added, was removed, or is excluded"
            }
            Self::Recovering => {
                "recovering: the node has lost data. Keep the other members running"
            }
            Self::NoLeader => {
                "no leader known: a majority of the members has to run and be connected"
            }
            Self::CatchingUp => "not caught up: the node is fetching or applying the log",
            Self::CutOff => {
                "cut off: no leader was heard for ten election timeouts. Check the network, and \
                 that a majority of the members runs, or all voters of a new group"
            }
            Self::Disk => {
                "disk stalled: no write has finished for ten election timeouts. Check the volume, unless the process was paused"
            }
            Self::StateMachine => {
                "state machine stalled: entries or reads have waited for ten election timeouts, or the \
                 program reports a hang. Restart the node if its applied index does not rise, or \
                 if its log advises that"
            }
            Self::Commits => {
                "commits stalled: no entry was committed for ten election timeouts. Check the \
                 disks and links of the other voters"
            }
            Self::Behind => {
                "not caught up: the node has been behind its leader for ten election timeouts. \
                 Keep the other members running, and check the link if it does not catch up"
            }
            Self::Unresponsive => {
                "consensus stalled: its thread has not run for an election timeout or more. Check \
                 the volume, and the code that shares this thread"
            }
        })
    }
}

impl std::error::Error for Unfit {}
