//! The routes of Nacos's HTTP interface, and their handlers.

pub(crate) mod access;
mod cluster;
pub(crate) mod config;
mod connections;
pub(crate) mod enveloped;
pub(crate) mod monitoring;
pub(crate) mod naming;
pub(crate) mod raftcore;
