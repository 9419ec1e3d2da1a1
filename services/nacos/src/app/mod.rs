//! What the handlers of requests share.

mod addresses;
pub(crate) mod beats;
pub(crate) mod body_budget;
mod many;
mod passwords;
mod proposals;
mod readiness;
pub(crate) mod subscribers;
pub(crate) mod token;

use std::sync::Arc;

use common::monitor::Monitor;
use ringraft::Node;

use self::beats::Beats;
use self::body_budget::BodyBudget;
use self::passwords::Passwords;
use self::readiness::Readiness;
use self::subscribers::Subscribers;
use crate::options::Options;
use crate::store::machine::Shared;

/// The running server.
#[derive(Debug)]
pub(crate) struct App {
    pub(crate) node: Node,
    pub(crate) monitor: Monitor,
    pub(crate) shared: Arc<Shared>,
    /// With the ids that the servers of the list really have.
    pub(crate) options: Options,
    /// True also if clients have to log in.
    pub(crate) operators_log_in: bool,
    pub(crate) bodies: BodyBudget,
    pub(crate) naming: Local,
    pub(crate) passwords: Passwords,
    pub(crate) readiness: Readiness,
}

/// What only this server knows.
#[derive(Debug, Default)]
pub(crate) struct Local {
    pub(crate) beats: Beats,
    pub(crate) subscribers: Subscribers,
}
