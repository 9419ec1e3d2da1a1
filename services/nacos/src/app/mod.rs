//! The state and the operations that the request handlers share.

mod addresses;
pub(crate) mod beats;
mod checked;
pub(crate) mod connection_registrations;
pub(crate) mod connections;
pub(crate) mod cost;
pub(crate) mod encodings;
pub(crate) mod lists;
mod liveness;
mod logins;
mod many;
pub(crate) mod passwords;
mod proposals;
mod readiness;
pub(crate) mod running_clock;
pub(crate) mod schedule;
pub(crate) mod spliced;
pub(crate) mod subscribers;
mod token;
pub(crate) mod turns;
pub(crate) mod yaml;

use std::sync::Arc;
use std::time::Duration;

use common::health::Health;
use common::monitor::Monitor;
use ringraft::Node;

use self::beats::Beats;
use self::connections::Connections;
use self::cost::Budgets;
use self::encodings::Encodings;
use self::liveness::Liveness;
use self::passwords::Passwords;
use self::readiness::Readiness;
use self::subscribers::{SubscriberView, Subscribers};
use crate::options::{AtomicLoginScope, Options};
use crate::store::machine::Shared;
use crate::store::naming::service::ServiceKey;

/// The running server.
#[derive(Debug)]
pub(crate) struct App {
    pub(crate) node: Node,
    pub(crate) monitor: Monitor,
    pub(crate) health: Health,
    pub(crate) shared: Arc<Shared>,
    /// With the ids that the servers of the list really have.
    pub(crate) options: Options,
    /// The scope in this server's settings. [`login_scope`](Self::login_scope) is the effective
    /// one.
    pub(crate) own_login_scope: AtomicLoginScope,
    /// The node's timeout of a request. Its limits of overload are parts of this time.
    pub(crate) request_timeout: Duration,
    pub(crate) budgets: Budgets,
    pub(crate) connections: Connections,
    pub(crate) encodings: Encodings,
    pub(crate) liveness: Liveness,
    pub(crate) naming: Local,
    pub(crate) passwords: Passwords,
    pub(crate) readiness: Readiness,
}

/// The state that is local to this server, and not replicated.
#[derive(Debug)]
pub(crate) struct Local {
    pub(crate) beats: Beats,
    pub(crate) subscribers: Subscribers,
}

impl Local {
    pub(crate) fn new(budgets: &Budgets) -> Self {
        Self {
            beats: Beats::new(),
            subscribers: Subscribers::new(budgets.waiting.clone()),
        }
    }
}

impl App {
    /// The clients to which this server pushes a service, by UDP and by gRPC.
    pub(crate) fn subscribers_of(&self, service: &ServiceKey) -> Vec<SubscriberView> {
        let mut connections = self.connections.subscribed_to(service);
        connections.sort_unstable_by_key(|connection| connection.number);
        let mut all = self.naming.subscribers.of(service);
        all.extend(
            connections
                .iter()
                .filter_map(|it| SubscriberView::of_connection(it, service)),
        );
        all
    }
}
