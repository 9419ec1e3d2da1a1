//! Clients that count while servers fail, and the check of what was acknowledged.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use test_support::counters::{Cluster, Outcome, connect, incr};

use crate::until;

/// A client's pause after a refusal, and between its increments while the test waits for something
/// else.
const PAUSE: Duration = Duration::from_millis(25);
/// The number of increments at full speed after the start and each [`Load::until_more`], so that
/// the next fault meets requests in flight.
const BURST: usize = 150;

/// Clients that increment one counter; each switches servers when its own fails.
pub(crate) struct Load {
    key: &'static str,
    clients: Vec<JoinHandle<Tally>>,
    acknowledged: Arc<AtomicUsize>,
    /// Up to this number of acknowledged increments the clients do not pause.
    burst_end: Arc<AtomicUsize>,
    stop: Arc<AtomicBool>,
}

#[derive(Debug, Default)]
struct Tally {
    values: Vec<i64>,
    unknown: usize,
}

impl Load {
    pub(crate) fn start(cluster: &Cluster, key: &'static str, clients: usize) -> Self {
        let ports: Vec<u16> = cluster.ids().map(|id| cluster.client_port(id)).collect();
        let (acknowledged, stop) = (
            Arc::new(AtomicUsize::new(0)),
            Arc::new(AtomicBool::new(false)),
        );
        let burst_end = Arc::new(AtomicUsize::new(BURST));
        let clients = (0..clients)
            .map(|first| {
                let (ports, acknowledged, stop) =
                    (ports.clone(), acknowledged.clone(), stop.clone());
                let burst_end = burst_end.clone();
                std::thread::spawn(move || {
                    let mut tally = Tally::default();
                    for at in first.. {
                        let Ok(mut connection) = connect(ports[at % ports.len()]) else {
                            if stop.load(Ordering::Relaxed) {
                                break;
                            }
                            std::thread::sleep(PAUSE);
                            continue;
                        };
                        loop {
                            if stop.load(Ordering::Relaxed) {
                                return tally;
                            }
                            match incr(&mut connection, key) {
                                Outcome::Done(value) => {
                                    tally.values.push(value);
                                    let before = acknowledged.fetch_add(1, Ordering::Relaxed);
                                    if before >= burst_end.load(Ordering::Relaxed) {
                                        std::thread::sleep(PAUSE);
                                    }
                                }
                                Outcome::Refused => std::thread::sleep(PAUSE),
                                Outcome::Unknown => {
                                    tally.unknown += 1;
                                    break; // Connect to the next server.
                                }
                            }
                        }
                    }
                    tally
                })
            })
            .collect();
        Self {
            key,
            clients,
            acknowledged,
            burst_end,
            stop,
        }
    }

    fn acknowledged(&self) -> usize {
        self.acknowledged.load(Ordering::Relaxed)
    }

    pub(crate) fn until_more(&self, count: usize) {
        let enough = self.acknowledged() + count;
        self.burst_end.store(enough + BURST, Ordering::Relaxed);
        until(format_args!("{count} more increments"), || {
            self.acknowledged() >= enough
        });
    }

    /// Stops the clients, and checks the counter on every running server: no acknowledged increment
    /// is lost, and none is applied twice.
    pub(crate) fn stop_and_check(mut self, cluster: &Cluster) {
        let tally = self.stop();
        let running = cluster.running();
        let value = cluster.get(running[0], self.key);
        check(&tally, value);
        for id in running {
            assert_eq!(cluster.get(id, self.key), value, "on server {id}");
        }
    }

    fn stop(&mut self) -> Tally {
        self.stop.store(true, Ordering::Relaxed);
        let mut all = Tally::default();
        for client in self.clients.drain(..) {
            let tally = client.join().expect("a client does not panic");
            all.values.extend(tally.values);
            all.unknown += tally.unknown;
        }
        all
    }
}

impl Drop for Load {
    /// Stops the clients of a failed test; a later cluster may use the same ports.
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for client in self.clients.drain(..) {
            let _ = client.join(); // Another failure is already being reported.
        }
    }
}

/// Checks that no acknowledged increment is lost, none is applied twice, and no two clients got the
/// same value.
fn check(tally: &Tally, final_value: i64) {
    let acknowledged = tally.values.len();
    let distinct: HashSet<i64> = tally.values.iter().copied().collect();
    assert_eq!(
        distinct.len(),
        acknowledged,
        "two increments returned the same value"
    );
    let largest = distinct.iter().max().copied().unwrap_or(0);
    assert!(
        largest <= final_value,
        "{largest} was acknowledged, but the value is {final_value}"
    );
    assert!(
        (acknowledged as i64..=(acknowledged + tally.unknown) as i64).contains(&final_value),
        "{acknowledged} acknowledged, {} with unknown outcome, but the value is {final_value}",
        tally.unknown
    );
}
