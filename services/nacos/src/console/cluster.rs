//! The console's view of all servers. Each server knows only its own state exactly, so this one
//! asks the others, as `ringraft admin` does.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use ringraft::admin::GroupReport;
use serde::Serialize;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;

use crate::app::App;
use crate::error::Refusal;
use crate::ids::{GROUP, PEER_TIMEOUT, ask, is_healthy};

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Cluster {
    servers: Vec<Server>,
    /// Why the server that is asked answers no client.
    not_member: Option<String>,
    /// Differs after each change of a configuration.
    configuration_changes: u64,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Server {
    id: u32,
    /// For clients.
    address: Arc<str>,
    votes: bool,
    is_asked: bool,
    is_up: bool,
    #[serde(flatten)]
    state: Option<ServerState>,
    /// A problem that needs an operator's attention.
    problem: Option<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ServerState {
    role: String,
    /// How long it has had its role, term and leader.
    state_for_ms: u64,
    term: u64,
    committed: u64,
    applied: u64,
    snapshot_index: Option<u64>,
    snapshot_bytes: u64,
}

impl Server {
    fn is(&mut self, report: GroupReport) {
        self.is_up = is_healthy(&report);
        let healing = "It has lost a part of its log, and fetches it from the others.";
        let mut problems = report.problems.into_iter();
        self.problem = problems
            .next()
            .or_else(|| report.healing.then(|| healing.into()));
        self.state = Some(ServerState {
            role: report.role,
            state_for_ms: report.since_ms,
            term: report.term,
            committed: report.committed,
            applied: report.applied,
            snapshot_index: report.snapshot.index,
            snapshot_bytes: report.snapshot.bytes,
        });
    }
}

pub(super) async fn read(State(app): State<Arc<App>>) -> Result<Response, Refusal> {
    let status = app.node.status();
    let mut asked = JoinSet::new();
    for member in &status.members.list {
        let addresses = app.addresses(member);
        let mut server = Server {
            id: member.id.0,
            address: addresses.clients,
            votes: member.votes,
            is_asked: member.id == status.id,
            is_up: false,
            state: None,
            problem: None,
        };
        if server.is_asked {
            server.is(GroupReport::new(GROUP, &status));
            server.is_up = app.is_up();
            asked.spawn(async { server });
            continue;
        }
        let guard = app.node.guard();
        asked.spawn(async move {
            let answer = spawn_blocking(move || ask(&addresses.raft, &guard));
            match timeout(PEER_TIMEOUT, answer).await {
                Ok(Ok(Ok((_, report)))) => server.is(report),
                Ok(Ok(Err(problem))) => server.problem = Some(problem),
                Ok(Err(_)) | Err(_) => {
                    server.problem = Some(format!("no answer within {PEER_TIMEOUT:?}"))
                }
            }
            server
        });
    }
    let mut servers = asked.join_all().await;
    servers.sort_by_key(|server| server.id);
    let configuration_changes = app.shared.state().config.history().last();
    app.json(&Cluster {
        servers,
        not_member: status.why_not_member(),
        configuration_changes,
    })
}
