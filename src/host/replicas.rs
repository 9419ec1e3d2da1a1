//! Replicas that an operator moves onto this host, or off it. The tool changes the members; the
//! host opens the new replica through the embedder's function, and deletes the one that has left.
//!
//! Both requests can be repeated, so the tool needs no record of how far it has come.

#![expect(
    clippy::result_large_err,
    reason = "the error is the answer to an operator's request"
)]

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, MutexGuard};

use storage::lock::Mutex;

use crate::admin::{Answer, HostState, ReplicaOffer};
use crate::error::DeleteError;
use crate::host::Host;
use crate::host::stored::Deletion;
use crate::node::Node;
use crate::status::Status;
use crate::types::{Index, Member};

/// Opens a group, given by its number and its generation. With members, the host rejoins them.
type OpenReplica = dyn Fn(&Host, u32, u16, Vec<Member>) -> Result<Node, Box<dyn Error + Send + Sync>>
    + Send
    + Sync;
type CleanUp = dyn Fn(u32) -> io::Result<()> + Send + Sync;

/// The embedder's functions, and the replicas that they have opened.
#[derive(Default)]
pub(super) struct Replicas(Mutex<State>);

#[derive(Default)]
struct State {
    open: Option<Arc<OpenReplica>>,
    clean_up: Option<Arc<CleanUp>>,
    /// A handle of each replica that `open` has returned, which keeps it open.
    handles: BTreeMap<u32, Node>,
    /// The groups for which a request is running. The lock is not held during user code.
    busy: BTreeSet<u32>,
}

impl Replicas {
    pub(super) fn are_accepted(&self) -> bool {
        self.lock().open.is_some()
    }

    /// Drops the handle of a group that has been deleted.
    pub(super) fn release(&self, group: u32) {
        let _handle = self.lock().handles.remove(&group);
    }

    /// Runs one request for a group at a time, and answers for user code that panics.
    fn run(&self, group: u32, request: impl FnOnce() -> Result<(), Answer>) -> Answer {
        if !self.lock().busy.insert(group) {
            let why = format!("its replica of group {group} is being opened or deleted");
            return Answer::TryAgain { why };
        }
        let outcome = catch_unwind(AssertUnwindSafe(request));
        self.lock().busy.remove(&group);
        match outcome {
            Ok(Ok(())) => Answer::Done {
                leader: None,
                index: None,
            },
            Ok(Err(answer)) => answer,
            Err(_) => Answer::refused(format!(
                "its program has panicked while it opened or removed group {group}; see its output"
            )),
        }
    }

    fn clean_up(&self, group: u32) -> Result<(), Answer> {
        let clean_up = self.lock().clean_up.clone();
        let cleaned = clean_up.map_or(Ok(()), |clean_up| clean_up(group));
        cleaned.map_err(|error| {
            Answer::refused(format!(
                "its program cannot remove its own files of group {group}: {error}"
            ))
        })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

/// # Replicas that move
impl Host {
    /// Sets the function that is called when a replica has left this host, with the number of its
    /// group: see [`accept_replicas`](Host::accept_replicas). The host has shut the replica down
    /// and deleted its directory by then. Drop your handles of the group, which keep the space of
    /// its log in use, and delete the state machine's own files.
    ///
    /// A crash can come between the deletion and this call. So the function is also called before
    /// the host is given a replica for which it has no directory, and must succeed if there is
    /// nothing to remove. Its error is shown to the operator.
    pub fn on_replica_removed(
        &self,
        clean_up: impl Fn(u32) -> io::Result<()> + Send + Sync + 'static,
    ) {
        let _earlier = self
            .inner
            .replicas
            .lock()
            .clean_up
            .replace(Arc::new(clean_up));
    }

    pub(crate) fn set_replica_opener(&self, open: Arc<OpenReplica>) {
        let _earlier = self.inner.replicas.lock().open.replace(open);
    }

    /// Executes [`Command::OpenReplica`](crate::admin::Command::OpenReplica).
    pub(super) fn open_replica(&self, group: u32, generation: u16, offer: &ReplicaOffer) -> Answer {
        let (inner, replicas) = (&self.inner, &self.inner.replicas);
        replicas.run(group, || {
            if inner.nodes.opening().contains(&group) {
                let why = format!("group {group} is being opened, restored or deleted");
                return Err(Answer::TryAgain { why });
            }
            let state = inner.roster.with(|it| it.state(inner.config.id.0));
            if state.is_some_and(|it| it != HostState::Active) {
                return Err(Answer::refused(
                    "it is drained, and takes no replica until `rebalance-replicas --add` names it",
                ));
            }
            if inner.is_open(group) {
                return Ok(());
            }
            let Some(open) = replicas.lock().open.clone() else {
                let why = "its program is starting, or does not call Host::accept_replicas".into();
                return Err(Answer::TryAgain { why });
            };
            let (is_new, mut members) = (!self.has_directory(group)?, Vec::new());
            if is_new {
                replicas.clean_up(group)?;
                inner.space.expect(group, offer);
                members.extend(offer.rejoin.iter().map(Member::from));
            }
            let opened = catch_unwind(AssertUnwindSafe(|| open(self, group, generation, members)));
            if is_new && !matches!(opened, Ok(Ok(_))) {
                self.undo_start(group);
            }
            let opened = opened.unwrap_or_else(|panic| resume_unwind(panic));
            let node = opened.map_err(|error| {
                Answer::refused(format!("its program cannot open group {group}: {error}"))
            })?;
            if !inner.is_open(group) {
                return Err(Answer::refused(format!(
                    "its program has not started the builder of group {group} that it was given"
                )));
            }
            let _earlier = replicas.lock().handles.insert(group, node);
            tracing::info!(node = inner.config.id.0, group, "replica opened");
            Ok(())
        })
    }

    /// Removes the files of a new replica that has failed to start. The operator gets the error of
    /// the start, and a later request for the group removes what is left.
    fn undo_start(&self, group: u32) {
        self.inner.space.forget(group);
        let deleted = self.inner.delete_group(group, Deletion::FailedStart);
        if matches!(deleted, Ok(()) | Err(DeleteError::Unknown { .. })) {
            let _ = self.inner.replicas.clean_up(group);
        }
    }

    /// Executes [`Command::RemoveReplica`](crate::admin::Command::RemoveReplica).
    pub(super) fn remove_replica(&self, group: u32, history: &str, members: Index) -> Answer {
        let (inner, replicas) = (&self.inner, &self.inner.replicas);
        replicas.run(group, || {
            if self.has_directory(group)? {
                let Some(node) = inner.nodes.get(group) else {
                    let why = format!(
                        "group {group} is not open yet, so its members are unknown; `delete-group --node` deletes it without a check"
                    );
                    return Err(Answer::TryAgain { why });
                };
                check_has_left(&node.status(), history, members)?;
                let _ = node.shutdown(); // One that has not ended is refused below.
                // A leader may have added it again during the shutdown.
                check_has_left(&node.status(), history, members)?;
                inner.delete_group(group, Deletion::Replica).map_err(|error| {
                    let why = error.to_string();
                    match error {
                        DeleteError::Failed(_) => Answer::Unknown { why },
                        _ => Answer::TryAgain { why },
                    }
                })?;
            }
            replicas.clean_up(group)
        })
    }

    fn has_directory(&self, group: u32) -> Result<bool, Answer> {
        let try_again = |why| Answer::TryAgain { why };
        let directory = self.inner.threads.directory();
        let directory = directory.map_err(|error| try_again(error.to_string()))?;
        let path = directory.group_path(group);
        let exists = path.try_exists();
        exists.map_err(|error| try_again(format!("cannot read {}: {error}", path.display())))
    }
}

/// Refuses unless the replica is dispensable, given that the committed members of entry `members`
/// of `history` do not have this node.
fn check_has_left(own: &Status, history: &str, members: Index) -> Result<(), Answer> {
    let is_listed = own.members.list.iter().any(|member| member.id == own.id);
    let why = if own.last == 0 {
        return Ok(());
    } else if format!("{:x}", own.founding) != history || own.excluded.is_some() {
        "may have entries that the group lacks: it is excluded, or of another history"
    } else if is_listed && own.members.index >= members {
        "is a member"
    } else {
        return Ok(());
    };
    let group = own.group;
    Err(Answer::refused(format!(
        "its replica of group {group} {why}, so it was not deleted"
    )))
}
