//! The thread layout: which stages share a thread.

use std::ffi::OsStr;

use ringbuf::IdleStrategy;

use crate::config::host::Threads;
use crate::error::StartError;

/// From this number of cores on, five stage threads leave cores for the embedder's own.
const CORES_FOR_PER_STAGE: usize = 8;

/// The assignment of stages to threads: [`Threads`] without `Auto`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layout {
    Shared,
    SeparateApply,
    PerStage,
}

impl Layout {
    pub(crate) fn of(threads: &Threads, idle: IdleStrategy) -> Result<Self, StartError> {
        match threads {
            Threads::Shared => Ok(Self::Shared),
            Threads::SeparateApply => Ok(Self::SeparateApply),
            Threads::PerStage { .. } => Ok(Self::PerStage),
            Threads::Auto => {
                let default = || Threads::for_cores(cores(), idle);
                Self::of(&Threads::from_env()?.unwrap_or_else(default), idle)
            }
        }
    }

    /// Whether the end of a flush has to wake the thread of the connections, which runs the append
    /// stage too.
    pub(super) fn appends_on_network_thread(self) -> bool {
        self != Self::PerStage
    }
}

impl Threads {
    /// The layout that the environment variable `RINGRAFT_THREADS` names: `per-stage`,
    /// `separate-apply` or `shared`. `None` if the variable is unset, empty or `auto`.
    ///
    /// # Errors
    ///
    /// [`StartError::Config`] for any other value.
    pub fn from_env() -> Result<Option<Self>, StartError> {
        Self::from_name(&std::env::var_os("RINGRAFT_THREADS").unwrap_or_default())
    }

    /// [`PerStage`](Threads::PerStage) if this process may use 8 cores or more, otherwise
    /// [`SeparateApply`](Threads::SeparateApply).
    pub fn for_this_machine() -> Self {
        Self::for_cores(cores(), IdleStrategy::Auto)
    }

    fn from_name(name: &OsStr) -> Result<Option<Self>, StartError> {
        match name.to_str() {
            Some("" | "auto") => Ok(None),
            Some("per-stage") => Ok(Some(Self::PerStage { cores: Vec::new() })),
            Some("separate-apply") => Ok(Some(Self::SeparateApply)),
            Some("shared") => Ok(Some(Self::Shared)),
            _ => Err(StartError::Config {
                option: "RINGRAFT_THREADS",
                problem: format!(
                    "{name:?} is no thread layout; set this environment variable to auto, per-stage, separate-apply or shared, or unset it"
                ),
            }),
        }
    }

    /// A thread for each stage has seven more hand-overs, which are cheap only while threads poll.
    fn for_cores(cores: usize, idle: IdleStrategy) -> Self {
        if cores < CORES_FOR_PER_STAGE || idle == IdleStrategy::Park {
            return Self::SeparateApply;
        }
        Self::PerStage { cores: Vec::new() }
    }
}

pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_code_shares_the_consensus_thread_only_on_request() {
        let layout = |threads| Layout::of(&threads, IdleStrategy::Auto).expect("it names one");
        for cores in [1, 2, 4, 7] {
            assert_eq!(
                layout(Threads::for_cores(cores, IdleStrategy::Auto)),
                Layout::SeparateApply
            );
        }
        for cores in [8, 64] {
            assert_eq!(
                layout(Threads::for_cores(cores, IdleStrategy::Auto)),
                Layout::PerStage
            );
        }
        assert_eq!(layout(Threads::Shared), Layout::Shared);
    }

    #[test]
    fn threads_that_do_not_poll_get_few_hand_overs() {
        assert_eq!(
            Threads::for_cores(64, IdleStrategy::Park),
            Threads::SeparateApply
        );
    }
}
