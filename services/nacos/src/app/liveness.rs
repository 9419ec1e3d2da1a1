//! Finds the members that are down. The leader hears from all members; another server has to ask
//! them.

use std::time::{Duration, Instant};

use ringraft::{NodeId, Role, Status};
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
    silent: Vec<NodeId>,
    begun: Option<Instant>,
}

impl App {
    /// The other members that do not answer.
    pub(crate) async fn silent_members(&self, status: &Status) -> Vec<NodeId> {
        if status.role == Role::Leader {
            let silent = status.peers.iter().filter(|peer| !peer.active);
            return silent.map(|peer| peer.id).collect();
        }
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
                let answers = spawn_blocking(move || ask(&addr, &guard).is_ok());
                survey.questions.spawn(async move {
                    (!matches!(timeout(PEER_TIMEOUT, answers).await, Ok(Ok(true)))).then_some(id)
                });
            }
        }
        while let Some(silent) = survey.questions.join_next().await {
            survey.silent.extend(silent.ok().flatten());
        }
        survey.silent.clone()
    }
}
