//! Who may administer a host that has no guard: a program on its machine or on a member's, and the
//! process of a member wherever its connections come from.

use std::io;
use std::time::{Duration, Instant};

use net::{Allowlist, Guard, Password};

use crate::node::Node;
use crate::types::NodeId;

/// Tells this refusal from that of a request.
const NO_MEMBER: &str = "is not the machine of a member";

/// The pause before the allowlist is asked again, while it looks up names.
const LOOKUP_PAUSE: Duration = Duration::from_millis(2);

impl Node {
    /// The guard with which this process administers the other nodes, by
    /// [`Hosts`](crate::admin::Hosts) or [`Client`](crate::admin::Client). It is that of the
    /// [builder](crate::Builder::guard), with a proof of membership for nodes that have no key. So
    /// they also admit it from behind NAT. Ask for it anew for each task.
    pub fn guard(&self) -> Guard {
        let shared = self.shared();
        let members = shared.report.members.get();
        let own = members.member(shared.identity.id.0.into());
        let directories = own.into_iter().chain(members.members());
        let directory = directories.map(|it| it.incarnation).find(|it| *it != 0);
        let group = shared.identity.group.into();
        let words = [group, members.founding, directory.unwrap_or(0), 0].map(u64::to_le_bytes);
        let password = words.as_flattened().try_into().expect("four words");
        net::with_password(&shared.host.guard, Password(password))
    }
}

/// Whether a password names an open group, the random half of its history, and a directory that
/// its members record.
fn is_of_member(password: Password, open: impl Fn(u32) -> Option<Node>) -> bool {
    let (words, _) = password.0.as_chunks();
    let [group, history, directory] = [0, 1, 2].map(|at| u64::from_le_bytes(words[at]));
    u32::try_from(group)
        .ok()
        .and_then(open)
        .is_some_and(|node| {
            let members = node.shared().report.members.get();
            let mut directories = members.members().iter().map(|it| it.incarnation);
            members.founding >> 32 == history >> 32
                && directory != 0
                && directories.any(|it| it == directory)
        })
}

/// Whether a node has refused the client itself with these words.
pub(super) fn is_refusal_of_client(why: &str) -> bool {
    why.contains(NO_MEMBER)
}

/// Why the next request of this client is refused; `None` if it is not. May block for two seconds.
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
