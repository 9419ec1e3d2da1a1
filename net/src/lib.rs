//! Network transport of ringraft: checksummed frames between the nodes of a cluster, over one TCP
//! connection per pair of nodes.
//!
//! **This crate is internal to ringraft: any release may change its interface.**
//!
//! The crate handles frames, connections and peers; it does not interpret messages. It has no
//! threads of its own: the owner calls [`Net::poll`], which waits for sockets, wake-ups from other
//! threads ([`Waker`]) and foreign descriptors ([`Net::watch`]) in a single system call.
//!
//! - **Dialing.** Both nodes of a pair dial, without blocking and with exponential backoff; the
//!   node with the smaller id dials first. If both dial at the same time, the connection dialed by
//!   the smaller id survives. Each side starts with a hello. A node of another cluster is refused,
//!   and both sides log the reason.
//! - **Unlisted nodes.** Any node of the same cluster may connect, whether or not it is in the list
//!   of peers: it may have been added by a change that this node has not heard of. It is sent to
//!   like a peer, and dialed again for a minute after its connection was lost.
//! - **Processes.** Each process draws a random number. If two running processes use the same node
//!   id, the one that connected last stays connected, and the other one is refused.
//! - **Host names.** A peer configured by host name is resolved at each dial, at most once per
//!   second and on a thread of its own, so a slow lookup blocks nothing else. Until a name
//!   resolves, its peer is unreachable; if a later lookup fails, the previous addresses stay in
//!   use.
//! - **Two lanes.** Between any two frames the small lane has priority, and the kernel is given
//!   only a little bulk data ahead of time. Frame bodies are written from where they lie, without a
//!   copy.
//! - **Limits.** Queues, buffers, frame sizes and unidentified connections are bounded
//!   ([`Config`]). Nothing is allocated per frame.
//! - **Clients.** A program that belongs to no node may connect too, if the owner allows it. After
//!   its hello the connection leaves the poll, and is used by blocking calls ([`Client`]).
//! - **No delivery guarantee.** Frames queued for a peer are dropped when its connection ends; the
//!   user must send them again. While a connection lasts, the frames of a lane arrive in order and
//!   exactly once.
//!
//! Without a [`Guard`], a node admits its own machine, those of its peers ([`Allowlist`]), and the
//! nodes for which its owner vouches ([`Net::vet`]). Whoever can read or forge traffic gets in too.
//!
//! ```
//! use std::net::TcpListener;
//! use std::time::Instant;
//! use net::{Config, Event, Lane, Net};
//! use ringraft_session::NodeId;
//!
//! # fn main() -> std::io::Result<()> {
//! let (one, two) = (TcpListener::bind("127.0.0.1:0")?, TcpListener::bind("127.0.0.1:0")?);
//! let addresses = [(NodeId(1), one.local_addr()?), (NodeId(2), two.local_addr()?)];
//! let mut one: Net<Vec<u8>> = Net::new(Config::new(7, NodeId(1), 100), one)?;
//! let mut two: Net<Vec<u8>> = Net::new(Config::new(7, NodeId(2), 200), two)?;
//! one.set_peers(&addresses);
//! two.set_peers(&addresses);
//! let mut received = Vec::new();
//! while received.is_empty() {
//!     let mut up = false;
//!     one.poll(Instant::now(), Some(std::time::Duration::from_millis(1)), &mut |event| {
//!         up |= matches!(event, Event::Up { peer: NodeId(2), .. });
//!     })?;
//!     if up {
//!         let body = Some(b"hello".to_vec());
//!         one.send(NodeId(2), Lane::Small, 1, 0, b"to all", body).expect("it has just come up");
//!         one.flush();
//!     }
//!     two.poll(Instant::now(), Some(std::time::Duration::from_millis(1)), &mut |event| {
//!         if let Event::Frame { peer: NodeId(1), head: b"to all", body, .. } = event {
//!             received.extend_from_slice(body);
//!         }
//!     })?;
//! }
//! assert_eq!(received, b"hello");
//! # Ok(())
//! # }
//! ```
//!
//! # Failed system calls
//!
//! | call | temporary | handling | permanent |
//! |---|---|---|---|
//! | `epoll_wait` | EINTR | repeated | all others |
//! | `accept4` from peers | ECONNABORTED, EPERM and other errors of a single connection | the next connection is accepted | |
//! | the same | EMFILE, ENFILE, ENOBUFS, ENOMEM | repeated after a pause | |
//! | `connect`, `recv`, `send` to peers | EINTR, EAGAIN | waited for | all others, including ENOBUFS, end the connection; it is dialed again |

#[cfg(not(unix))]
compile_error!(
    "ringraft runs on Linux and macOS, and not on Windows: use WSL or a container there. Clients can use `ringraft-session` on any system."
);

mod access;
mod allowlist;
mod body;
pub mod channel;
mod client;
mod config;
mod conn;
mod conns;
mod event;
mod event_loop;
mod foreign;
mod frame;
pub mod fuzzing;
mod gather;
mod guard;
mod hello;
mod host_check;
mod identify;
mod keepalive;
mod lifecycle;
mod listener;
mod local;
#[allow(unreachable_pub, reason = "the file is also a module of `storage`")]
mod log_limiter;
mod names;
mod net;
#[cfg(feature = "clap")]
mod options;
mod peer;
mod receive_buffer;
mod secrets;
mod send_queue;
mod socket;
mod stream;
#[cfg(feature = "tls")]
mod tls;
#[cfg(not(feature = "tls"))]
#[path = "no_tls.rs"]
mod tls;
#[cfg(feature = "tls")]
mod tls_check;
#[cfg(feature = "tls")]
mod tls_server;
mod uid;
mod unacknowledged;
mod waker;

pub use crate::access::Claim;
pub use crate::allowlist::{Allowlist, is_local};
pub use crate::body::{BodyBytes, FrameBody, RawSlice};
pub use crate::client::{Client, Greeting};
pub use crate::config::Config;
pub use crate::event::{Event, Foreign, Reason, SendError, Stats, TlsProblem};
pub use crate::frame::{FIRST_RESERVED_KIND, FrameError, HEADER_BYTES, MAX_HEAD_BYTES};
#[cfg(feature = "tls")]
pub use crate::guard::TlsMode;
pub use crate::guard::{Guard, HostCheck, Password, with_password};
pub use crate::hello::{OLDEST_PROTOCOL_VERSION, PROTOCOL_VERSION, Refusal};
pub use crate::keepalive::{KEEPALIVE_TIMEOUT, set_client_options};
pub use crate::listener::Listener;
pub use crate::local::{all_addresses, wait_for_own_address};
pub use crate::names::Resolver;
pub use crate::net::Net;
#[cfg(feature = "clap")]
pub use crate::options::{GuardOptions, TlsServerOptions};
pub use crate::secrets::GuardError;
pub use crate::send_queue::{Lane, MAX_SMALL_FRAME_BYTES};
pub use crate::stream::Stream;
#[cfg(feature = "tls")]
pub use crate::tls::{TlsConfigs, TlsFiles};
#[cfg(feature = "tls")]
pub use crate::tls_server::TlsServer;
pub use crate::uid::{ClusterUid, OwnUid, UsedUids};
pub use crate::waker::Waker;

#[cfg(test)]
mod tests;
