//! A TCP connection of a gRPC client: HTTP/2 without an upgrade, its two methods, and its limits.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderName, Method, Request, header};
use common::budget::{Budget, Charge};
use common::clients;
use futures_util::stream::{FuturesUnordered, StreamExt};
use h2::server::{Builder, SendResponse};
use h2::{Reason, RecvStream};
use prost::bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::{JoinSet, consume_budget};
use tokio::time::{sleep, timeout};

use super::cork::{Cork, PORTION_BYTES};
use super::framing::{self, Reader, SEND_BUFFER, Status, TRANSFER_TIMEOUT};
use super::requests;
use super::rerun::rerun;
use super::stream::{self, End};
use crate::app::App;
use crate::app::connections::connection::{Connection, Ending};

/// The longest request, as in Nacos.
const MAX_MESSAGE: usize = 10 << 20;
/// The messages of a connection that are being received or sent, together.
const MAX_TRANSFER_BYTES: usize = 48 << 20;
/// Most calls in flight on a connection. Clients hold further ones back.
const MAX_STREAMS: u32 = 256;
/// The memory that a call counts as, with a short request and a short answer.
const CALL_BYTES: usize = 2 << 10;
/// A connection has this time to send its set-up.
const SETUP_TIMEOUT: Duration = Duration::from_secs(20);
/// A call and its reset take at least these bytes: the heads of two frames, and an error code.
const MIN_RESET_BYTES: usize = 22;
/// A socket has this time to take the GOAWAY.
const GOAWAY_TIMEOUT: Duration = Duration::from_millis(100);

/// Serves a client until its connection ends.
pub(crate) async fn serve(
    socket: impl AsyncRead + AsyncWrite + Unpin,
    peer: SocketAddr,
    app: Arc<App>,
) {
    app.shared.feed.open();
    let connection = app.connections.open(peer, app.budgets.connection());
    let _registration = Registration(&app, &connection);
    let socket = Cork::new(socket);
    let accepting = pin!(speak(&socket, &app, &connection));
    let accepting = pin!(rerun(accepting));
    match socket.around(accepting).await {
        Ok(Ok(())) => {}
        Err(error) => clients::failed(peer, &error),
        Ok(Err(error)) => match error.get_io() {
            Some(error) => clients::failed(peer, error),
            None if error.is_remote() => {}
            None => clients::cut_off_with(peer, "it has broken the rules of HTTP/2", error),
        },
    }
}

/// Removes a connection from the server's list, also after a panic.
struct Registration<'a>(&'a App, &'a Connection);

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.0.connections.remove(self.1);
    }
}

/// Ends a connection with its stream, also after a panic.
struct EndsOnDrop(Arc<Connection>);

impl Drop for EndsOnDrop {
    fn drop(&mut self) {
        self.0.end(Ending::Gone);
    }
}

/// Speaks HTTP/2, from the handshake to the GOAWAY.
async fn speak<S: AsyncRead + AsyncWrite + Unpin>(
    socket: &Cork<S>,
    app: &Arc<App>,
    connection: &Arc<Connection>,
) -> Result<(), h2::Error> {
    let handshake = Builder::new()
        .max_concurrent_streams(MAX_STREAMS)
        // More than fit into a portion and the rest of the one before.
        .max_pending_accept_reset_streams(2 * PORTION_BYTES / MIN_RESET_BYTES)
        .max_header_list_size(16 << 10)
        .initial_window_size(256 << 10)
        .initial_connection_window_size(256 << 10)
        .max_send_buffer_size(SEND_BUFFER)
        .handshake::<_, Bytes>(socket);
    let unset = async {
        sleep(SETUP_TIMEOUT).await;
        if connection.setup().is_some() {
            std::future::pending::<()>().await;
        }
    };
    let mut http = None;
    let accepting = async {
        let http = http.insert(Box::pin(handshake).await?);
        accept(http, socket, app, connection).await
    };
    tokio::select! {
        biased;
        // A stream that ends alone would leave some clients without their instances: they only
        // notice a closed socket.
        () = connection.until_ended() => {}
        () = unset => clients::cut_off(connection.peer, "it has sent no set-up in time"),
        accepted = accepting => accepted?,
    }
    if let Some(http) = &mut http {
        // The GOAWAY names the last call that may have had an effect. The client can repeat later
        // ones elsewhere.
        http.abrupt_shutdown(Reason::NO_ERROR);
        let _ = timeout(GOAWAY_TIMEOUT, poll_fn(|context| http.poll_closed(context))).await;
    }
    Ok(())
}

/// Calls run in the task of their connection, so most are read, answered and written in one turn.
/// The stream has a task of its own.
async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
    http: &mut h2::server::Connection<&Cork<S>, Bytes>,
    socket: &Cork<S>,
    app: &Arc<App>,
    connection: &Arc<Connection>,
) -> Result<(), h2::Error> {
    let budget = connection.budgets.requests.connection(MAX_TRANSFER_BYTES);
    // The server pays for shared encodings once. This budget only limits how many a client holds.
    let shared = Budget::new(usize::MAX).connection(MAX_TRANSFER_BYTES);
    // Both end with the connection.
    let (mut calls, mut streams) = (FuturesUnordered::new(), JoinSet::new());
    loop {
        let next = poll_fn(|context| {
            loop {
                let polled = http.poll_accept(context);
                if polled.is_ready() || !socket.next_portion() {
                    return polled;
                }
            }
        });
        let (request, mut respond) = tokio::select! {
            biased;
            Some(ended) = calls.next() => match ended {
                None => continue,
                Some(fault) => {
                    clients::cut_off(connection.peer, fault);
                    return Ok(());
                }
            },
            accepted = next => match accepted {
                Some(accepted) => accepted?,
                None => return Ok(()),
            },
        };
        let kind = request.headers().get(header::CONTENT_TYPE);
        let is_grpc = kind.is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"));
        match request.uri().path() {
            _ if !is_grpc => refuse(respond, Status::NOT_GRPC),
            _ if request.method() != Method::POST => refuse(respond, Status::NOT_POST),
            // A call that its client has reset no longer counts for HTTP/2, but may still wait for
            // the log.
            "/Request/request" if calls.len() >= 2 * MAX_STREAMS as usize => {
                refuse(respond, Status::BUSY)
            }
            "/Request/request" => match budget.charge(CALL_BYTES).map_err(|_| Status::BUSY) {
                Ok(memory) => {
                    let body = (has_encoding(&request), request.into_body());
                    calls.push(call(app, connection, memory, &shared, body, respond))
                }
                Err(status) => refuse(respond, status),
            },
            "/BiRequestStream/requestBiStream" if !streams.is_empty() => {
                refuse(respond, Status::SECOND_STREAM)
            }
            "/BiRequestStream/requestBiStream" => {
                let sender = respond.send_response(framing::head(), false)?;
                let reader = Reader::new(request.into_body(), stream::MAX_MESSAGE);
                let (app, budget) = (app.clone(), budget.clone());
                let own = EndsOnDrop(connection.clone());
                streams.spawn(async move {
                    if let Some(fault) = stream::serve(&app, &own.0, &budget, reader, sender).await
                    {
                        clients::cut_off(own.0.peer, fault);
                    }
                    drop(own);
                });
            }
            _ => refuse(respond, Status::NO_METHOD),
        }
        consume_budget().await;
    }
}

/// Whether a request names a compression. Each of its messages may still be plain.
fn has_encoding(request: &Request<RecvStream>) -> bool {
    let encoding = request
        .headers()
        .get(const { HeaderName::from_static("grpc-encoding") });
    encoding.is_some_and(|it| it != "identity")
}

fn refuse(mut respond: SendResponse<Bytes>, status: Status) {
    let _ = respond.send_response(status.refusal(), true); // It may be reset already.
}

/// Answers one request. Returns the client's fault if the connection has to end.
async fn call(
    app: &App,
    connection: &Connection,
    mut memory: Charge,
    shared: &Budget,
    (has_encoding, body): (bool, RecvStream),
    mut respond: SendResponse<Bytes>,
) -> End {
    let mut reader = Reader::new(body, MAX_MESSAGE);
    let read = async {
        let request = reader
            .next(Some(&mut memory))
            .await?
            .ok_or(Status::NOT_ONE)?;
        reader.expect_end().await.map(|()| request)
    };
    let request = timeout(TRANSFER_TIMEOUT, read)
        .await
        .unwrap_or(Err(Status::TIMEOUT));
    let answer = async {
        let request = request.map_err(|status| match status {
            Status::COMPRESSED if has_encoding => Status::ENCODING,
            other => other,
        })?;
        connection.hear();
        let answer = requests::answer(app, connection, request).await;
        framing::grow(&mut memory, answer.own_bytes())?;
        let held = shared
            .charge(answer.shared_bytes())
            .map_err(|_| Status::BUSY)?;
        Ok((answer, held))
    };
    let (answer, _held) = match answer.await {
        Ok(answer) => answer,
        Err(status) => {
            refuse(respond, status);
            return None;
        }
    };
    let mut sender = respond.send_response(framing::head(), false).ok()?;
    match framing::send(&mut sender, answer).await {
        Ok(()) => drop(sender.send_trailers(Status::OK.trailers())),
        Err(Status::UNREAD) => return Some(Status::UNREAD.1),
        Err(_) => {}
    }
    None
}
