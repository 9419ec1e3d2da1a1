//! Keeps a server from beginning empty beside the data of ZooKeeper's own server.
//!
//! An import creates the node before the log has its first step, and so may an export. So a node
//! alone shows no import. A file marks the directory until the ensemble has answered that step.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;

use crate::config::Config;
use crate::migration::files::has_data;

fn marker(config: &Config) -> PathBuf {
    config.data_dir.join("ringraft-needs-import")
}

/// Whether a start would leave that data behind.
pub(crate) fn needs_import(config: &Config) -> bool {
    (!config.has_node() || marker(config).exists()) && has_data(&config.data_dir)
}

/// Keeps [`needs_import`] as it is when the node is created.
pub(super) fn mark(config: &Config) -> Result<(), String> {
    if !needs_import(config) {
        return Ok(());
    }
    flush(config, fs::write(marker(config), ""))
}

pub(super) fn unmark(config: &Config) -> Result<(), String> {
    if !marker(config).exists() {
        return Ok(());
    }
    flush(config, fs::remove_file(marker(config)))
}

/// Makes a change of the marker durable.
fn flush(config: &Config, change: io::Result<()>) -> Result<(), String> {
    let flushed = change.and_then(|()| File::open(&config.data_dir)?.sync_all());
    flushed.map_err(|error| format!("{}: {error}", marker(config).display()))
}
