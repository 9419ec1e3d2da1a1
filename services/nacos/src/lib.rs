//! A server for Nacos's clients, on ringraft: configurations and services behind Nacos's interfaces
//! for gRPC and HTTP, replicated and durable.
//!
//! A change is a command in the log (`store/command.rs`). Every server applies it to its state
//! (`store/machine.rs`), and answers reads from there. The folders are layers, each of which
//! imports only those before it: `store`, `app`, `http`, `api`, `grpc`, `tasks`.

#![warn(unreachable_pub)]

mod api;
mod app;
mod console;
mod digest;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod grpc;
mod http;
mod ids;
mod migration;
mod options;
mod own_address;
mod server;
mod store;
mod tasks;

pub use migration::{ImportOptions, import};
pub use net::TlsServer;
pub use options::{Address, Options, Server, TokenKey};
pub use server::{Setup, serve, serve_with};
