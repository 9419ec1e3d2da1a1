//! The address at which the other servers reach this one, if its own line says `0.0.0.0`.
//!
//! The members in the log have to be the same on all servers, so a server takes the address that
//! the others have for it. It asks them at each start, as an administration client. While it waits
//! it answers such clients with its own lines, since the others may be waiting too.
//!
//! | the others | the directory | address |
//! |---|---|---|
//! | are not listed | | that of the loopback interface |
//! | name addresses | | the stored one if it is among them, or if this server's id runs at the most frequent one; or else that one |
//! | name none | has an address from a list of several | the stored one |
//! | name none | has none | the server waits |

use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use common::peer;
use common::start::wait_for_names;
use net::Net;
use ringraft::admin::{Answer, Client, Command, Request};
use ringraft::offline::StoredNode;
use ringraft::options::Guard;

use crate::config::{Config, GROUP, Settings, Setup};
use crate::protocol::reconfiguration::lines;
use crate::protocol::server_line::{ServerLine, is_wildcard, node_id};

/// How long another server may take.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);
/// Between two rounds of questions.
const PAUSE: Duration = Duration::from_millis(100);
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The cluster id of a server that waits. It is that of no ensemble, so their nodes take this
/// server for no member yet.
const WAITING: u64 = u64::MAX;
const MAX_REQUEST_BYTES: usize = 64 << 10;

/// Puts this server's address into its line, and waits for the names on which it is to listen.
/// `None`: `stop` was set meanwhile.
pub(crate) fn resolve(mut setup: Setup, stop: &AtomicBool) -> Result<Option<Setup>, String> {
    let mut listening = Vec::new();
    let config = &setup.config;
    if let Some(at) = config.servers.iter().position(|line| line.id == config.id) {
        if is_wildcard(&config.servers[at].addr) {
            let port = config.servers[at].port();
            let Some(addr) = learn(&setup, port, stop)? else {
                return Ok(None);
            };
            tracing::info!("own address: the other servers reach this one at {addr}");
            setup.config.servers[at] = config.servers[at].with_addr(&addr);
            setup.wildcard_port = Some(port);
        } else if setup.listens_on_all_addresses {
            setup.wildcard_port = Some(config.servers[at].port());
        } else {
            listening.push(config.servers[at].addr.clone());
        }
    }
    let config = &setup.config;
    listening.extend(config.client_addr.clone());
    listening.extend(config.tls.as_ref().map(|tls| tls.addr.clone()));
    Ok(wait_for_names(listening, stop).then_some(setup))
}

/// The address on which to listen. In Java `0.0.0.0` includes IPv6, and clients that resolve
/// `localhost` to `::1` rely on that.
pub(crate) fn with_ipv6(addr: &str, settings: &Settings) -> String {
    match addr.strip_prefix("0.0.0.0:").map(str::parse) {
        Some(Ok(port)) if !settings.prefers_ipv4 => net::all_addresses(port).to_string(),
        _ => addr.into(),
    }
}

/// The rules at the head of this file.
fn learn(setup: &Setup, port: u16, stop: &AtomicBool) -> Result<Option<String>, String> {
    let config = &setup.config;
    if config.servers.len() == 1 {
        return Ok(Some(format!("127.0.0.1:{port}")));
    }
    let directory = StoredNode::read(config.node_dir(), GROUP);
    let survey = Survey {
        config,
        guard: setup.peer_guard()?,
        cluster: directory
            .as_ref()
            .filter(|it| it.has_entries)
            .map(|it| it.cluster),
    };
    let stored = directory.and_then(stored_address);
    if let Some(addr) = choose(&survey.ask_all(), stored.as_ref()) {
        // The old machine of a server that has moved hears of the new address too.
        let runs_there =
            || peer::find(node_id(config.id), &addr, &survey.guard, PEER_TIMEOUT).is_some();
        let is_left_behind = |own: &String| *own != addr && runs_there();
        return Ok(Some(stored.filter(is_left_behind).unwrap_or(addr)));
    }
    let at = net::all_addresses(port);
    let failed = |error| format!("listening for the other servers on {at}: {error}");
    let mut net = survey
        .listen(TcpListener::bind(at).map_err(failed)?)
        .map_err(failed)?;
    thread::scope(|scope| {
        let asking = scope.spawn(|| survey.wait(stop));
        while !asking.is_finished() {
            if net.poll(Instant::now(), Some(PAUSE), &mut |_| {}).is_err() {
                thread::sleep(PAUSE); // The others can still answer this server.
            }
            if let Some(client) = net.next_client() {
                let _ = survey.answer(client); // It asks again.
            }
        }
        asking
            .join()
            .map_err(|_| "asking the other servers has failed".into())
    })
}

/// Nobody has dialed the address of a server that was alone.
fn stored_address(directory: StoredNode) -> Option<String> {
    let list = if directory.last_list.is_empty() {
        directory.members
    } else {
        directory.last_list
    };
    let own = list.iter().find(|member| member.id == directory.id);
    own.filter(|_| list.len() > 1).map(|own| own.addr.clone())
}

fn choose(answers: &[String], stored: Option<&String>) -> Option<String> {
    let count = |addr: &String| answers.iter().filter(|other| *other == addr).count();
    let best = answers
        .iter()
        .max_by_key(|addr| (Some(*addr) == stored, count(addr)));
    if best.is_some_and(|best| count(best) < answers.len()) {
        tracing::warn!(
            "own address is unclear: the other servers have {answers:?} for this one. Give them the same line for it, and restart this \
             server after them"
        );
    }
    best.or(stored).cloned()
}

struct Survey<'a> {
    config: &'a Config,
    guard: Guard,
    /// The ensemble whose entries the directory has.
    cluster: Option<u64>,
}

impl Survey<'_> {
    fn others(&self) -> impl Iterator<Item = &ServerLine> {
        let servers = self.config.servers.iter();
        servers.filter(|line| line.id != self.config.id && !is_wildcard(&line.addr))
    }

    fn wait(&self, stop: &AtomicBool) -> Option<String> {
        let mut log_at = Instant::now();
        while !stop.load(Ordering::Relaxed) {
            if let Some(addr) = choose(&self.ask_all(), None) {
                return Some(addr);
            }
            if Instant::now() >= log_at {
                log_at = Instant::now() + LOG_INTERVAL;
                tracing::warn!(
                    "own address not known yet: the line server.{} has a wildcard, and no other server names this one. Start one whose \
                     list has its address, or write the address into the line and set quorumListenOnAllIPs=true. The others answer only \
                     connections from a listed address, unless all have a key",
                    self.config.id
                );
            }
            thread::sleep(PAUSE);
        }
        None
    }

    fn ask_all(&self) -> Vec<String> {
        thread::scope(|scope| {
            let ask = |line| scope.spawn(move || self.ask(line));
            let asking: Vec<_> = self.others().map(ask).collect();
            let answers = asking.into_iter().filter_map(|one| one.join().ok()?);
            answers.filter(|addr| !is_wildcard(addr)).collect()
        })
    }

    /// The address at which that server dials this one.
    fn ask(&self, other: &ServerLine) -> Option<String> {
        let mut client = Client::connect(&other.addr, &self.guard, PEER_TIMEOUT).ok()?;
        let is_foreign = |own| ![own, WAITING].contains(&client.cluster());
        if client.node() != node_id(other.id) || self.cluster.is_some_and(is_foreign) {
            return None;
        }
        let mut request = Request::new(Command::Status { detail: false }).of_group(GROUP);
        request.limit_ms = PEER_TIMEOUT.as_millis() as u64;
        let own = self.config.id;
        match client.ask(&request).ok()? {
            Answer::Status(host) => {
                let group = host.groups.into_iter().find(|it| it.group == GROUP)?;
                let mut dialed = group.listed.into_iter().chain(group.members.list);
                dialed
                    .find(|line| line.id == node_id(own).0)
                    .map(|line| line.addr)
            }
            Answer::TryAgain { why } if client.cluster() == WAITING => {
                let mut lines = why.lines().filter_map(|line| ServerLine::parse(line).ok());
                lines.find(|line| line.id == own).map(|line| line.addr)
            }
            _ => None,
        }
    }

    fn listen(&self, listener: TcpListener) -> std::io::Result<Net<Vec<u8>>> {
        let nonce = getrandom::u64().map_err(|error| std::io::Error::other(error.to_string()))?;
        let mut config = net::Config::new(WAITING, node_id(self.config.id), nonce.max(1));
        config.guard = self.guard.clone();
        config.max_client_message_bytes = MAX_REQUEST_BYTES;
        Net::new(config, listener)
    }

    /// Every request gets the same answer, which an operator's tool prints too.
    fn answer(&self, mut client: net::Client) -> std::io::Result<()> {
        let deadline = Instant::now() + PEER_TIMEOUT;
        client.receive(deadline)?;
        let why = format!(
            "this server waits until another one names its address. Its list:\n{}",
            lines(&self.config.servers)
        );
        client.send(&serde_json::to_vec(&Answer::TryAgain { why })?, deadline)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_address_stays_until_no_other_server_names_it() {
        for (answers, stored, expected) in [
            ("", None, None),
            ("", Some("a"), Some("a")),
            ("b b c", None, Some("b")),
            ("b a b", Some("a"), Some("a")),
            ("b", Some("a"), Some("b")),
        ] {
            let answers: Vec<String> = answers.split_whitespace().map(Into::into).collect();
            let chosen = choose(&answers, stored.map(String::from).as_ref());
            assert_eq!(chosen.as_deref(), expected, "{answers:?}");
        }
    }

    fn resolved(line: &str, listens_on_all_addresses: bool) -> Setup {
        let mut setup = Setup::from(Config::alone("unused", "0.0.0.0:2181"));
        setup.config.servers = vec![ServerLine::parse(line).expect("a line")];
        setup.listens_on_all_addresses = listens_on_all_addresses;
        let resolved = resolve(setup, &AtomicBool::new(true));
        resolved.expect("nothing fails").expect("it does not wait")
    }

    #[test]
    fn a_single_server_with_a_wildcard_is_a_member_on_the_loopback_interface() {
        let setup = resolved("server.1=[::]:2888:3888;2181", false);
        assert_eq!(setup.config.servers[0].text, "127.0.0.1:2888:3888;2181");
        assert_eq!(setup.wildcard_port, Some(2888));
    }

    #[test]
    fn the_wildcard_includes_ipv6_unless_that_is_turned_off() {
        let mut settings = Settings::default();
        assert_eq!(
            with_ipv6("0.0.0.0:1", &settings),
            net::all_addresses(1).to_string()
        );
        assert_eq!(with_ipv6("127.0.0.1:1", &settings), "127.0.0.1:1");
        settings.prefers_ipv4 = true;
        assert_eq!(with_ipv6("0.0.0.0:1", &settings), "0.0.0.0:1");
    }

    #[test]
    fn a_server_listens_for_the_others_on_all_addresses_only_if_it_is_told_to() {
        assert_eq!(
            resolved("server.1=[fd00::1]:2888:3888", true).wildcard_port,
            Some(2888)
        );
        assert_eq!(
            resolved("server.1=127.0.0.1:2888:3888", false).wildcard_port,
            None
        );
    }
}
