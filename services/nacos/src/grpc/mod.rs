//! Nacos's gRPC protocol, which all its clients speak since version 2.
//!
//! A client sends requests as calls of their own (`requests.rs`), and keeps one stream open for its
//! set-up and for pushes (`stream.rs`). No request names its connection: it belongs to the stream
//! on the same TCP connection (`transport.rs`). Each message is JSON in an envelope of protobuf
//! (`envelope.rs`).

mod answer;
mod call;
mod config;
mod cork;
mod envelope;
mod fields;
mod framing;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod locks;
mod naming;
mod pushes;
mod requests;
mod rerun;
mod stream;
pub(crate) mod transport;
mod watch;
