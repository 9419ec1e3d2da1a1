//! Keeps the client addresses in `/zookeeper/config` true. Clients such as Curator take their servers from that node.
//!
//! Only a server itself knows where it listens. While its line says otherwise, it tells the leader, which corrects the line
//! (`members.rs`).

use super::Server;
use super::maintenance::LISTENS;
use crate::protocol::server_line::{ServerLine, is_wildcard};

/// The addresses for clients without TLS, and with it.
type Addrs = [Option<String>; 2];

impl Server {
    pub(super) fn report_client_addrs(&mut self) {
        let (config, node) = (&self.config, &self.clients.servers);
        let own = |lines: &[ServerLine]| {
            lines
                .iter()
                .find(|line| line.id == config.id)
                .map(ServerLine::client_addrs)
        };
        let Some(named) = own(&node.servers()) else {
            return;
        };
        let listening = [
            config.client_addr.clone(),
            config.tls.as_ref().map(|tls| tls.addr.clone()),
        ];
        let right = correct(&named, &own(&config.servers).unwrap_or_default(), listening);
        if right == named {
            return;
        }
        let [named, right] =
            [named, right].map(|addrs| addrs.map(Option::unwrap_or_default).join(";"));
        if self.corrected.replace(node.version) != Some(node.version) {
            tracing::warn!(
                "client address differs: /zookeeper/config has {:?} for this server, and will get {:?}, where it listens. To move it, \
                 edit its configuration and restart it",
                named.trim_end_matches(';'),
                right.trim_end_matches(';')
            );
        }
        // A lost message is repeated by the next scan.
        let _ = self
            .node
            .message_leader(&[&[LISTENS], right.as_bytes()].concat());
    }
}

/// The addresses that the node should have. A line stays without any if the line in the file (`listed`) has none either.
fn correct(named: &Addrs, listed: &Addrs, listening: Addrs) -> Addrs {
    let is_published = |at: usize| named[at].is_some() || listed[at].is_some();
    let right = [0, 1].map(|at| {
        let real = listening[at].as_ref().filter(|_| is_published(at))?;
        let is_covered = |addr: &&String| {
            is_wildcard(real) && addr.rsplit(':').next() == real.rsplit(':').next()
        };
        Some(
            named[at]
                .as_ref()
                .filter(is_covered)
                .unwrap_or(real)
                .clone(),
        )
    });
    match right {
        [None, None] if is_published(0) || is_published(1) => listening,
        right => right,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_changes_only_where_nothing_listens() {
        let addrs = |text| {
            ServerLine::parse(&format!("server.1=a:1:2;{text}"))
                .expect("a line")
                .client_addrs()
        };
        for case in [
            ["", "", "5", ""],
            ["", "5", "5", "5"],
            ["a:5", "", "5;6", "a:5"],
            ["a:5", "b:5", "b:5", "b:5"],
            ["4;7", "", "5", "5"],
            ["5", "", ";6", ";6"],
        ] {
            let [named, listed, listening, expected] = case.map(addrs);
            assert_eq!(
                correct(&named, &listed, listening.clone()),
                expected,
                "{case:?}"
            );
            assert_eq!(correct(&expected, &listed, listening), expected, "{case:?}");
        }
    }
}
