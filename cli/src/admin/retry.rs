//! The steps that commands repeat within `--timeout`, because their obstacles may pass.

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use ringraft::admin::{AdminError, Answer, Command, Hosts, Request, Survey};

/// A starting host counts as complete when it has opened no further group for this time.
const OPENING_TIME: Duration = Duration::from_secs(2);

/// Surveys until a node answers and `check` succeeds. A terminal is told the reason for the wait,
/// which may be a mistyped address.
pub(super) fn survey_until<T>(
    hosts: &mut Hosts,
    mut check: impl FnMut(Survey) -> Result<T, AdminError>,
) -> Result<T, AdminError> {
    let (mut tells, mut failure) = (io::stderr().is_terminal(), None);
    hosts.retry(|hosts| {
        if let Some(error) = failure.take().filter(|_| std::mem::take(&mut tells)) {
            eprintln!("ringraft: {error}; trying again until --timeout");
        }
        let checked = hosts.survey(false).and_then(&mut check);
        checked.inspect_err(|error| failure = Some(error.to_string()))
    })
}

/// Returns the open groups. A node answers before it has opened them. So if none answers at first,
/// this waits for the `wanted` group, or until their list has stopped growing.
pub(crate) fn open_groups(hosts: &mut Hosts, wanted: Option<u32>) -> Result<Vec<u32>, AdminError> {
    let mut groups = hosts.survey(false).map_or(Vec::new(), |it| it.groups());
    if !groups.is_empty() {
        return Ok(groups);
    }
    let mut changed = Instant::now();
    survey_until(hosts, |survey| {
        if std::mem::replace(&mut groups, survey.groups()) != groups {
            changed = Instant::now();
        }
        match wanted {
            Some(group) if groups.contains(&group) => Ok(()),
            None if !groups.is_empty() && OPENING_TIME < changed.elapsed() => Ok(()),
            _ => Err(AdminError::Unreachable(
                "the nodes have not opened the group".into(),
            )),
        }
    })?;
    Ok(groups)
}

/// [`open_groups`] for a command that also succeeds on running hosts without any.
pub(super) fn all_groups(hosts: &mut Hosts) -> Result<Vec<u32>, AdminError> {
    let at_once = hosts.survey(false).map(|survey| survey.groups());
    at_once.or_else(|_| open_groups(hosts, None))
}

/// Sends a request to one node until it is executed or refused. After a lost answer, only a request
/// that does no harm twice is sent again.
pub(super) fn ask(hosts: &mut Hosts, node: u32, request: &Request) -> Result<Answer, AdminError> {
    let needs_group = request.command == Command::Snapshot;
    let is_idempotent = needs_group
        || matches!(
            request.command,
            Command::ListGroups | Command::SpreadLeaders { .. }
        );
    // The node may have closed the connection while another node was asked.
    let mut reconnects = !is_idempotent;
    let mut unknown = None;
    let answer = hosts.retry(|hosts| {
        if std::mem::replace(&mut reconnects, true) {
            let host = hosts.survey(false)?.hosts.remove(&node);
            let group = request.group.filter(|_| needs_group);
            if host.is_none_or(|host| group.is_some_and(|group| host.group(group).is_none())) {
                return Err(AdminError::Unreachable(format!(
                    "node {node} does not answer"
                )));
            }
        }
        let of_node = |why| format!("node {node}: {why}");
        match hosts.request(node, request.clone()) {
            Err(AdminError::Unknown(why)) if is_idempotent => {
                unknown = Some(AdminError::Unknown(why.clone()));
                Err(AdminError::TimedOut(why))
            }
            Ok(Answer::TryAgain { why }) => Err(AdminError::TimedOut(of_node(why))),
            Ok(Answer::Refused { why }) => Err(AdminError::Refused(of_node(why))),
            Ok(Answer::Unknown { why }) => Err(AdminError::Unknown(of_node(why))),
            outcome => outcome,
        }
    });
    answer.map_err(|error| unknown.unwrap_or(error))
}
