//! The addresses of a member: those that it has announced, or else those of the list.

use ringraft::Member;

use super::App;
use crate::store::servers::Addresses;

impl App {
    pub(crate) fn addresses(&self, member: &Member) -> Addresses {
        if let Some(known) = self.shared.state().servers.0.get(&member.id.0) {
            return known.clone();
        }
        let mut listed = self.options.servers.iter();
        let clients = match listed.find(|server| server.member().addr == member.addr) {
            Some(server) => server.clients.to_string(),
            None if member.id == self.node.status().id => self.options.listen.to_string(),
            None => member.addr.clone(), // It was added later.
        };
        Addresses {
            clients: clients.into(),
            raft: member.addr.as_str().into(),
        }
    }
}
