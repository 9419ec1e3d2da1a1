//! Keeps a server from beginning empty beside the data of ZooKeeper's own server.
//!
//! An import creates the node before the log has its first step. So a node alone does not show that
//! the data was imported, and a file marks the directory until the import has ended.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;

use crate::config::Config;
use crate::migration::files::has_data;

fn marker(config: &Config) -> PathBuf {
    config.data_dir.join("ringraft-importing")
}

fn needs_import(config: &Config) -> bool {
    (!config.has_node() || marker(config).exists()) && has_data(&config.data_dir)
}

/// Refuses a start that would leave that data behind.
pub(crate) fn check_start(config: &Config) -> Result<(), String> {
    let dir = config.data_dir.display();
    if !needs_import(config) {
        Ok(())
    } else if config.has_node() {
        Err(format!(
            "{dir} has data of ZooKeeper's own server, and its import has not ended. Repeat the import. If the \
             ensemble has the data already, remove {}",
            marker(config).display()
        ))
    } else {
        Err(format!(
            "{dir} has data of ZooKeeper's own server, and this server would begin without it. Import it first \
             (docs/zookeeper/migrating.md), or name another dataDir"
        ))
    }
}

/// Runs an import. A start that was refused before it stays refused until it has succeeded.
pub(super) fn during_import<T>(
    config: &Config,
    import: impl FnOnce() -> Result<T, String>,
) -> Result<T, String> {
    if !needs_import(config) {
        return import();
    }
    let marker = marker(config);
    let durably = |change: io::Result<()>| {
        let flushed = change.and_then(|()| File::open(&config.data_dir)?.sync_all());
        flushed.map_err(|error| format!("{}: {error}", marker.display()))
    };
    durably(fs::write(&marker, ""))?;
    let moved = import()?;
    durably(fs::remove_file(&marker))?;
    Ok(moved)
}
