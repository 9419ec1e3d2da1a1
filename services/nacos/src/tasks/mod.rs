//! The background tasks of a server.
//!
//! Their timers look at what has changed or is due, and not at the whole state:
//!
//! | timer | looks at |
//! |---|---|
//! | leases | an instance of HTTP once per timeout; one lease for all gRPC connections of a server |
//! | health checks | a persistent instance at its interval; one without a check only after its service has changed |
//! | empty services | a service once, two minutes after its last change |
//! | pushes by UDP | a service that has changed, has an unanswered push, or whose oldest subscription may have ended |
//! | registrations by gRPC | a connection that has changed or closed |
//! | encoded answers | every 15 s, those that were read in the last 30 s |

mod announce;
mod connection_registrations;
mod dispatch;
mod empty_services;
mod encodings;
pub(crate) mod first_admin;
mod health;
mod incarnations;
mod instances;
mod leases;
mod login_scopes;
pub(crate) mod moved;
mod push;
pub(crate) mod quota;
pub(crate) mod readiness;
pub(crate) mod settings;
mod signs;
mod staleness;

use std::sync::Arc;

use common::signs::Reporter;

use crate::app::App;

/// Does all work on which the other servers depend. Runs as long as the server.
///
/// It is one future, so a part that hangs also stops the reporter, whose watchdog then transfers
/// the leadership. Poll it on the main thread, where it waits behind no request.
pub(crate) async fn serve_cluster(app: Arc<App>, reporter: Reporter) {
    tokio::join!(
        signs::report(app.clone(), reporter),
        leases::keep(app.clone()),
        health::keep(app.clone()),
        empty_services::keep(app),
    );
}

/// Starts the tasks for this server's own clients.
pub(crate) fn spawn_local_work(app: &Arc<App>) {
    tokio::spawn(dispatch::run(app.clone()));
    tokio::spawn(connection_registrations::keep(app.clone()));
    tokio::spawn(login_scopes::share(app.clone()));
    tokio::spawn(login_scopes::follow(app.clone(), app.own_login_scope.get()));
    tokio::spawn(push::run(app.clone()));
    tokio::spawn(encodings::run(app.clone()));
    tokio::spawn(staleness::send_away(app.clone()));
}
