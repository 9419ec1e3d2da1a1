//! The options of a start that are not part of [`Config`](crate::Config), whose fields are fixed.

use std::ffi::OsString;
use std::time::Duration;

use crate::advice::Deployment;
use crate::error::StartError;

/// Further options with which a node starts, or a host opens a group.
///
/// ```no_run
/// # use ringraft::{Config, StartOptions, StateMachine};
/// # fn f(config: Config, machine: impl StateMachine) -> Result<(), ringraft::StartError> {
/// let node = StartOptions::new().follow_list(true).start(config, machine)?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default)]
#[must_use = "the options do nothing until they start a node"]
pub struct StartOptions {
    pub(crate) follow_list: bool,
    pub(crate) found_with_all: bool,
    pub(crate) renumber: bool,
    pub(crate) catch_up_bytes: Option<u64>,
    pub(crate) max_batch_interval: Option<Duration>,
    pub(crate) generation: Option<u16>,
    pub(crate) deployment: Deployment,
}

impl StartOptions {
    pub(crate) const CATCH_UP_BYTES: u64 = 4 << 30;
    pub(crate) const MAX_BATCH_INTERVAL: Duration = Duration::from_millis(2);

    /// The defaults, with which [`Node::start`](crate::Node::start) starts.
    pub fn new() -> Self {
        Self::default()
    }

    /// Lets the members follow [`GroupConfig::members`](crate::GroupConfig::members), and a lost directory heal by itself. Set it on
    /// every node. Default: false, only [`Node::change_members`](crate::Node::change_members) changes the members.
    ///
    /// - **A changed list.** When a majority of the voters has been restarted with the same new list, and every node that it adds or
    ///   moves runs with it too, the leader makes these the members: by learners and joint consensus, while requests go on. A list
    ///   that is the same as at the node's last start asks for nothing, so it never undoes a later call of `change_members`.
    ///   [`Status::list_problem`](crate::Status::list_problem) says what a change waits for.
    /// - **A lost directory.** A member that starts with an empty directory, at its old address, is replaced by itself: it becomes a
    ///   learner, and votes again once it has the log. The other voters must be a majority. From then on they refuse the old directory.
    ///   A member whose directory is connected is not replaced.
    ///
    /// [`Node::set_list`](crate::Node::set_list) changes the list without a restart.
    pub fn follow_list(mut self, follows: bool) -> Self {
        self.follow_list = follows;
        self
    }

    /// Lets empty directories found a group only when all listed nodes are connected. So no second group arises while the nodes with
    /// history cannot be reached, and a new group does not begin while one of its nodes is missing. Set it on every node. Default: false,
    /// a majority founds the group after a few election timeouts.
    pub fn found_with_all(mut self, needs_all: bool) -> Self {
        self.found_with_all = needs_all;
        self
    }

    /// Lets a directory take the id of the configuration if no other node depends on its present one: it has no entries, or its node is
    /// the only member. So a single server whose id was a default can become any line of a list. The start then copies the state once,
    /// and needs room for two more copies meanwhile. Not for a state machine with a disk of its own, or a group of a
    /// [`Host`](crate::Host). Default: false, the directory of another node is refused.
    pub fn renumber(mut self, may: bool) -> Self {
        self.renumber = may;
        self
    }

    /// The most bytes of log that a leader keeps, beyond the usual ones, for followers that get a snapshot. A follower needs the entries
    /// that are appended while its snapshot is taken, sent and restored. If they are more, or the disk runs short, the leader warns and the
    /// follower needs another snapshot. Default: 4 GiB.
    pub fn catch_up_bytes(mut self, bytes: u64) -> Self {
        self.catch_up_bytes = Some(bytes);
        self
    }

    /// Bounds the pacing of a leader. Under load it lets a few times the duration of its flushes pass between two batches, which saves CPU
    /// time and requests to the disk. That adds up to the interval to a command's latency, and up to a millisecond more for the last
    /// commands of a load. `Duration::ZERO` turns pacing off. Default: the microseconds in the environment variable
    /// `RINGRAFT_MAX_BATCH_INTERVAL_US`, or 2 ms. The interval is never longer than that of the heartbeats.
    pub fn max_batch_interval(mut self, interval: Duration) -> Self {
        self.max_batch_interval = Some(interval);
        self
    }

    /// Tells this group from earlier ones with the same number ([`Host::delete_group`](crate::Host::delete_group)). Members of different
    /// generations refuse each other, so a replica that has missed its deletion cannot affect the new group. Give the same generation to
    /// every new member, also to one that joins. The host records it. Default: the recorded one, or 0; an empty directory that asks for its seat
    /// takes that of its group. Maximum: 4,095.
    pub fn generation(mut self, generation: u16) -> Self {
        self.generation = Some(generation);
        self
    }

    /// How the node is run, so that its advice names steps that its operator can take. Default: [`Deployment::Machines`].
    pub fn deployment(mut self, deployment: Deployment) -> Self {
        self.deployment = deployment;
        self
    }

    /// Takes an option that the program has not set from its environment `variable`.
    pub(crate) fn or_environment(
        self,
        variable: impl Fn(&'static str) -> Option<OsString>,
    ) -> Result<Self, StartError> {
        let option = "RINGRAFT_MAX_BATCH_INTERVAL_US";
        let Some(text) = variable(option).filter(|_| self.max_batch_interval.is_none()) else {
            return Ok(self);
        };
        match text.to_str().and_then(|text| text.trim().parse().ok()) {
            Some(us) => Ok(self.max_batch_interval(Duration::from_micros(us))),
            None => Err(StartError::Config {
                option,
                problem: format!("{text:?} is no number of microseconds; 0 turns pacing off"),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_environment_bounds_the_interval_unless_the_program_does() {
        let interval = |options: StartOptions, text: &str| {
            options
                .or_environment(|_| Some(text.into()))
                .map(|it| it.max_batch_interval)
                .ok()
        };
        let off = StartOptions::new().max_batch_interval(Duration::ZERO);
        assert_eq!(interval(off, "500"), Some(Some(Duration::ZERO)));
        assert_eq!(
            interval(StartOptions::new(), "500"),
            Some(Some(Duration::from_micros(500)))
        );
        for text in ["", "1ms", "-1", "off"] {
            assert_eq!(interval(StartOptions::new(), text), None);
        }
    }
}
