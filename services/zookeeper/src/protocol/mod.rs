//! The client protocol: ZooKeeper's encoding, its records and its requests.

pub(crate) mod jute;
pub(crate) mod path;
pub(crate) mod reconfiguration;
pub(crate) mod records;
pub(crate) mod server_line;
pub(crate) mod update;
