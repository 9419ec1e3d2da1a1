//! Finds the other members that are up, by asking them.

use std::time::{Duration, Instant};

use ringraft::{Index, NodeId};
use tokio::sync::Mutex;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;

use super::App;
use crate::ids::{PEER_TIMEOUT, ask, is_healthy};

/// The result of a survey counts for this time, however many clients ask.
const MAX_AGE: Duration = Duration::from_secs(1);

/// The last survey of the members.
#[derive(Debug, Default)]
pub(crate) struct Liveness(Mutex<Survey>);

#[derive(Debug, Default)]
struct Survey {
    /// The questions in flight. They outlive a request that is given up, so that the next one takes
    /// their answers.
    questions: JoinSet<Option<Answer>>,
    answers: Vec<Answer>,
    begun: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Answer {
    id: NodeId,
    is_healthy: bool,
    applied: Index,
}

impl App {
    /// The other members whose nodes are healthy. A distant one may not answer in time, so the
    /// leader then goes by its heartbeats.
    pub(crate) async fn healthy_peers(&self) -> Vec<NodeId> {
        let answers = self.survey().await;
        let mut heard = self.node.status().peers;
        heard.retain(|peer| peer.active && answers.iter().all(|it| it.id != peer.id));
        let healthy = answers.iter().filter(|it| it.is_healthy).map(|it| it.id);
        healthy.chain(heard.iter().map(|peer| peer.id)).collect()
    }

    /// Never true on the most advanced server, so one answers reads even if all are stale.
    pub(crate) async fn has_healthy_peer_ahead(&self) -> bool {
        let answers = self.survey().await;
        answers
            .iter()
            .any(|it| it.is_healthy && self.node.applied() < it.applied)
    }

    async fn survey(&self) -> Vec<Answer> {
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
                let (id, addr, guard) = (member.id, self.addresses(member).raft, self.node.guard());
                let answers = spawn_blocking(move || ask(&addr, &guard).ok());
                survey.questions.spawn(async move {
                    let (_, report) = timeout(PEER_TIMEOUT, answers).await.ok()?.ok()??;
                    Some(Answer {
                        id,
                        is_healthy: is_healthy(&report),
                        applied: report.applied,
                    })
                });
            }
        }
        while let Some(answer) = survey.questions.join_next().await {
            survey.answers.extend(answer.ok().flatten());
        }
        survey.answers.clone()
    }
}
