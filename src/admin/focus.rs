//! Lets a tool work on many groups after one full survey.
//!
//! Each thread of the tool has a *fork* of the [`Hosts`](crate::admin::Hosts): a copy with
//! connections of its own. The thread *focuses* its fork on one group after the other. A survey
//! with a focus asks only that group's hosts, only about that group, and reuses open connections.
//!
//! All forks share one list of *silent* hosts, which are the hosts that have failed to answer. A
//! survey with a focus does not wait for a silent host. A background thread probes that host, and
//! takes it off the list when it answers. For example, if host C hangs, only the requests before
//! the first timeout wait for C; the other thousand groups go on with A and B at once.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use net::Guard;
use storage::lock::Mutex;

use crate::admin::client::Client;
use crate::admin::message::{Answer, Command, Request};
use crate::admin::report::HostReport;

/// How long a host may take to accept a connection, and to report its status.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between a failed attempt to reach a silent host and the next probe.
const PROBE_PAUSE: Duration = Duration::from_millis(200);

/// The hosts whose last attempt has failed, by address. Clones share the list.
#[derive(Clone, Debug, Default)]
pub(super) struct SilentHosts(Arc<Mutex<BTreeMap<String, Silence>>>);

#[derive(Debug)]
struct Silence {
    /// The error of the last attempt.
    why: String,
    /// The time at which the last attempt failed. `None` while a probe is in flight, so that each
    /// host has at most one probe.
    failed: Option<Instant>,
}

impl SilentHosts {
    /// Records the outcome of an attempt to reach `addr`.
    pub(super) fn record<T>(&self, addr: &str, outcome: &io::Result<T>) {
        let Err(error) = outcome else {
            self.lock().remove(addr);
            return;
        };
        let silence = Silence {
            why: error.to_string(),
            failed: Some(Instant::now()),
        };
        self.lock().insert(addr.into(), silence);
    }

    /// Asks the host at `addr` for the status of one group, over the `open` connection if that
    /// still works. For a silent host, fails at once with the last error, and starts a probe if one
    /// is due.
    pub(super) fn ask(
        &self,
        addr: &str,
        guard: &Guard,
        group: u32,
        open: Option<Client>,
    ) -> io::Result<(Client, HostReport)> {
        if let Some(silence) = self.lock().get_mut(addr) {
            let due = silence.failed.take_if(|at| at.elapsed() >= PROBE_PAUSE);
            if due.is_some() && self.probe(addr, guard, group).is_err() {
                silence.failed = due;
            }
            return Err(io::Error::new(io::ErrorKind::TimedOut, silence.why.clone()));
        }
        // A host closes idle connections, so a failure on the old connection is no sign of silence.
        let reused = open.and_then(|client| ask_about(client, group).ok());
        let answer = reused.map_or_else(|| connect_and_ask(addr, guard, group), Ok);
        self.record(addr, &answer);
        answer
    }

    /// Starts a thread that tries the silent host once, and records the outcome.
    fn probe(&self, addr: &str, guard: &Guard, group: u32) -> io::Result<()> {
        let (silent, addr, guard) = (self.clone(), addr.to_owned(), guard.clone());
        let probe = move || silent.record(&addr, &connect_and_ask(&addr, &guard, group));
        thread::Builder::new().spawn(probe).map(drop)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Silence>> {
        self.0.lock()
    }
}

fn connect_and_ask(addr: &str, guard: &Guard, group: u32) -> io::Result<(Client, HostReport)> {
    ask_about(Client::connect(addr, guard, ANSWER_TIMEOUT)?, group)
}

/// Asks for the status of one group. A host that lacks the group yields a report without groups.
fn ask_about(mut client: Client, group: u32) -> io::Result<(Client, HostReport)> {
    let mut request = Request::new(Command::Status { detail: false }).of_group(group);
    request.limit_ms = ANSWER_TIMEOUT.as_millis() as u64;
    let report = match client.ask(&request)? {
        Answer::Status(report) => report,
        Answer::Refused { why } if crate::admin::access::is_refusal_of_client(&why) => {
            return Err(io::Error::other(format!("refused: {why}")));
        }
        // The host does not have the group open.
        Answer::Refused { .. } => HostReport {
            node: client.node().0,
            uid: client.greeting.uid.0,
            ..HostReport::default()
        },
        other => return Err(io::Error::other(format!("unexpected answer: {other:?}"))),
    };
    Ok((client, report))
}
