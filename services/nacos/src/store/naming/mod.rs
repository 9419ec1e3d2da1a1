//! Services and their instances.

pub(crate) mod claims;
pub(crate) mod clock;
pub(crate) mod connection_registrations;
mod counts;
mod edits;
pub(crate) mod hosts;
pub(crate) mod names;
pub(crate) mod overrides;
pub(crate) mod revisions;
pub(crate) mod service;
#[cfg(test)]
pub(crate) mod simulation;
pub(crate) mod state;
pub(crate) mod switches;
mod texts;
pub(crate) mod views;

pub(crate) use state::{Answer, Change, State};
