//! Tasks: the units that the scheduler polls, and the other tasks that each one may give work to.

/// A part of a node that can be polled. The order is that of the shared thread; the simulator polls
/// in any order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Task {
    Receive,
    /// Completes a flush that `Flush` has started.
    FinishFlush,
    Consensus,
    Write,
    Apply,
    Reply,
    Send,
    Flush,
    /// Polls the background worker.
    Background,
    Transfer,
    /// Enforces timeouts.
    TimeLimits,
}

pub(crate) const TASKS: [Task; 11] = [
    Task::Receive,
    Task::FinishFlush,
    Task::Consensus,
    Task::Write,
    Task::Apply,
    Task::Reply,
    Task::Send,
    Task::Flush,
    Task::Background,
    Task::Transfer,
    Task::TimeLimits,
];

impl Task {
    pub(crate) const fn bit(self) -> u16 {
        1 << self as u16
    }

    /// Whether its thread must never wait for a disk: all groups of a host share the connections,
    /// and the clock is the same for all requests.
    pub(crate) const fn waits_for_no_disk(self) -> bool {
        matches!(
            self,
            Self::Receive | Self::Send | Self::Consensus | Self::Reply | Self::TimeLimits
        )
    }

    /// The tasks that may have work after a poll of this one. A missing one is found when the node
    /// is asked for work before it sleeps.
    pub(crate) const fn wakes(self) -> u16 {
        let consensus = Self::Consensus.bit();
        match self {
            Self::Receive => self.bit() | consensus | Self::Transfer.bit(),
            Self::FinishFlush => consensus | Self::Flush.bit(),
            Self::Consensus => {
                let out = Self::Write.bit() | Self::Send.bit() | Self::Apply.bit();
                let more = Self::Receive.bit() | Self::Reply.bit() | Self::Transfer.bit();
                self.bit() | out | more | CLIENT
            }
            Self::Write => {
                let out = Self::Flush.bit() | Self::Send.bit() | Self::Apply.bit();
                self.bit() | out | consensus
            }
            Self::Apply => {
                let out = Self::Reply.bit() | Self::Background.bit();
                self.bit() | out | consensus | CLIENT
            }
            Self::Reply => self.bit() | CLIENT,
            Self::Send => self.bit() | consensus,
            Self::Flush => Self::FinishFlush.bit() | consensus,
            Self::Background => self.bit() | Self::Apply.bit() | consensus | Self::Reply.bit(),
            Self::Transfer => self.bit() | Self::Send.bit() | consensus,
            Self::TimeLimits => Self::Reply.bit() | Self::Apply.bit() | CLIENT,
        }
    }
}

/// The bit after those of the tasks: clients that take the node's answers.
pub(crate) const CLIENT: u16 = 1 << TASKS.len();

/// The task of a host rather than of a node: its connections serve all of its nodes.
pub(crate) const RECEIVE: u16 = Task::Receive.bit();

/// The tasks that have threads of their own on a driven host too.
pub(crate) const UNDRIVEN: u16 =
    Task::Background.bit() | Task::Transfer.bit() | Task::TimeLimits.bit() | CLIENT;

pub(crate) const ALL_TASKS: u16 = (CLIENT << 1) - 1;
