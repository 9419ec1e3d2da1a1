//! The values that the host owns, and that all of its groups share.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use storage::Dir;

use crate::flow::links::context::Context;
use crate::flow::links::shared::lags::PublishedLags;
use crate::util::rate_limit::Budgets;

#[derive(Debug)]
pub(crate) struct HostCells {
    /// Connections to the host that were rejected.
    pub(crate) rejected: Arc<AtomicU64>,
    pub(crate) allowlist: net::Allowlist,
    /// The guard of the raft port.
    pub(crate) guard: net::Guard,
    pub(crate) budgets: Arc<Budgets>,
    /// Set when the group joins the connections of its host.
    pub(crate) lags: OnceLock<Arc<PublishedLags>>,
    pub(crate) flush_backend: &'static str,
}

impl HostCells {
    pub(super) fn new<D: Dir>(context: &Context<'_, D>) -> Self {
        Self {
            rejected: context.rejected.clone(),
            allowlist: context.allowlist.clone(),
            guard: context.config.host.guard.clone(),
            budgets: context.budgets.clone(),
            lags: OnceLock::new(),
            flush_backend: context.log.flush_backend(),
        }
    }

    pub(crate) fn is_slow(&self) -> bool {
        self.lags.get().is_some_and(|lags| lags.is_slow())
    }
}
