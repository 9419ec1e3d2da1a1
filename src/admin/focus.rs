//! Lets a tool work on many groups after one survey. Each of its threads has a fork of the
//! [`Hosts`], and *focuses* it on one group after the other: a survey then asks only that group's
//! hosts, only about that group, and over the connections that are open.
//!
//! The forks share their knowledge of silent hosts, so no group waits for one that is known.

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
/// The pause between two probes of a silent host.
const PROBE_PAUSE: Duration = Duration::from_millis(200);

/// The hosts that have not answered, by address.
#[derive(Clone, Debug, Default)]
pub(super) struct SilentHosts(Arc<Mutex<BTreeMap<String, Silence>>>);

#[derive(Debug)]
struct Silence {
    why: String,
    /// When the last attempt has failed. `None` while a probe is in flight.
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

    /// Asks the host at `addr` about one group, over the `open` connection if that still works.
    /// Fails at once for a silent host, which is probed in the background.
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
        // A host closes an idle connection.
        let reused = open.and_then(|client| ask_about(client, group).ok());
        let answer = reused.map_or_else(|| connect_and_ask(addr, guard, group), Ok);
        self.record(addr, &answer);
        answer
    }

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
