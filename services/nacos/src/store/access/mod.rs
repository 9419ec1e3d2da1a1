//! Users, roles and permissions.

pub(crate) mod permission;
pub(crate) mod state;

pub(crate) use state::{Answer, Change, State};
