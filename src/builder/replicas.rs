//! The function by which a host opens the replicas that an operator gives it.

use std::error::Error;
use std::sync::Arc;

use crate::builder::{Builder, Group};
use crate::host::Host;
use crate::node::Node;

/// # Replicas that move
impl Host {
    /// Lets an operator move replicas onto this host, with `ringraft admin rebalance-replicas`.
    /// Nothing moves by itself. Call it on every host, once the
    /// [stored groups](Host::stored_groups) are open.
    ///
    /// `open` gets the number of a group, and a builder that joins the group, or rejoins it after
    /// the loss of the disk. It adds the options, and starts the group with an empty state machine.
    /// That start fails if the volume has no space for the replica. The function runs on a thread
    /// of the administration server, may block, and is called for several groups at the same time.
    /// Its error is shown to the operator. The host owns the function, so a `Host` handle inside it
    /// would never be dropped.
    ///
    /// The host keeps the returned handle while it has the replica. When a replica has moved to
    /// another host, this one shuts it down, deletes its directory, and calls
    /// [`on_replica_removed`](Host::on_replica_removed).
    ///
    /// ```no_run
    /// # use ringraft::{Host, StateMachine};
    /// # fn f<M: StateMachine>(host: Host, machine: fn() -> M) {
    /// host.accept_replicas(move |_id, group| Ok(group.one_of_many().start(machine())?));
    /// # }
    /// ```
    #[doc(alias("rebalance", "scale"))]
    pub fn accept_replicas(
        &self,
        open: impl Fn(u32, Builder<Group>) -> Result<Node, Box<dyn Error + Send + Sync>>
        + Send
        + Sync
        + 'static,
    ) {
        self.set_replica_opener(Arc::new(
            move |host: &Host, id, generation, members: Vec<_>| {
                let rejoins = !members.is_empty();
                let group = host.group(id, members).generation(generation);
                open(id, group.rejoin_with_empty_dir(rejoins))
            },
        ));
    }
}
