//! Decides who may administer a host that has no *guard*, which is a shared key or TLS. With a
//! guard, the handshake has already authenticated the client.
//!
//! Such a host serves a request in any of these cases:
//!
//! - The client connects from the host's own machine, or from the machine of a member. The
//!   *allowlist* has those addresses.
//! - The client's hello has a *password* that proves membership: a group, that group's history, and
//!   the incarnation of one of its members. An outsider cannot guess these random numbers.
//! - The allowlist is *unclaimed*: the host waits to be added to a group, and knows no member yet.
//!
//! For example, nodes A, B and C form a group, and C is behind NAT. The connections of C come from
//! the router's address, which is not on A's allowlist. A serves the process of C because of its
//! password, and refuses a tool that runs on the router.

use std::io;
use std::time::{Duration, Instant};

use net::{Allowlist, Guard, Password};
use storage::{HistoryId, Incarnation};

use crate::node::Node;
use crate::types::NodeId;

/// The words by which the tool tells the refusal of a client from the refusal of a single request.
const NO_MEMBER: &str = "is not the machine of a member";

/// The pause before the allowlist is asked again, while it resolves the members' host names.
const LOOKUP_PAUSE: Duration = Duration::from_millis(2);

impl Node {
    /// Returns the guard with which this process administers the other nodes, through
    /// [`Hosts`](crate::admin::Hosts) or [`Client`](crate::admin::Client). It is the guard of the
    /// [builder](crate::Builder::guard), plus a proof of membership for nodes that have no key.
    /// With that proof, they also admit this process from behind NAT. The proof depends on the
    /// current members, so call this method again for each task.
    pub fn guard(&self) -> Guard {
        let shared = self.shared();
        let members = shared.report.members.get();
        let own = members.member(shared.identity.id);
        let directories = own.into_iter().chain(members.members());
        let directory = directories.map(|it| it.incarnation).find(|it| it.is_some());
        let group = shared.identity.group.into();
        let words =
            [group, members.history.0, directory.unwrap_or_default().0, 0].map(u64::to_le_bytes);
        let password = words.as_flattened().try_into().expect("four words");
        net::with_password(&shared.host.guard, Password(password))
    }
}

/// Whether a password proves membership. It has to name a group that is open on this host, the
/// random half of that group's history, and the incarnation of one of that group's members.
fn is_of_member(password: Password, open: impl Fn(u32) -> Option<Node>) -> bool {
    let (words, _) = password.0.as_chunks();
    let [group, history, directory] = [0, 1, 2].map(|at| u64::from_le_bytes(words[at]));
    let history = HistoryId(history);
    let directory = Incarnation(directory);
    u32::try_from(group)
        .ok()
        .and_then(open)
        .is_some_and(|node| {
            let members = node.shared().report.members.get();
            let mut directories = members.members().iter().map(|it| it.incarnation);
            members.history.random_half() == history.random_half()
                && directory.is_some()
                && directories.any(|it| it == directory)
        })
}

/// Whether `why` is the text by which a host refuses the client as a whole, whatever it asks.
pub(super) fn is_refusal_of_client(why: &str) -> bool {
    why.contains(NO_MEMBER)
}

/// Returns the reason to refuse the client's next request, or `None` to serve it. A client without
/// a password is admitted already: it has passed a guard, or the port is open to anybody. May block
/// for two seconds, while host names are resolved.
pub(super) fn refusal(
    node: NodeId,
    client: &net::Client,
    allowlist: &Allowlist,
    open: impl Fn(u32) -> Option<Node>,
) -> io::Result<Option<String>> {
    let is_member = |password| is_of_member(password, open);
    if client.password().is_none_or(is_member) || allowlist.is_unclaimed() {
        return Ok(None);
    }
    let remote = client.socket().peer_addr()?.ip().to_canonical();
    let (ends, since) = ((remote, client.socket().local_addr()?.ip()), Instant::now());
    loop {
        match allowlist.contains(ends, since, Instant::now()) {
            None => std::thread::sleep(LOOKUP_PAUSE),
            Some(true) => return Ok(None),
            Some(false) => {
                return Ok(Some(format!(
                    "{remote} {NO_MEMBER}, and node {node} asks for no key. Run \
                     the tool on a member's machine, give the nodes a shared key or TLS and the tool \
                     the same (--key-file), or start the nodes with RINGRAFT_OPEN_PORTS=raft, which admits \
                     anybody"
                )));
            }
        }
    }
}
