//! Finds the other members that are up, by asking them.

use std::time::{Duration, Instant};

use ringraft::NodeId;
use tokio::sync::Mutex;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;

use super::App;
use crate::ids::{PEER_TIMEOUT, ask};

/// The result of a survey counts for this time, however many clients ask.
const MAX_AGE: Duration = Duration::from_secs(1);

/// The last survey of the members.
#[derive(Debug, Default)]
pub(crate) struct Liveness(Mutex<Survey>);

#[derive(Debug, Default)]
struct Survey {
    /// The questions in flight. They outlive a request that is given up, so that the next one takes
    /// their answers.
    questions: JoinSet<Option<NodeId>>,
    fit: Vec<NodeId>,
    begun: Option<Instant>,
}

impl App {
    /// The other members that answer, and whose nodes are fit.
    pub(crate) async fn fit_peers(&self) -> Vec<NodeId> {
        let status = self.node.status();
        let survey = &mut *self.liveness.0.lock().await;
        if survey
            .begun
            .is_none_or(|at| at.elapsed() > PEER_TIMEOUT + MAX_AGE)
        {
            *survey = Survey {
                begun: Some(Instant::now()),
                ..Survey::default()
            };
            for member in status.members.list.iter().filter(|it| it.id != status.id) {
                let (id, addr, guard) = (
                    member.id,
                    self.addresses(member).raft,
                    self.options.guard.clone(),
                );
                let answers = spawn_blocking(move || {
                    ask(&addr, &guard)
                        .is_ok_and(|(_, it)| it.leader.is_some() && it.unfit.is_none())
                });
                survey.questions.spawn(async move {
                    matches!(timeout(PEER_TIMEOUT, answers).await, Ok(Ok(true))).then_some(id)
                });
            }
        }
        while let Some(fit) = survey.questions.join_next().await {
            survey.fit.extend(fit.ok().flatten());
        }
        survey.fit.clone()
    }
}
