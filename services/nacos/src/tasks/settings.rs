//! Warns when a file of settings changes. Nacos turns its login on as soon as its file says so, and
//! this server only at its start.

use std::path::PathBuf;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::store::access::state::Secret;

/// The file is read so often.
const PERIOD: Duration = Duration::from_secs(2);

/// Runs as long as the server. `known` is the content at its start.
pub(crate) async fn watch((file, Secret(mut known)): (PathBuf, Secret<Vec<u8>>)) {
    loop {
        sleep(PERIOD).await;
        let path = file.clone();
        if let Ok(Ok(content)) = spawn_blocking(|| std::fs::read(path)).await
            && content != known
        {
            tracing::warn!(
                "settings in {} have changed. They take effect at the next start, also those of the login",
                file.display()
            );
            known = content;
        }
    }
}
