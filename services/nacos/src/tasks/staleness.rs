//! Sends clients away from a server that is stale, or whose reports no leader confirms.
//!
//! If a healthy server is ahead of it, a stale one is *superseded*, and refuses all clients.
//! Otherwise it may be cut off, or the best that is left. It then answers reads, and closes each
//! connection of gRPC after a while, so that its client tries the others.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::app::App;
use crate::app::connections::connection::Ending;
use crate::app::running_clock::RunningClock;

const PERIOD: Duration = Duration::from_millis(250);
/// How long a connection stays without a confirmation. It leaves most of an incarnation's grace
/// period for the move.
const MAX_STAY: Duration = Duration::from_secs(10);

/// Runs as long as the server.
pub(super) async fn send_away(app: Arc<App>) {
    // A server that was paused has its full time to find the leader.
    let mut renewed = Instant::now();
    let mut clock = RunningClock::new(renewed, MAX_STAY / 4);
    let mut last = *app.naming.beats.confirmed.borrow();
    loop {
        sleep(PERIOD).await;
        let (now, confirmed) = (
            clock.read(Instant::now()),
            *app.naming.beats.confirmed.borrow(),
        );
        if std::mem::replace(&mut last, confirmed) != confirmed {
            renewed = now;
        }
        let is_stale = app.health.is_stale();
        if is_stale {
            app.shared.listeners.send_away();
        }
        let has_healthy_peer = is_stale && app.has_healthy_peer_ahead().await;
        app.readiness
            .has_healthy_peer
            .store(has_healthy_peer, Ordering::Relaxed);
        if !app.health.is_stale() && now < renewed + MAX_STAY {
            continue;
        }
        for connection in app.connections.all() {
            if has_healthy_peer || connection.opened.elapsed() > MAX_STAY {
                common::clients::cut_off(connection.peer, "this server is stale");
                connection.end(Ending::SentAway);
            }
        }
    }
}
