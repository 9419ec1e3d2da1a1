//! Frees the shared encodings (`app/encodings.rs`) that have no readers.

use std::sync::Arc;
use std::time::Duration;

use crate::app::App;

/// Longer than the 10 s after which clients of HTTP ask for a list again.
const PERIOD: Duration = Duration::from_secs(15);

/// Runs as long as the server.
pub(crate) async fn run(app: Arc<App>) {
    loop {
        tokio::time::sleep(PERIOD).await;
        app.encodings.sweep();
    }
}
