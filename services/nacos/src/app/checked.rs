//! Proposes checked changes (`store/checked.rs`).
//!
//! Until all members read these commands, this server catches up, checks the conditions in its own
//! state, and proposes a plain change. A publication then still depends on the content that it
//! replaces, by a command that every member reads.

use axum::http::StatusCode;

use super::App;
use crate::error::Refusal;
use crate::store::checked::{ConfigIf, NamingIf};
use crate::store::conditional::PublishIf;
use crate::store::config::{Answer, Change};
use crate::store::naming;
use crate::store::version::CHECKED_CHANGES;

impl App {
    /// Whether all members read checked changes.
    pub(crate) fn has_checked_changes(&self) -> bool {
        self.node.version_in_force() >= CHECKED_CHANGES
    }

    /// Makes a change, and turns a conflict into a refusal.
    pub(crate) async fn change_config_if(&self, change: ConfigIf) -> Result<Answer, Refusal> {
        let conditions = change.conditions.clone();
        match self.propose_config_if(change).await? {
            Answer::Conflict(at) => Err(Refusal::new(
                StatusCode::PRECONDITION_FAILED,
                conditions[at as usize].complaint(),
            )),
            answer => Ok(answer),
        }
    }

    /// Proposes the plain change if it has no conditions, as Nacos's requests have none.
    pub(crate) async fn propose_config_if(&self, checked: ConfigIf) -> Result<Answer, Refusal> {
        let has_conditions = !checked.conditions.is_empty();
        if has_conditions && self.has_checked_changes() {
            return self.propose(checked).await;
        }
        let mut seen = None;
        if has_conditions {
            self.catch_up().await?;
            let configs = seen.insert(self.shared.state().config.clone());
            if let Some(conflict) = checked.conflict(configs) {
                return Ok(conflict);
            }
        }
        let beta_removal = checked.beta_removal();
        let answer = match (checked.change, checked.data_key, seen) {
            (Change::Publish(publish), data_key, Some(seen)) => {
                let change = PublishIf::over(&seen, publish, data_key);
                match self.propose(change).await? {
                    Answer::Done => Answer::Done,
                    _ => Answer::Conflict(0),
                }
            }
            (Change::Publish(publish), data_key @ Some(_), None) => {
                let change = PublishIf {
                    publish,
                    md5: None,
                    data_key,
                };
                self.propose(change).await?
            }
            (change, ..) => self.propose(change).await?,
        };
        match beta_removal.filter(|_| answer == Answer::Done) {
            Some(removal) => self.propose(removal).await,
            None => Ok(answer),
        }
    }

    pub(crate) async fn propose_naming_if(
        &self,
        checked: NamingIf,
    ) -> Result<naming::Answer, Refusal> {
        if self.has_checked_changes() {
            return self.propose(checked).await;
        }
        self.catch_up().await?;
        let conflict = checked.conflict(&self.shared.state().naming);
        match conflict {
            Some(conflict) => Ok(conflict),
            None => self.propose(checked.change).await,
        }
    }
}
