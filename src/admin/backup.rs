//! Fetches a backup of one group for an operator. The node that sends it is the *source*.
//!
//! Unless the operator names the source, healthy followers are asked before the leader, so that the
//! backup does not slow the leader down. A source first catches up with the leader, so its backup
//! has every acknowledged command. A backup without a leader is *stale*: it may lack such commands.
//!
//! Invariant: once a byte was written to the destination, no other source is asked. For example, if
//! node B fails halfway through its backup, the call ends with `Unknown`. A backup of node C would
//! follow B's bytes in the same file, and corrupt it.

use std::cmp::Reverse;
use std::io::{self, Write};
use std::time::Instant;

use crate::admin::hosts::{AdminError, Hosts, Survey};
use crate::admin::message::{Answer, Command, Request};

/// The most by which a source's skew may differ from the voters' median. The *skew* is the distance
/// between a node's wall clock and log time, the clock that the log's timestamps follow.
const SKEW_TOLERANCE_MS: u64 = 1000;

/// The destination of a backup.
struct Destination<'a> {
    to: &'a mut dyn Write,
    /// A write was attempted, so the destination cannot take the backup of another source.
    is_used: bool,
}

impl Hosts {
    /// Writes a backup of a group to `to`
    /// ([`Node::export_snapshot`](crate::Node::export_snapshot)). If the group has a leader, the
    /// backup has every command that was acknowledged before the call. Returns the node that sent
    /// the backup, and the backup's last index. Until the first byte arrives, the call waits for
    /// elections, restarts and other backups, within the `timeout` given to `new`.
    ///
    /// `from` is the node to ask. With `None`, the healthy followers are asked, the most advanced
    /// first, and then the leader. The nodes whose clocks disagree with the voters' clocks come
    /// last.
    ///
    /// If the group has two histories, `from` has to name a node. A named node also answers without
    /// a leader, with the entries that it has. It does so at once if no majority of the voters
    /// answers, and otherwise after half of the `timeout`.
    ///
    /// # Errors
    /// `Refused` and `TimedOut` as the node says. `Unreachable` if the node does not answer.
    /// `Unknown` if the node is lost during the backup, or if `to` fails; the written bytes are
    /// useless then.
    pub fn back_up(
        &mut self,
        group: u32,
        from: Option<u32>,
        to: &mut dyn Write,
    ) -> Result<(u32, u64), AdminError> {
        let (begin, mut to) = (Instant::now(), Destination { to, is_used: false });
        self.retry(|hosts| {
            assert!(!to.is_used, "the backup of group {group} is retried after a write");
            let survey = hosts.survey(false)?;
            let stale = survey.leader(group).is_none();
            let awaits_leader = stale && begin.elapsed() < hosts.timeout / 2;
            let mut nodes = match from {
                None if let histories @ [_, _, ..] = &survey.histories(group)[..] => {
                    return Err(AdminError::Refused(format!(
                        "group {group} has different histories, on the nodes {histories:?}: name the node whose history is right"
                    )));
                }
                // With a focus, the caller backs up all groups, and reports this refusal once.
                None if let Some(why) = survey.why_contested().filter(|_| hosts.focus.is_none()) => {
                    return Err(AdminError::Refused(why));
                }
                None => sources(&survey, group),
                Some(node) if !survey.group(group).any(|(id, _)| id == node) => {
                    let why = format!("node {node} does not answer for group {group}");
                    return Err(AdminError::Unreachable(match &*survey.why_silent() {
                        "" => why,
                        silent => format!("{why}: {silent}"),
                    }));
                }
                Some(node) if awaits_leader && may_elect(&survey, group, node) => Vec::new(),
                Some(node) => vec![node],
            };
            hosts.order_sources(&mut nodes, &survey, group);
            let mut request = Request::new(Command::ExportSnapshot { stale }).of_group(group);
            hosts.complete(&mut request);
            hosts.was_backup_stale = stale;
            let mut failure = None;
            for node in nodes {
                match hosts.export(node, &request, &mut to) {
                    Ok(index) => return Ok((node, index)),
                    Err(error) if to.is_used => {
                        hosts.failed_source = Some(node);
                        return Err(error);
                    }
                    // Keep an earlier error that a retry may cure. If node B is busy and node C
                    // refuses, the next attempt should still ask B.
                    Err(error) => failure = failure.filter(|it| hosts.may_pass(it)).or(Some(error)),
                }
            }
            Err(failure.unwrap_or_else(|| {
                AdminError::TimedOut(format!(
                    "group {group} has no leader: name a node, for a backup with what it has"
                ))
            }))
        })
    }

    /// Sorts the sources into the order in which they are asked. Nodes with an odd clock come last.
    /// Before them comes the node whose backup broke off last. The preferred node comes first.
    fn order_sources(&self, nodes: &mut [u32], survey: &Survey, group: u32) {
        nodes.sort_by_key(|&node| {
            (
                survey.has_odd_clock(group, node),
                self.failed_source == Some(node),
                self.preferred_source != Some(node),
            )
        });
    }

    /// Makes [`back_up`](Hosts::back_up) ask this node first. A host sends one backup at a time, so
    /// the tool spreads the groups over the hosts.
    #[doc(hidden)]
    pub fn prefer_source(&mut self, node: u32) {
        self.preferred_source = Some(node);
    }

    /// Whether the last backup was made without a leader, and may lack acknowledged commands.
    #[doc(hidden)]
    pub fn was_backup_stale(&self) -> bool {
        self.was_backup_stale
    }

    /// Asks one node for the backup, over the connection of the last survey. Once `to` is used, the
    /// returned error is never one that [`Hosts::retry`] repeats.
    fn export(
        &mut self,
        node: u32,
        request: &Request,
        to: &mut Destination<'_>,
    ) -> Result<u64, AdminError> {
        let client = self
            .open
            .get_mut(&node)
            .ok_or(io::Error::from(io::ErrorKind::NotConnected));
        let why = match client.and_then(|client| client.export_snapshot(request, to)) {
            Ok(Answer::Done {
                index: Some(index), ..
            }) => return Ok(index),
            Ok(Answer::TryAgain { why }) => format!("node {node}: {why}"),
            Ok(other) => {
                let error = AdminError::of(&other).filter(|error| !self.may_pass(error));
                let unexpected = || AdminError::Unknown(format!("unexpected answer: {other:?}"));
                return Err(error.unwrap_or_else(unexpected));
            }
            Err(error) => {
                self.open.remove(&node);
                format!("node {node} did not send the whole backup: {error}")
            }
        };
        Err(if to.is_used {
            AdminError::Unknown(why)
        } else {
            AdminError::TimedOut(why)
        })
    }
}

impl Survey {
    /// Whether a node's skew is more than a second from the median skew of the voters that answer.
    /// Of two middle values, the lower one is the median.
    ///
    /// A backup records how far log time lags behind the source's wall clock. For example, if the
    /// clock of node A is ten minutes ahead of B's and C's, a backup from A records a false lag,
    /// and the restored group's log time is wrong by ten minutes.
    #[doc(hidden)]
    pub fn has_odd_clock(&self, group: u32, node: u32) -> bool {
        let voters = self
            .group(group)
            .filter(|(id, own)| own.members.list.iter().any(|it| it.id == *id && it.votes));
        let mut skews = Vec::from_iter(voters.filter_map(|(_, it)| it.log_time_skew_ms));
        skews.sort_unstable();
        let median = skews.get(skews.len().saturating_sub(1) / 2);
        let own = self.hosts.get(&node);
        let own = own.and_then(|host| host.group(group)?.log_time_skew_ms);
        own.zip(median)
            .is_some_and(|(own, median)| own.abs_diff(*median) > SKEW_TOLERANCE_MS)
    }
}

/// Returns the healthy followers of the group's leader, by descending applied index, and then the
/// leader. Returns no node if the group has no leader.
fn sources(survey: &Survey, group: u32) -> Vec<u32> {
    let Some((leader, leaders_report)) = survey.leader(group) else {
        return Vec::new();
    };
    let mut followers = Vec::from_iter(survey.group(group).filter(|(node, report)| {
        let follows = report.leader == Some(leader) && report.founding == leaders_report.founding;
        *node != leader && follows && !report.healing && report.problems.is_empty()
    }));
    followers.sort_by_key(|(node, report)| Reverse((report.applied, *node)));
    followers
        .iter()
        .map(|(node, _)| *node)
        .chain([leader])
        .collect()
}

/// Whether the group can still elect a leader: a majority of the voters that `node` knows answers,
/// and takes part in the group.
fn may_elect(survey: &Survey, group: u32, node: u32) -> bool {
    let report = |id: u32| survey.hosts.get(&id)?.group(group);
    let members = report(node).into_iter().flat_map(|own| &own.members.list);
    let voters = members.filter(|member| member.votes);
    let reports = voters.clone().filter_map(|voter| report(voter.id));
    voters.count() < 2 * reports.filter(|it| it.is_member != Some(false)).count()
}

impl Write for Destination<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.is_used = true;
        self.to.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use net::Guard;

    use super::*;
    use crate::admin::report::{GroupReport, MemberReport};

    /// The order of the nodes 1, 2, … with these skews, if node 1 is preferred and node 2 has
    /// failed. The nodes up to `voters` vote.
    fn order(skews: &[Option<u64>], voters: u32) -> Vec<u32> {
        let mut survey = Survey::default();
        for (id, skew) in (1..).zip(skews) {
            let mut report = GroupReport {
                log_time_skew_ms: *skew,
                ..GroupReport::default()
            };
            report.members.list.push(MemberReport {
                id,
                votes: id <= voters,
                ..MemberReport::default()
            });
            survey.hosts.entry(id).or_default().groups.push(report);
        }
        let mut hosts = Hosts::new(&[], Guard::default(), Duration::ZERO);
        hosts.prefer_source(1);
        hosts.failed_source = Some(2);
        let mut nodes = Vec::from_iter(survey.hosts.keys().copied());
        hosts.order_sources(&mut nodes, &survey, 0);
        nodes
    }

    #[test]
    fn a_node_whose_clock_disagrees_with_the_voters_is_asked_last() {
        let [right, far] = [Some(0), Some(600_000)];
        assert_eq!(order(&[right, right, right], 3), [1, 3, 2]);
        assert_eq!(order(&[far, right, right], 3), [3, 2, 1]);
        assert_eq!(order(&[far, right], 2), [2, 1]);
        // Log time lags, and only the wrong clock agrees with it.
        assert_eq!(order(&[right, far, far], 3), [3, 2, 1]);
        assert_eq!(order(&[Some(601_000), far, far], 3), [1, 3, 2]);
        assert_eq!(order(&[Some(601_001), far, far], 3), [3, 2, 1]);
        // Learners are judged, and do not judge.
        assert_eq!(order(&[right, far, far], 1), [1, 3, 2]);
        assert_eq!(order(&[far, right, right, far, far], 3), [3, 2, 1, 4, 5]);
        // A report without a skew is not compared.
        assert_eq!(order(&[None, far, far], 3), [1, 3, 2]);
        assert_eq!(order(&[None, None, None], 3), [1, 3, 2]);
    }
}
