//! Finds this server's line in the list, and the address on which it listens. The line is the first
//! of these that has its port for clients:
//!
//! 1. the one with the host that the operator names, as Nacos's `nacos.server.ip` does
//! 2. the one with the host on which it listens
//! 3. if it listens on all addresses: the only one, or else the only one with an address of this
//!    machine
//!
//! The operator's host is the first of `--server-ip`, `NACOS_SERVER_IP`, `nacos.server.ip` and
//! `nacos.inetutils.ip-address`. With it, the server listens for its peers on `server.address` too.
//! A server that is listed with an IPv6 address accepts clients on IPv6 by default.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use common::start::wait_for_names;

use crate::options::{Address, OWN_HOST_KEYS, Options, Server, bracketed, letters};

/// Where a server listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Listening {
    pub(crate) clients: String,
    /// `None`: on the address of its line.
    pub(crate) peers: Option<String>,
}

/// Finds the server's line, and waits for the names on which it is to listen. Afterwards
/// `options.listen` identifies that line, so only the result says where to listen. `None`: `stop`
/// was set meanwhile.
pub(crate) fn resolve(
    options: &mut Options,
    named: Option<&str>,
    stop: &AtomicBool,
) -> Result<Option<Listening>, String> {
    let mut listen = options.listen.clone();
    let is_wildcard = ip(&listen.host).is_some_and(|ip| ip.is_unspecified());
    let named_line = named.and_then(|host| line_at(options, host));
    let mut found = named_line
        .clone()
        .or_else(|| line_at(options, &listen.host));
    match named {
        Some(_) if named_line.is_some() => {
            options
                .ignored
                .retain(|key| OWN_HOST_KEYS.iter().all(|it| letters(it) != letters(key)));
        }
        Some(host) if found.is_none() && options.own().is_err() => {
            return Err(format!(
                "{}:{} is not in the list of servers (cluster.conf, nacos.member.list, NACOS_SERVERS or --servers). Correct the list, or this server's address in \
                 nacos.inetutils.ip-address, NACOS_SERVER_IP or --server-ip",
                bracketed(host),
                listen.port
            ));
        }
        Some(host) => options
            .ignored
            .push(format!("\"{host}\" as this server's address")),
        None => {}
    }
    if found.is_none() && is_wildcard && options.own().is_err() {
        let addrs: Vec<String> = same_port(options)
            .map(|it| it.clients.to_string())
            .collect();
        let addrs: Vec<&str> = addrs.iter().map(String::as_str).collect();
        match net::wait_for_own_address(&addrs, || stop.load(Ordering::Relaxed)).as_deref() {
            None => return Ok(None),
            Some([own]) => {
                found = same_port(options)
                    .find(|it| it.clients.to_string() == *own)
                    .cloned()
            }
            Some(_) => {}
        }
    }
    if let Some(line) = found {
        options.listen = line.clients;
    }
    let own = options.own()?;
    // In Java `0.0.0.0` includes IPv6, and the files of a cluster on IPv6 rely on that.
    if listen.host == "0.0.0.0" && own.clients.host.starts_with('[') {
        listen.host = bracketed(&net::all_addresses(0).ip().to_string());
        options.listen = own.clients.clone();
    }
    // A named address may be one that this machine does not have, as behind NAT.
    let peers = named_line.map(|_| {
        if is_wildcard {
            net::all_addresses(own.raft_port).to_string()
        } else {
            Address {
                port: own.raft_port,
                ..listen.clone()
            }
            .to_string()
        }
    });
    let clients = listen.to_string();
    let addrs = [&clients, peers.as_ref().unwrap_or(&own.member().addr)].map(String::clone);
    Ok(wait_for_names(addrs, stop).then_some(Listening { clients, peers }))
}

fn same_port(options: &Options) -> impl Iterator<Item = &Server> {
    let servers = options.servers.iter();
    servers.filter(|server| server.clients.port == options.listen.port)
}

/// The line with this host, however it is spelled.
fn line_at(options: &Options, host: &str) -> Option<Server> {
    let is_same = |other: &str| {
        other.eq_ignore_ascii_case(host) || ip(host).is_some_and(|host| ip(other) == Some(host))
    };
    same_port(options)
        .find(|server| is_same(&server.clients.host))
        .cloned()
}

fn ip(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The id of the server, and where it listens. Nothing is sent to the listed addresses, which
    /// are reserved for documentation.
    fn resolved(
        list: &str,
        listen: &str,
        named: Option<&str>,
    ) -> Result<(u32, String, Option<String>), String> {
        let mut options = Options {
            listen: listen.parse()?,
            ..Options::default()
        };
        options.set_servers(list.split(' '))?;
        let listening = resolve(&mut options, named, &true.into())?.expect("it does not wait");
        Ok((options.own()?.id, listening.clients, listening.peers))
    }

    #[test]
    fn a_named_address_chooses_the_line_and_not_where_the_server_listens() {
        let (list, named) = ("203.0.113.1 203.0.113.2", Some("203.0.113.2"));
        let all = Some(net::all_addresses(7848).to_string());
        assert_eq!(
            resolved(list, "0.0.0.0:8848", named),
            Ok((2, "0.0.0.0:8848".into(), all))
        );
        let local = (2, "127.0.0.1:8848".into(), Some("127.0.0.1:7848".into()));
        assert_eq!(resolved(list, "127.0.0.1:8848", named), Ok(local));
        let error = resolved(list, "0.0.0.0:8848", Some("203.0.113.3")).expect_err("not listed");
        assert!(
            error.starts_with("203.0.113.3:8848 is not in the list"),
            "{error}"
        );
    }

    #[test]
    fn a_server_on_all_addresses_is_the_only_line_of_its_machine() {
        let found = resolved("203.0.113.1 127.0.0.1 203.0.113.3", "0.0.0.0:8848", None);
        assert_eq!(found, Ok((2, "0.0.0.0:8848".into(), None)));
        let error = resolved("203.0.113.1 203.0.113.2", "0.0.0.0:8848", None).expect_err("none");
        assert!(error.contains("it is not clear"), "{error}");
    }

    #[test]
    fn ipv6_addresses_count_in_any_spelling() {
        let list = "[2001:db8::1] [2001:db8:0::2]:8848";
        let (id, clients, _) = resolved(list, "0.0.0.0:8848", Some("2001:DB8::2")).expect("listed");
        assert_eq!((id, clients), (2, net::all_addresses(8848).to_string()));
        let error = resolved("2001:db8::1:8848", "0.0.0.0:8848", None).expect_err("no brackets");
        assert!(error.contains("needs brackets"), "{error}");
    }
}
