//! Sends the datagrams that are due to subscribers (`app/subscribers.rs`), and takes their answers.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::Value;
use tokio::net::UdpSocket;
use tokio::time::{MissedTickBehavior, interval};

use crate::app::App;
use crate::store::naming::clock::now_ms;

/// Changes are looked for so often.
const PERIOD: Duration = Duration::from_millis(100);

/// The number of the push that a datagram acknowledges. Some clients send it as text.
fn acknowledged(datagram: &[u8]) -> Option<u64> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Ack {
        last_ref_time: Value,
    }

    match serde_json::from_slice::<Ack>(datagram).ok()?.last_ref_time {
        Value::String(text) => text.parse().ok(),
        number => number.as_u64(),
    }
}

/// Sends what is due, and takes the answers. Runs as long as the server.
pub(crate) async fn run(app: Arc<App>) {
    let host = app.options.listen.host.trim_matches(['[', ']']);
    let any = match host.parse() {
        Ok(IpAddr::V6(_)) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
        _ => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
    };
    let socket = match UdpSocket::bind((any, 0)).await {
        Ok(socket) => socket,
        Err(error) => {
            tracing::warn!(
                "subscribers hear of changes only when they ask: no UDP socket: {error}"
            );
            return;
        }
    };
    let subscribers = &app.naming.subscribers;
    let mut ticks = interval(PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut answer = [0; 2048];
    loop {
        tokio::select! {
            received = socket.recv_from(&mut answer) => {
                // An error is of an earlier datagram, whose receiver is gone.
                if let Ok((length, from)) = received
                    && let Some(number) = acknowledged(&answer[..length])
                {
                    // A socket for both families reports a client on IPv4 as `::ffff:10.0.0.1`.
                    subscribers.acknowledge((from.ip().to_canonical(), from.port()).into(), number);
                }
            }
            _ = ticks.tick() => {
                if !app.is_serving() {
                    continue;
                }
                let state = app.shared.state().naming.clone();
                let access = app.shared.state().access.clone();
                for (to, datagram) in subscribers.due(&state, &access, Instant::now(), now_ms()) {
                    let _ = socket.send_to(&datagram, to).await; // It is repeated.
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_have_their_number_in_two_forms() {
        assert_eq!(
            acknowledged(b"{\"type\":\"push-ack\",\"lastRefTime\":\"7\",\"data\":\"\"}"),
            Some(7)
        );
        assert_eq!(acknowledged(b"{\"lastRefTime\":7}"), Some(7));
        assert_eq!(acknowledged(b"{\"lastRefTime\":-1}"), None);
        assert_eq!(acknowledged(b"\xff"), None);
    }
}
