//! Passes the changes that the state machine has applied on to the connections of gRPC.

use std::sync::Arc;

use crate::app::App;

/// Runs as long as the server.
pub(crate) async fn run(app: Arc<App>) {
    loop {
        app.connections.dispatch(app.shared.feed.take().await);
    }
}
