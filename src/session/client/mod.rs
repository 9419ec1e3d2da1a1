//! The clients of sessions that run in the process of a node.

mod background;
mod blocking;
mod error;
mod in_flight;
mod keeper;
mod lease;
mod opener;
mod reaper;
mod requester;
mod shared;
mod signal;
mod time;
mod timer;
mod wait;
mod window;

pub use blocking::Session;
pub use error::SessionError;
pub use lease::SessionLease;
pub use shared::SharedSession;
