//! The test harness: servers as processes, and requests to them.

use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use test_support::ports::Ports;
use test_support::processes::{DEADLINE, Processes};
use ureq::http::{HeaderMap, Request, Response};
use ureq::{Agent, Body};

pub(crate) struct Servers {
    pub(crate) processes: Processes,
    /// For `--servers`.
    list: Vec<String>,
    ports: Vec<u16>,
    /// The variables for the servers that start from now on.
    pub(crate) variables: Vec<(&'static str, &'static str)>,
    /// Their `ulimit -v`, in bytes.
    pub(crate) address_space: Option<u64>,
    agent: Agent,
    claim: Ports,
}

/// An answer of any status.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) text: String,
}

impl Answer {
    pub(crate) fn json(&self) -> Value {
        let json = serde_json::from_str(&self.text);
        json.unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    pub(crate) fn header(&self, name: &str) -> &str {
        let header = self.headers.get(name).and_then(|it| it.to_str().ok());
        header.unwrap_or_default()
    }
}

/// A query string or a form.
pub(crate) fn form(parameters: &[(&str, &str)]) -> String {
    let mut form = form_urlencoded::Serializer::new(String::new());
    form.extend_pairs(parameters).finish()
}

impl Servers {
    pub(crate) fn start(count: usize) -> Self {
        let mut servers = Self::prepare(count);
        (0..count).for_each(|at| servers.restart(at));
        for at in 0..count {
            servers.until("the server knows a leader", || servers.leader_of(at));
            servers.until("the server has caught up", || {
                let answer = servers.send(at, "GET", "ns/raft/datum?keys=a", &[], b"")?;
                (answer.status == 200).then_some(())
            });
        }
        servers
    }

    /// Gives the servers their ports, and starts none.
    pub(crate) fn prepare(count: usize) -> Self {
        let mut claim = Ports::claim();
        let ports: Vec<u16> = (0..count).map(|_| claim.next()).collect();
        let of_port = |port| format!("127.0.0.1:{port}?raft_port={}", claim.next());
        let list: Vec<String> = ports.iter().map(of_port).collect();
        let limits = Agent::config_builder()
            .http_status_as_error(false)
            .timeout_global(Some(DEADLINE));
        Self {
            processes: Processes::new(),
            list,
            ports,
            address_space: None,
            variables: Vec::new(),
            agent: limits.build().into(),
            claim,
        }
    }

    /// Starts or restarts the servers at these places, with a list of those at the others.
    pub(crate) fn start_listing(&mut self, places: &[usize], list: &[usize]) {
        let list: Vec<&str> = list.iter().map(|at| self.list[*at].as_str()).collect();
        let list = list.join(",");
        for &at in places {
            self.kill(at);
            self.spawn(at, &list, &[]);
        }
    }

    pub(crate) fn restart(&mut self, at: usize) {
        self.restart_with(at, &[]);
    }

    pub(crate) fn restart_with(&mut self, at: usize, more: &[&str]) {
        self.spawn(at, &self.list.join(","), more);
    }

    fn spawn(&mut self, at: usize, list: &str, more: &[&str]) {
        let program = env!("CARGO_BIN_EXE_ringraft-nacos");
        let mut server = Command::new(self.address_space.map_or(program, |_| "prlimit"));
        if let Some(bytes) = self.address_space {
            server.arg(format!("--as={bytes}")).arg(program);
        }
        server
            .arg("--listen")
            .arg(format!("127.0.0.1:{}", self.ports[at]))
            .args(["--servers", list])
            .arg("--data")
            .arg(self.data(at))
            .args(more)
            .envs(self.variables.iter().copied());
        self.processes.start(at, &mut server);
    }

    pub(crate) fn data(&self, at: usize) -> PathBuf {
        self.processes.path(at)
    }

    /// Lists the servers with this host from now on. They listen where they did.
    pub(crate) fn list_at(&mut self, host: &str) {
        for line in &mut self.list {
            *line = line.replace("127.0.0.1", host);
        }
    }

    /// Gives a stopped server other ports. Those that start later know them.
    pub(crate) fn move_away(&mut self, at: usize) {
        let (clients, raft) = (self.claim.next(), self.claim.next());
        self.ports[at] = clients;
        self.list[at] = format!("127.0.0.1:{clients}?raft_port={raft}");
    }

    /// Ends a server with SIGTERM.
    pub(crate) fn end(&mut self, at: usize) {
        self.signal(at, Signal::TERM);
        let process = self.processes.running.remove(&at);
        let mut process = process.expect("it runs");
        let status = process.wait().expect("a child");
        assert!(status.success(), "{status}");
    }

    pub(crate) fn signal(&self, at: usize, signal: Signal) {
        kill_process(Pid::from_child(self.process(at)), signal).expect("it runs");
    }

    pub(crate) fn kill(&mut self, at: usize) {
        self.processes.kill(at);
    }

    pub(crate) fn process(&self, at: usize) -> &Child {
        self.processes.running.get(&at).expect("it runs")
    }

    /// Lets this server lead.
    pub(crate) fn transfer_to(&self, at: usize) {
        let (_, port) = self.list[at].split_once('=').expect("a port for Raft");
        test_support::leadership::transfer(&format!("127.0.0.1:{port}"));
    }

    pub(crate) fn port(&self, at: usize) -> u16 {
        self.ports[at]
    }

    /// A connection for a request that no library sends.
    pub(crate) fn connect(&self, at: usize) -> TcpStream {
        let stream = TcpStream::connect(("127.0.0.1", self.port(at))).expect("a connection");
        stream
            .set_read_timeout(Some(DEADLINE))
            .expect("a valid limit");
        stream
    }

    /// Sends a request; `None` if the connection fails.
    pub(crate) fn send(
        &self,
        at: usize,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Option<Answer> {
        let (head, mut body) = self.run(at, method, path, headers, body)?.into_parts();
        Some(Answer {
            status: head.status.as_u16(),
            headers: head.headers,
            text: String::from_utf8_lossy(&body.read_to_vec().ok()?).into_owned(),
        })
    }

    /// The bytes of an answer.
    pub(crate) fn download(&self, at: usize, path: &str) -> Vec<u8> {
        let answer = self.run(at, "GET", path, &[], b"").expect("an answer");
        let bytes = answer.into_body().read_to_vec();
        bytes.expect("the whole answer")
    }

    /// Whether a line of the log has this text.
    pub(crate) fn log(&self, text: &str) -> Option<()> {
        self.processes.log().contains(text).then_some(())
    }

    fn run(
        &self,
        at: usize,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Option<Response<Body>> {
        // A path with a slash at its start has its version.
        let version = if path.starts_with('/') { "" } else { "/v1/" };
        let uri = format!("http://127.0.0.1:{}/nacos{version}{path}", self.ports[at]);
        let mut request = Request::builder().method(method).uri(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(body).expect("a valid request");
        self.agent.run(request).ok()
    }

    fn ask(&self, at: usize, method: &str, path: &str, parameters: &[(&str, &str)]) -> Answer {
        let path = format!("{path}?{}", form(parameters));
        let answer = self.send(at, method, &path, &[], b"");
        answer.unwrap_or_else(|| panic!("{method} {path}: no answer"))
    }

    pub(crate) fn get(&self, at: usize, path: &str, parameters: &[(&str, &str)]) -> Answer {
        self.ask(at, "GET", path, parameters)
    }

    pub(crate) fn delete(&self, at: usize, path: &str, parameters: &[(&str, &str)]) -> Answer {
        self.ask(at, "DELETE", path, parameters)
    }

    pub(crate) fn put(&self, at: usize, path: &str, parameters: &[(&str, &str)]) -> Answer {
        self.ask(at, "PUT", path, parameters)
    }

    /// Sends `METHOD path?query`.
    pub(crate) fn request(&self, at: usize, line: &str, headers: &[(&str, &str)]) -> Answer {
        let (method, path) = line.split_once(' ').expect("a method and a path");
        let answer = self.send(at, method, path, headers, b"");
        answer.unwrap_or_else(|| panic!("{line}: no answer"))
    }

    /// With the parameters in a form.
    pub(crate) fn post(&self, at: usize, path: &str, parameters: &[(&str, &str)]) -> Answer {
        let headers = [("content-type", "application/x-www-form-urlencoded")];
        let body = form(parameters);
        let answer = self.send(at, "POST", path, &headers, body.as_bytes());
        answer.unwrap_or_else(|| panic!("POST {path}: no answer"))
    }

    /// The place of the leader that a server knows.
    fn leader_of(&self, at: usize) -> Option<usize> {
        let state = self.send(at, "GET", "ns/raft/state", &[], b"")?.json();
        let peers = state["peers"].as_array()?;
        let leader = peers.iter().find(|peer| peer["state"] == "LEADER")?;
        let ip = leader["ip"].as_str()?;
        self.ports
            .iter()
            .position(|port| ip.ends_with(&format!(":{port}")))
    }

    /// The place of the leader that all running servers know.
    pub(crate) fn leader(&self) -> usize {
        self.until("all servers know the same leader", || {
            let running = &self.processes.running;
            let mut places = running.keys().copied();
            let leader = self.leader_of(places.next()?)?;
            let is_same = places.all(|at| self.leader_of(at) == Some(leader));
            (is_same && running.contains_key(&leader)).then_some(leader)
        })
    }

    pub(crate) fn until<T>(&self, what: &str, find: impl FnMut() -> Option<T>) -> T {
        self.processes.until(what, find)
    }
}
