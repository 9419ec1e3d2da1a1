//! The replicated state: the tree, the sessions and the watches, and the commands and queries that
//! reach them.

pub(crate) mod access_list;
pub(crate) mod acl;
pub(crate) mod answer;
pub(crate) mod audit;
pub(crate) mod command;
pub(crate) mod cost;
pub(crate) mod machine;
pub(crate) mod notifications;
pub(crate) mod query;
pub(crate) mod query_batch;
pub(crate) mod report;
#[cfg(test)]
mod simulation;
pub(crate) mod size;
pub(crate) mod state;
pub(crate) mod tree;
pub(crate) mod watches;
pub(crate) mod znode;
