//! Puts this server's addresses into the log.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::app::App;
use crate::store::servers::{Addresses, Change};

/// Between two attempts to say it.
const PAUSE: Duration = Duration::from_secs(1);

/// Tells the others where this server is, if they do not know it.
pub(crate) async fn announce(app: Arc<App>) {
    let Ok(own) = app.options.own() else {
        return; // It would not have started.
    };
    let addresses = Addresses {
        clients: own.clients.to_string().into(),
        raft: own.member().addr.into(),
    };
    while app.shared.state().servers.0.get(&own.id) != Some(&addresses) {
        if app
            .propose(Change(own.id, addresses.clone()))
            .await
            .is_err()
        {
            sleep(PAUSE).await;
        }
    }
}
