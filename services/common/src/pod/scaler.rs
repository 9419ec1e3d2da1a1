//! While its node leads, a pod makes the members what the replicas of its StatefulSet say, by the steps of an administrator.
//!
//! Each step follows from the members in force and from a count that was read just now, so the next leader continues where the last one
//! stopped. New pods are learners until they have the log. Kubernetes deletes the pods that go without waiting for their removal, so
//! the voters that stay have to be a majority.

use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ringraft::{ChangeError, Member, MemberChange, Node, NodeId};

use super::api::Api;
use super::name::{MAX_REPLICAS, PodName};

/// Between two requests to the API server, and two steps.
const PAUSE: Duration = Duration::from_secs(1);

/// The thread that changes the members. Drop it after the node's shutdown: that waits for a request to the API server.
#[derive(Debug)]
pub struct Scaler(Option<(Sender<()>, JoinHandle<()>)>);

impl Scaler {
    pub(super) fn start(
        node: Node,
        own: NodeId,
        name: PodName,
        raft_port: u16,
    ) -> Result<Self, String> {
        let mut api = name.api()?;
        let (stop, stopped) = mpsc::channel();
        let run = move || {
            let mut reported = None;
            while stopped.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
                let leads = node.leader() == Some(own);
                let made = leads.then(|| step(&node, &mut api, &name, raft_port));
                let problem = made.and_then(Result::err);
                if let Some(problem) = problem.as_ref().filter(|_| problem != reported) {
                    tracing::warn!("members do not follow the replicas: {problem}");
                }
                reported = problem;
            }
        };
        let thread = thread::Builder::new().name("scaler".into()).spawn(run);
        let thread = thread.map_err(|error| format!("following the replicas: {error}"))?;
        Ok(Self(Some((stop, thread))))
    }
}

impl Drop for Scaler {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            let _ = thread.join(); // A panic has printed itself.
        }
    }
}

fn step(node: &Node, api: &mut Api, name: &PodName, raft_port: u16) -> Result<(), String> {
    // Before the count: if another leader changes the members meanwhile, the change is refused.
    let members = node.members();
    let replicas = api.replicas()?;
    if members.changing {
        return Ok(());
    }
    let Some(next) = next_members(&members.list, name, replicas, raft_port)? else {
        return Ok(());
    };
    let change = node.change_members(&next, members.index);
    match change.and_then(|pending| pending.wait()) {
        Ok(_) => {
            let voters = next.iter().filter(|member| member.votes).count();
            let learners = next.len() - voters;
            tracing::info!(voters, learners, "members changed for {replicas} replicas");
            Ok(())
        }
        Err(ChangeError::NotCaughtUp { node }) => Err(format!(
            "{} does not have the log yet",
            name.host(node.0.saturating_sub(1))
        )),
        Err(error) => Err(error.to_string()),
    }
}

/// `None`: the members are the replicas, or all pods are being stopped.
fn next_members(
    members: &[Member],
    name: &PodName,
    replicas: u32,
    raft_port: u16,
) -> Result<Option<Vec<Member>>, String> {
    if replicas == 0 {
        return Ok(None);
    }
    if replicas > MAX_REPLICAS {
        return Err(format!(
            "{replicas} are over the maximum of {MAX_REPLICAS}. Scale down"
        ));
    }
    let voters = members.iter().filter(|member| member.votes);
    let staying = voters.clone().filter(|one| one.id.0 <= replicas).count();
    let voters = voters.count();
    if staying <= voters / 2 {
        return Err(format!(
            "only {staying} of {voters} voters would stay, which is no majority. Scale up again, and then down in smaller steps"
        ));
    }
    let pods = name.hosts(replicas).map(|(id, host)| {
        let member = members.iter().find(|member| member.id.0 == id);
        let mut pod = Member::voter(NodeId(id), format!("{host}:{raft_port}"));
        pod.priority = member.and_then(|member| member.priority);
        pod
    });
    let next = MemberChange::Set(pods.collect()).next_step(members, true);
    next.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From a text such as `1 2 3?`: two voters and a learner. Node 1 has a priority.
    fn members(text: &str) -> Vec<Member> {
        let member = |one: &str| {
            let id: u32 = one[..1].parse().unwrap();
            let mut member = Member::voter(NodeId(id), format!("s-{}:1", id - 1));
            (member.votes, member.priority) = (!one.ends_with('?'), (id == 1).then_some(7));
            member
        };
        text.split(' ').map(member).collect()
    }

    fn next(from: &str, replicas: u32) -> Result<Option<Vec<Member>>, String> {
        next_members(&members(from), &PodName::parse("s-0").unwrap(), replicas, 1)
    }

    #[test]
    fn the_members_become_the_replicas_step_by_step() {
        for (from, replicas, to) in [
            ("1 2 3", 5, Some("1 2 3 4? 5?")),
            ("1 2 3 4? 5?", 5, Some("1 2 3 4 5")),
            ("1 2 3 4? 5?", 3, Some("1 2 3")),
            ("1 2 3 4 5", 3, Some("1 2 3")),
            ("1 2 3", 3, None),
            ("1 2 3", 0, None),
        ] {
            assert_eq!(next(from, replicas), Ok(to.map(members)), "{from}");
        }
    }

    #[test]
    fn no_change_begins_that_the_remaining_pods_cannot_finish() {
        for (from, replicas) in [("1 2 3", 1), ("1 2 3 4", 2), ("1 2? 3 4 5", 3)] {
            assert!(next(from, replicas).unwrap_err().contains("no majority"));
        }
        assert!(next("1 2 3", u32::MAX).unwrap_err().contains("maximum"));
    }
}
