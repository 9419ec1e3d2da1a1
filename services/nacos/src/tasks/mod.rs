//! The background tasks of a server.

mod announce;
mod connection_registrations;
mod dispatch;
mod empty_services;
mod encodings;
mod health;
mod incarnations;
mod instances;
mod leases;
pub(crate) mod moved;
mod push;
pub(crate) mod readiness;
pub(crate) mod settings;
pub(crate) mod signs;
mod staleness;
mod upgrade;

use std::sync::Arc;

use crate::app::App;

/// Does all that clients do not ask for. Runs as long as the server.
pub(crate) async fn run(app: Arc<App>) {
    tokio::spawn(upgrade::run(app.clone()));
    tokio::spawn(dispatch::run(app.clone()));
    tokio::spawn(connection_registrations::keep(app.clone()));
    tokio::spawn(push::run(app.clone()));
    tokio::spawn(health::keep(app.clone()));
    tokio::spawn(empty_services::keep(app.clone()));
    tokio::spawn(encodings::run(app.clone()));
    tokio::spawn(staleness::send_away(app.clone()));
    leases::keep(app).await;
}
