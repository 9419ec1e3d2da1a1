//! A client of gRPC that keeps an instance registered while servers fail, and checks that no server
//! loses it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use test_support::grpc::Client;

/// How long it waits for a server, as Nacos's clients do.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The servers may remove the instance of a client that none of them has confirmed for longer.
const MAX_ABSENCE: Duration = Duration::from_secs(20);
const SERVICE: &str = "registered";

/// Works until `is_over`, with the servers' addresses for gRPC. Counts the lists that it has
/// `checked`.
pub(crate) fn stay_registered(
    servers: &[String],
    is_over: &AtomicBool,
    checked: &AtomicU64,
) -> Result<(), String> {
    let (mut own, mut confirmed) = (None::<Client>, Instant::now());
    // Each server, and whether it has shown the instance. It may be behind until then.
    let mut readers: Vec<(Option<Client>, bool)> = servers.iter().map(|_| (None, false)).collect();
    for at in (0..servers.len()).cycle() {
        if is_over.load(Ordering::Relaxed) {
            break;
        }
        let is_alive = |client: &Client| client.ports(SERVICE).is_some();
        let moved = || Client::connect(&servers[at], TIMEOUT).filter(|it| it.register(SERVICE, 1));
        // The old connection closes only when the new one has the instance.
        let is_held =
            own.as_ref().is_some_and(is_alive) || moved().map(|new| own = Some(new)).is_some();
        let (reader, has_shown) = &mut readers[at];
        let client = (reader.take()).or_else(|| Client::connect(&servers[at], TIMEOUT));
        let ports = client.as_ref().and_then(|client| client.ports(SERVICE));
        *reader = client.filter(|_| ports.is_some());
        if let Some(ports) = ports {
            if *has_shown && ports.is_empty() && confirmed.elapsed() < MAX_ABSENCE {
                return Err(format!(
                    "{} has lost the instance of a living client",
                    servers[at]
                ));
            }
            checked.fetch_add((*has_shown).into(), Ordering::Relaxed);
            *has_shown |= ports == [1];
        }
        if confirmed.elapsed() >= MAX_ABSENCE {
            // It may have been removed, and a server that is behind may show that at any later
            // time.
            return Ok(());
        }
        if is_held {
            confirmed = Instant::now();
        }
        sleep(Duration::from_millis(10));
    }
    Ok(())
}
