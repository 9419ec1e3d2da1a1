//! The steps that commands repeat within `--timeout`, because their obstacles may pass.

use std::io::{self, IsTerminal};

use ringraft::admin::{AdminError, Answer, Command, Hosts, Request, Survey};

/// Surveys until a node answers and `check` succeeds. A terminal is told the reason for the wait,
/// which may be a mistyped address.
pub(super) fn survey_until<T>(
    hosts: &mut Hosts,
    check: impl Fn(Survey) -> Result<T, AdminError>,
) -> Result<T, AdminError> {
    let (mut tells, mut failure) = (io::stderr().is_terminal(), None);
    hosts.retry(|hosts| {
        if let Some(error) = failure.take().filter(|_| std::mem::take(&mut tells)) {
            eprintln!("ringraft: {error}; trying again until --timeout");
        }
        let checked = hosts.survey(false).and_then(&check);
        checked.inspect_err(|error| failure = Some(error.to_string()))
    })
}

/// Returns the open groups, once there are any: a node answers before it has opened its groups.
pub(crate) fn open_groups(hosts: &mut Hosts) -> Result<Vec<u32>, AdminError> {
    survey_until(hosts, |survey| {
        let groups = Some(survey.groups()).filter(|groups| !groups.is_empty());
        groups.ok_or_else(|| AdminError::Unreachable("the nodes have no open group".into()))
    })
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
    hosts.retry(|hosts| {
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
            Err(AdminError::Unknown(why)) if is_idempotent => Err(AdminError::TimedOut(why)),
            Ok(Answer::TryAgain { why }) => Err(AdminError::TimedOut(of_node(why))),
            Ok(Answer::Refused { why }) => Err(AdminError::Refused(of_node(why))),
            Ok(Answer::Unknown { why }) => Err(AdminError::Unknown(of_node(why))),
            outcome => outcome,
        }
    })
}
