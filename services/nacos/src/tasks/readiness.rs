//! Finds out when the server has caught up, and when it is no member any more (`app/readiness.rs`).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ringraft::error::ReadError;
use tokio::time::{sleep, timeout};

use super::announce::announce;
use crate::app::App;

/// A new leader is known at once; this is for what nobody reports.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which the server checks whether it is still a member.
const MEMBER_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A fraction of the time between two samples of the node's health.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// Lets the server answer each time that it is a member and has caught up. Runs as long as the
/// node.
pub(crate) async fn keep(app: Arc<App>) {
    let mut watch = app.node.watch();
    loop {
        match app.read_barrier().await {
            Ok(()) if app.node.is_member() => {}
            Err(ReadError::Stopped) => return,
            _ => {
                drop(timeout(RETRY_INTERVAL, watch.changed()).await);
                continue;
            }
        }
        // The node samples its health. A server that answers must not call itself down meanwhile.
        let is_healthy = async {
            while app.health.check().is_err() {
                sleep(HEALTH_CHECK_INTERVAL).await;
            }
        };
        drop(timeout(RETRY_INTERVAL, is_healthy).await);
        app.readiness.is_ready.store(true, Ordering::Release);
        app.readiness.has_caught_up.notify_waiters();
        if let Err(refusal) = app.as_imported() {
            let database = app.options.database().unwrap_or_default();
            tracing::warn!(
                "configurations are not served beside {database}: {}",
                refusal.text
            );
        }
        let announcing = tokio::spawn(announce(app.clone()));
        while app.node.is_member() {
            sleep(MEMBER_CHECK_INTERVAL).await;
        }
        announcing.abort();
        app.readiness.is_ready.store(false, Ordering::Release);
        app.shared.listeners.send_away();
        app.connections.send_all_away();
    }
}
