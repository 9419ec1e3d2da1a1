//! Shares this server's login with the others (`store/login_scopes.rs`), and ends the
//! subscriptions that clients have made before they had to log in.

use std::sync::Arc;
use std::time::Duration;

use ringraft::status::Role;
use tokio::time::sleep;

use crate::app::App;
use crate::options::LoginScope;
use crate::store::login_scopes::Change;

/// The interval between two looks at the scopes. Requests see a new scope at once.
const PERIOD: Duration = Duration::from_millis(100);

/// Keeps the scopes in the state equal to those of the members. Runs as long as the server.
pub(super) async fn share(app: Arc<App>) {
    let (id, watch) = (app.node.status().id.0, app.node.watch());
    loop {
        sleep(PERIOD).await;
        let settings = app.shared.state().settings.clone();
        // During an upgrade, each server has only its own login.
        let Some(settings) = settings.filter(|_| app.is_serving()) else {
            continue;
        };
        let scopes = settings.login_scopes.0;
        // The default is not shared, so that a setting can open a single server.
        let scope = Some(app.own_login_scope.get()).filter(|it| *it >= LoginScope::Operators);
        // The next round repeats a change that has failed.
        if scopes.get(&id) != scope.as_ref() {
            let _ = app.propose(Change { server: id, scope }).await;
        } else if watch.state().role == Role::Leader && !scopes.is_empty() {
            let members = app.node.status().members;
            let is_member = |id: &u32| members.list.iter().any(|it| it.id.0 == *id);
            if let Some(server) = scopes.keys().copied().find(|id| !is_member(id)) {
                let _ = app
                    .propose(Change {
                        server,
                        scope: None,
                    })
                    .await;
            }
        }
    }
}

/// Acts on each change of the effective scope. Runs as long as the server.
pub(super) async fn follow(app: Arc<App>, mut known: LoginScope) {
    loop {
        sleep(PERIOD).await;
        let scope = app.login_scope();
        if scope == known {
            continue;
        }
        known = scope;
        if scope == LoginScope::Everybody {
            // Clients subscribe again, with their tokens.
            app.shared.listeners.send_away();
            app.connections.send_all_away();
            app.naming.subscribers.remove_anonymous();
        }
        if scope == app.own_login_scope.get() {
            tracing::info!("protection: {scope} from now on");
        } else {
            let settings = app.shared.state().settings.clone().unwrap_or_default();
            let scopes = settings.login_scopes.0.into_iter();
            let ids = Vec::from_iter(scopes.filter(|(_, it)| *it == scope).map(|(id, _)| id));
            tracing::info!(
                "protection: {scope} from now on, by the settings of the servers {ids:?}"
            );
        }
    }
}
