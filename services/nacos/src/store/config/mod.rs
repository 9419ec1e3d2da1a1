//! The store of configurations: their contents, their history, and the clients that wait for
//! changes.

pub(crate) mod content;
pub(crate) mod description;
pub(crate) mod history;
pub(crate) mod index;
pub(super) mod interning;
pub(crate) mod key;
pub(crate) mod listeners;
#[cfg(test)]
pub(crate) mod simulation;
pub(crate) mod source;
pub(crate) mod state;

pub(crate) use listeners::Listeners;
pub(crate) use state::{Answer, Change, State};
