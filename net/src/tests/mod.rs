//! Tests over real loopback sockets: several networks in one thread, and raw sockets that
//! misbehave. Timeouts are not waited for: the tests advance the clock that they pass to the polls.

mod alloc;
mod clients;
mod flow;
#[cfg(feature = "tls")]
mod guards;
mod handshake;
mod harness;
mod limits;
mod liveness;
mod names;
#[cfg(target_os = "linux")]
mod strangers;
mod unidentified;
mod unlisted;
mod volatile;
