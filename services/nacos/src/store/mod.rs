//! The replicated state, and the changes of it that the log contains. It knows nothing of HTTP.

pub(crate) mod access;
pub(crate) mod checked;
pub(crate) mod command;
pub(crate) mod conditional;
pub(crate) mod config;
pub(crate) mod feed;
pub(crate) mod first_import;
pub(crate) mod indexed_map;
pub(crate) mod locks;
pub(crate) mod login_scopes;
pub(crate) mod machine;
pub(crate) mod naming;
pub(crate) mod pattern;
pub(crate) mod quota;
pub(crate) mod raftcore;
pub(crate) mod servers;
#[cfg(test)]
mod simulation;
pub(crate) mod version;
