//! Raises the version of the cluster's commands once all members apply them (`store/version.rs`). A server announces its version in its
//! acknowledgements, which only the leader sees.

use std::sync::Arc;
use std::time::Duration;

use ringraft::{NodeId, Role};
use tokio::time::sleep;

use super::leases::decide;
use crate::app::App;
use crate::store::version::Version;

/// The leader looks at the announcements so often.
const PERIOD: Duration = Duration::from_millis(50);

/// Ends when the cluster has this server's version.
pub(crate) async fn run(app: Arc<App>) {
    let announced = app.node.set_ack_metadata(&[Version::OWN.0]);
    announced.expect("one byte is not too long");
    let watch = app.node.watch();
    while app.shared.state().version < Version::OWN {
        if watch.state().role == Role::Leader && have_all_announced(&app) {
            decide(&app.node, Version::OWN).await;
        }
        sleep(PERIOD).await;
    }
}

fn have_all_announced(app: &App) -> bool {
    let status = app.node.status();
    let has_announced = |id: NodeId| {
        let peer = status.peers.iter().find(|peer| peer.id == id);
        let version = peer.and_then(|peer| peer.ack_metadata.first());
        id == status.id || version.is_some_and(|version| Version(*version) >= Version::OWN)
    };
    let mut members = status.members.list.iter();
    members.all(|member| has_announced(member.id))
}
