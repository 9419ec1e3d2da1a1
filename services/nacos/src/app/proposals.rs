//! Hands changes to the log and awaits their answers.

use axum::http::StatusCode;
use ringraft::ProposeError;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};

use super::App;
use crate::error::Refusal;
use crate::options::LIMIT;
use crate::store::command::{Change, Proposal};

/// Most changes are shorter. The memory of others grows.
const USUAL_BYTES: usize = 2 << 10;

impl App {
    /// Proposes a change, and returns its answer once it is durable and applied here. It is proposed again only after it is certain that
    /// it was not applied, so it is applied at most once.
    ///
    /// # Errors
    /// Nacos's answer of a server that cannot work now, or the text that the outcome is unknown.
    pub(crate) async fn propose<C: Proposal>(&self, change: C) -> Result<C::Answer, Refusal> {
        let change: Change = change.into();
        let command = Vec::with_capacity(USUAL_BYTES);
        let command = postcard::to_extend(&change, command).map_err(Refusal::internal)?;
        let deadline = Instant::now() + LIMIT;
        let mut watch = None;
        // Other requests that have arrived are read first. So their changes come at once, and share a write of the log.
        yield_now().await;
        loop {
            let left = deadline.duration_since(Instant::now());
            let outcome = match self.node.with_timeout(left).propose(&command) {
                Ok(pending) => pending.await,
                Err(refused) => Err(refused),
            };
            let refused = match outcome {
                Ok(reply) => {
                    return postcard::from_bytes(&reply.bytes).map_err(Refusal::internal);
                }
                Err(refused) => refused,
            };
            let until_possible = async {
                match refused {
                    ProposeError::Busy => self.node.until_room().await,
                    // The first call returns at once.
                    ProposeError::NotLeader { .. } => {
                        let watch = watch.get_or_insert_with(|| self.node.watch());
                        watch.changed().await;
                    }
                    _ => {}
                }
            };
            match refused {
                ProposeError::Busy | ProposeError::NotLeader { .. } | ProposeError::Dropped => {
                    let waited = timeout_at(deadline, until_possible).await;
                    if waited.is_err() || Instant::now() >= deadline {
                        return Err(Refusal::down());
                    }
                }
                ProposeError::TooLarge { max } => {
                    let text =
                        format!("the request is too large: a change has at most {max} bytes");
                    return Err(Refusal::illegal(text));
                }
                ProposeError::Unknown => {
                    let text =
                        "the outcome is unknown: the change may have been made, or may still be";
                    return Err(Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, text));
                }
                _ => return Err(Refusal::down()),
            }
        }
    }
}
