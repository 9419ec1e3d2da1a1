//! The HTTP layer that all routes share: connections, the parameters of requests, and the forms of
//! answers.

pub(crate) mod charset;
pub(crate) mod connection;
pub(crate) mod console;
pub(crate) mod envelope;
mod limits;
pub(crate) mod parameters;
mod path;
pub(crate) mod peer;
mod readiness;
pub(crate) mod responses;
pub(crate) mod user;
