//! Readiness: whether this server may answer from its state.
//!
//! A server that has just started has applied only a part of the changes that it and others had
//! acknowledged before. Until it has caught up it does not answer from its state: clients would
//! take a configuration for removed, or forget the instances of a service. The same holds while it
//! is not a member: it waits to join, was removed, or is excluded. It also holds for a stale server
//! while another one is healthy (`tasks/staleness.rs`).
//!
//! Beside Nacos's database, a cluster that has not got its first configurations answers no client
//! about them, for the same reason.

use std::sync::atomic::{AtomicBool, Ordering};

use axum::http::StatusCode;
use ringraft::Consistency;
use ringraft::error::ReadError;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::App;
use crate::error::Refusal;

/// Whether the server has caught up since it was started, or became a member again.
#[derive(Debug, Default)]
pub(crate) struct Readiness {
    pub(crate) is_ready: AtomicBool,
    pub(crate) has_caught_up: Notify,
    /// Known only while this server is stale.
    pub(crate) has_healthy_peer: AtomicBool,
    /// Whether the port for gRPC is open. Without it the server answers by HTTP, and tells probes
    /// that it is not ready.
    pub(crate) serves_grpc: AtomicBool,
    /// The settings name a database, and the state is not known to have its first configurations.
    pub(crate) may_await_import: AtomicBool,
}

impl App {
    pub(crate) fn serves_grpc(&self) -> bool {
        self.readiness.serves_grpc.load(Ordering::Relaxed)
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.readiness.is_ready.load(Ordering::Acquire)
            && self.node.is_member()
            && !self.is_superseded()
    }

    pub(crate) fn is_superseded(&self) -> bool {
        self.readiness.has_healthy_peer.load(Ordering::Relaxed) && self.health.is_stale()
    }

    /// Whether this server may call itself "up".
    pub(crate) fn is_up(&self) -> bool {
        self.is_serving() && self.health.check().is_ok()
    }

    /// Refuses a client that reads or watches configurations before the first ones have come. After
    /// an error a client keeps its copy, and after "not found" it deletes it.
    pub(crate) fn as_imported(&self) -> Result<(), Refusal> {
        let may_await = &self.readiness.may_await_import;
        if !may_await.load(Ordering::Relaxed) {
            return Ok(());
        }
        if self.shared.state().has_first_configurations() {
            may_await.store(false, Ordering::Relaxed);
            return Ok(());
        }
        let text = "the configurations of Nacos's database are not imported yet. Run `ringraft-nacos import` to its end, or \
                    remove the database from the server's settings";
        Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, text))
    }

    /// Refuses a client that waits for changes, if this server may not hear of them.
    pub(crate) fn as_current(&self) -> Result<(), Refusal> {
        self.as_member()?;
        if self.health.is_stale() {
            return Err(Refusal::down());
        }
        Ok(())
    }

    /// Refuses what a server may answer only while it is a member.
    pub(crate) fn as_member(&self) -> Result<(), Refusal> {
        if self.node.is_member() {
            return Ok(());
        }
        let Some(why) = self.node.status().why_not_member() else {
            return Ok(());
        };
        let text = format!("server is DOWN now, please try again later! {why}");
        Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, text))
    }

    /// Waits until this server has applied all that was acknowledged before.
    ///
    /// # Errors
    /// No majority has answered within the time that a change may take.
    pub(crate) async fn catch_up(&self) -> Result<(), Refusal> {
        match timeout(self.request_timeout, self.read_barrier()).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(Refusal::down()),
        }
    }

    pub(crate) async fn read_barrier(&self) -> Result<(), ReadError> {
        self.node
            .read(b"", Consistency::Linearizable)?
            .await
            .map(drop)
    }
}
