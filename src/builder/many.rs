//! Opens many groups at the same time.

use storage::backend::parallel;

use crate::builder::{Builder, Group};
use crate::error::StartError;
use crate::node::Node;
use crate::state_machine::StateMachine;

/// # Many groups at once
impl Builder<Group> {
    /// Starts each group with its state machine, on up to 32 threads. Blocks until all have opened
    /// or failed, and returns the result of each `start`, in the order of `groups`.
    ///
    /// A start waits for several flushes in a row. Here those of different groups overlap, and so
    /// do the restores of their states. If open files run out, any of the groups may be refused,
    /// and other hosts may refuse other ones.
    ///
    /// ```no_run
    /// # use ringraft::error::StartError;
    /// # use ringraft::{Builder, Host, Member, Node, StateMachine};
    /// # fn f<M: StateMachine>(host: Host, members: Vec<Member>, machine: fn() -> M) -> Result<(), StartError> {
    /// let shard = |id| (host.group(id, members.clone()).one_of_many(), machine());
    /// let started = Builder::start_all((0..1000).map(shard));
    /// let shards: Vec<Node> = started.into_iter().collect::<Result<_, _>>()?;
    /// # Ok(()) }
    /// ```
    #[must_use = "a group closes with its last handle"]
    pub fn start_all<M: StateMachine>(
        groups: impl IntoIterator<Item = (Self, M)>,
    ) -> Vec<Result<Node, StartError>> {
        let groups = Vec::from_iter(groups);
        let mut results = Vec::from_iter(groups.iter().map(|_| None));
        let starts = groups.into_iter().zip(&mut results);
        parallel::for_each(
            parallel::MAX_THREADS,
            starts,
            |((group, machine), result)| {
                *result = Some(group.start(machine));
            },
        );
        results.into_iter().flatten().collect()
    }
}
