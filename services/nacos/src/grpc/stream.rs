//! The one stream of a connection: the client sends its set-up and acknowledgements, and the server
//! its pushes. The connection ends with it.

use std::pin::pin;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use common::budget::Budget;
use h2::SendStream;
use prost::bytes::Bytes;
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::time::{sleep, timeout_at};

use super::answer::{ERROR_RESPONSE, Object, abilities};
use super::envelope::{Message, encode};
use super::fields::{Texts, given};
use super::framing::{self, Reader, SEND_BUFFER, Status, TRANSFER_TIMEOUT};
use super::pushes;
use crate::app::App;
use crate::app::connections::connection::{Connection, Ending, Setup};
use crate::app::connections::interests::Push;
use crate::app::cost;
use crate::app::running_clock::RunningClock;
use crate::app::spliced::Spliced;
use crate::store::config::listeners::Client;

/// The longest set-up or acknowledgement.
pub(super) const MAX_MESSAGE: usize = 32 << 10;
/// A client that was silent for this time is asked whether it is there, as in Nacos.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout for the answer of a silent client that was asked whether it is there.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// The stream looks for the answer each second. A longer time between two looks than this one is a
/// pause of the server.
const MAX_CHECK_GAP: Duration = Duration::from_millis(1_500);
/// A long push for which there is no memory waits for this time.
const MEMORY_PAUSE: Duration = Duration::from_millis(100);

/// Why a stream ends: the fault of the client, or `None` if it has left.
pub(super) type End = Option<&'static str>;

/// Serves the stream until it ends.
pub(super) async fn serve(
    app: &App,
    connection: &Connection,
    budget: &Budget,
    mut reader: Reader,
    mut stream: SendStream<Bytes>,
) -> End {
    let served = async {
        let (_labels, (setup, negotiates)) = {
            let message = next(&mut reader).await?;
            let charge = connection
                .budgets
                .waiting
                .charge(cost::json_bytes(&message.body));
            let charge = charge.map_err(|_| Some("there is no memory for its set-up"))?;
            (
                charge,
                read_setup(&message, connection.peer.ip().to_string())?,
            )
        };
        let setup = connection.set_up(setup);
        connection.hear();
        if negotiates {
            let ack = Object::push(0, "internal").with("abilityTable", abilities());
            send(&mut stream, encode("SetupAckRequest", ack.finish())).await?;
        }
        tokio::select! {
            ended = receive(connection, &mut reader) => ended,
            ended = push(app, connection, &setup.client, budget, &mut stream) => ended,
        }
    };
    served.await.err().flatten()
}

async fn next(reader: &mut Reader) -> Result<Message, End> {
    match reader.next(None).await {
        Ok(Some(bytes)) => {
            Message::decode(bytes).map_err(|_| Some("it has sent what is no message"))
        }
        Ok(None) | Err(Status::RESET) => Err(None),
        Err(status) => Err(Some(status.1)),
    }
}

/// Also returns whether the client waits for the server's abilities.
pub(super) fn read_setup(message: &Message, peer_ip: String) -> Result<(Setup, bool), End> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Fields {
        client_version: Option<String>,
        labels: Option<Texts>,
        ability_table: Option<IgnoredAny>,
    }

    let fields =
        (message.json::<Fields>().ok()).filter(|_| message.kind == "ConnectionSetupRequest");
    let fields = fields.ok_or(Some("its stream does not begin with a set-up"))?;
    let labels = fields.labels.unwrap_or_default().0;
    let stated_ip = Some(&message.client_ip).filter(|ip| (1..=64).contains(&ip.len()));
    let client = Client {
        ip: stated_ip.cloned().unwrap_or(peer_ip),
        // Clients put `app_` before the labels of `nacos.app.conn.labels`.
        tag: ["app_Vipserver-Tag", "Vipserver-Tag"]
            .into_iter()
            .find_map(|name| labels.get(name).filter(|tag| !tag.trim().is_empty()))
            .cloned(),
    };
    let version = given(&fields.client_version).unwrap_or_default().into();
    Ok((
        Setup {
            client,
            version,
            labels,
        },
        fields.ability_table.is_some(),
    ))
}

/// The id of the push that a message acknowledges.
pub(super) fn acknowledged(message: &Message) -> Option<u64> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Fields {
        request_id: String,
    }

    let fields = (message.json::<Fields>().ok()).filter(|_| message.kind != ERROR_RESPONSE);
    fields?.request_id.parse().ok()
}

async fn receive(connection: &Connection, reader: &mut Reader) -> Result<(), End> {
    loop {
        let message = next(reader).await?;
        connection.hear();
        if let Some(id) = acknowledged(&message) {
            connection.interests().acknowledge(id);
        }
        tokio::task::consume_budget().await;
    }
}

/// Sends the pushes that are due, one at a time, and looks after a silent client.
async fn push(
    app: &App,
    connection: &Connection,
    client: &Client,
    budget: &Budget,
    stream: &mut SendStream<Bytes>,
) -> Result<(), End> {
    let mut detection = Detection::default();
    loop {
        let now = Instant::now();
        if detection.is_due(connection.heard(), now)? {
            let question = Object::push(connection.interests().next_id(), "internal");
            send(stream, encode("ClientDetectionRequest", question.finish())).await?;
        }
        let (due, next_time) = {
            let (mut interests, state) = (connection.interests(), app.shared.state());
            let due = interests.take_push(client, &state, now)?;
            (due, interests.next_time())
        };
        let Some((id, push)) = due else {
            let check = next_tick(detection.next_time(connection.heard(), now));
            if next_time.is_some_and(|time| time <= now) {
                tokio::task::consume_budget().await;
                continue;
            }
            let until = next_time.map_or(check, |time| time.min(check));
            let _ = timeout_at(until.into(), connection.wake.notified()).await;
            continue;
        };
        // Boxed, so that an idle connection reserves no space for it.
        Box::pin(deliver(app, connection, budget, stream, id, &push)).await?;
        tokio::task::consume_budget().await;
    }
}

/// Sends a push as soon as there is memory for it.
async fn deliver(
    app: &App,
    connection: &Connection,
    budget: &Budget,
    stream: &mut SendStream<Bytes>,
    id: u64,
    push: &Push,
) -> Result<(), End> {
    let end = Instant::now() + TRANSFER_TIMEOUT;
    let (message, _memory) = loop {
        let message = pin!(pushes::message(app, connection, id, push));
        if let Ok(message) = cost::meter(budget.clone(), message).await {
            let counted = Some(message.own_bytes()).filter(|bytes| *bytes > SEND_BUFFER);
            if let Ok(memory) = budget.charge(counted.unwrap_or(0)) {
                break (message, memory);
            }
        }
        if end < Instant::now() {
            // The client is not at fault, so its instances stay while it connects again.
            connection.end(Ending::SentAway);
            return Err(Some("there is no memory for a push to it"));
        }
        sleep(MEMORY_PAUSE).await;
    };
    let bytes = message.shared_bytes();
    send(stream, message).await?;
    if let Push::Service(subscribed) = push {
        connection
            .interests()
            .note_sent(subscribed, bytes, Instant::now());
    }
    Ok(())
}

async fn send(stream: &mut SendStream<Bytes>, message: Spliced) -> Result<(), End> {
    let sent = framing::send(stream, message).await;
    sent.map_err(|status| (status == Status::UNREAD).then_some(status.1))
}

/// Rounds a time up to the next second of the process, so that many idle connections share one
/// wake-up.
fn next_tick(time: Instant) -> Instant {
    static FIRST: LazyLock<Instant> = LazyLock::new(Instant::now);
    *FIRST + Duration::from_secs(time.saturating_duration_since(*FIRST).as_secs() + 1)
}

/// Finds clients that are frozen, or gone without a word.
#[derive(Debug, Default)]
struct Detection {
    asked: Option<(Instant, RunningClock)>,
}

impl Detection {
    /// Whether the client has to be asked now. Its time runs from the question, and only while the
    /// server runs.
    fn is_due(&mut self, heard: Instant, now: Instant) -> Result<bool, &'static str> {
        if now < heard + IDLE_TIMEOUT {
            self.asked = None;
            return Ok(false);
        }
        let asked = self
            .asked
            .as_mut()
            .filter(|(asked, _)| heard + IDLE_TIMEOUT <= *asked);
        let Some((asked, clock)) = asked else {
            self.asked = Some((now, RunningClock::new(now, MAX_CHECK_GAP)));
            return Ok(true);
        };
        if clock.read(now) < *asked + DETECTION_TIMEOUT {
            Ok(false)
        } else {
            Err("it does not answer")
        }
    }

    fn next_time(&self, heard: Instant, now: Instant) -> Instant {
        self.asked.as_ref().map_or(heard + IDLE_TIMEOUT, |_| now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_client_is_asked_and_then_given_up() {
        let (mut detection, begin) = (Detection::default(), Instant::now());
        let at = |second| begin + Duration::from_secs(second);
        for (heard, now, expected) in [
            (0, 19, Ok(false)),
            (0, 20, Ok(true)),
            (21, 25, Ok(false)),
            // The server was stalled.
            (21, 100, Ok(true)),
            (101, 200, Ok(true)),
            // The server was stalled with the answer in its socket.
            (101, 300, Ok(false)),
            (101, 301, Ok(false)),
            (101, 302, Ok(false)),
            (101, 303, Ok(false)),
            (101, 304, Err("it does not answer")),
        ] {
            assert_eq!(detection.is_due(at(heard), at(now)), expected, "{now}");
        }
    }
}
