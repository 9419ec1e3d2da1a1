//! The connection of a client, from its first request to its end.
//!
//! An answer may come before the client has sent its whole request: the body is too long, or the
//! client may not send it. If the server closed the connection then, the bytes that still come
//! would make the operating system reset it, and the client would never read the answer. So the
//! server ends only its own side, and drops what comes until the client has closed the other.

use std::error::Error;
use std::io;
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::Router;
use axum::body::{Bytes, HttpBody};
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, header};
use common::clients;
use hyper::body::{Frame, Incoming, SizeHint};
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::Watcher;
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep};

use super::peer::Peer;
use super::{limits, path, readiness};
use crate::app::App;
use crate::app::cost;

/// How long a client may take to begin with TLS, and for the head of a request, and stay idle
/// between two.
pub(crate) const HEAD_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a client may go on sending a request that is answered already.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Sets the limits that the operating system keeps: for clients that are gone without a word, or do
/// not read.
pub(crate) fn prepare(stream: &TcpStream) -> io::Result<Peer> {
    net::set_client_options(stream)?;
    #[cfg(target_os = "linux")]
    socket2::SockRef::from(stream).set_tcp_user_timeout(Some(net::KEEPALIVE_TIMEOUT))?;
    Ok(Peer::new(
        stream.peer_addr()?.ip(),
        stream.local_addr()?.ip(),
    ))
}

/// Answers the requests of a client.
pub(crate) async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    client: SocketAddr,
    peer: Peer,
    (app, service): (Arc<App>, TowerToHyperService<Router>),
    watcher: Watcher,
) {
    let unread = Arc::new(Unread::default());
    let stream = Stream {
        stream,
        unread: unread.clone(),
        end: None,
    };
    let at_end = unread.clone();
    let budget = app.budgets.connection().requests;
    let service = service_fn(move |request: Request<Incoming>| {
        let mut request = request.map(|body| Body::new(body, unread.clone()));
        let peer = peer.of_request(&request);
        request.extensions_mut().insert(peer);
        path::normalize(request.uri_mut());
        // Here and not in a layer of the router, which would take time for each request. The answer
        // is not begun before it is awaited.
        let unready = (!app.is_serving()).then(|| (app.clone(), request.uri().clone()));
        let is_slow = limits::is_slow(request.method(), request.uri().path());
        let (answer, unread, budget) = (service.call(request), unread.clone(), budget.clone());
        async move {
            let refusal = match unready {
                Some((app, uri)) => readiness::refusal(&app, uri.path()).await,
                None => None,
            };
            let mut answer = match refusal {
                Some(refusal) => {
                    if refusal.headers().contains_key(header::CONNECTION) {
                        clients::cut_off(client, "this server is no member");
                    }
                    refusal
                }
                None => {
                    let mut answer = pin!(answer);
                    let request = pin!(async {
                        if is_slow {
                            cost::offload().await;
                        }
                        answer.as_mut().await
                    });
                    cost::meter(budget, request).await?
                }
            };
            forbid_scripts(answer.headers_mut());
            if unread.body.load(Relaxed) {
                clients::cut_off_with(
                    client,
                    "its request was answered before its body was read",
                    answer.status(),
                );
                let close = HeaderValue::from_static("close");
                answer.headers_mut().insert(header::CONNECTION, close);
            }
            Ok::<_, std::convert::Infallible>(answer)
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(64 << 10)
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = watcher.watch(connection).await {
        log_end(client, &error, at_end.bytes.load(Relaxed));
    }
}

/// Logs why a connection has ended. Clients that leave, or are idle between two requests, are no
/// reason for a warning.
fn log_end(client: SocketAddr, error: &hyper::Error, has_begun_request: bool) {
    if error.is_parse() {
        clients::cut_off_with(client, "it has sent what is no request", error);
    } else if error.is_timeout() && has_begun_request {
        clients::cut_off(client, "the head of its request has timed out");
    } else if let Some(error) = error.source().and_then(|source| source.downcast_ref()) {
        clients::failed(client, error);
    }
}

/// Keeps a browser from running an answer. Answers contain what users have stored, also as HTML and
/// XML, and they have the origin of the console, which keeps its token there. Only the console's
/// own files come with another policy.
fn forbid_scripts(headers: &mut HeaderMap) {
    let sandbox = const { HeaderValue::from_static("sandbox; default-src 'none'") };
    headers
        .entry(header::CONTENT_SECURITY_POLICY)
        .or_insert(sandbox);
    // Otherwise a page could load a text as a script.
    let as_declared = const { HeaderValue::from_static("nosniff") };
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, as_declared);
}

/// The parts of a client's requests that were not read to their end.
#[derive(Debug, Default)]
struct Unread {
    /// The body of the last request.
    body: AtomicBool,
    /// Bytes of a head, or of a body.
    bytes: AtomicBool,
}

impl Unread {
    fn set(&self, is_unread: bool) {
        self.body.store(is_unread, Relaxed);
        self.bytes.store(is_unread, Relaxed);
    }
}

/// The body of a request.
struct Body {
    body: Incoming,
    unread: Arc<Unread>,
}

impl Body {
    fn new(body: Incoming, unread: Arc<Unread>) -> Self {
        unread.set(!body.is_end_stream());
        Self { body, unread }
    }
}

impl HttpBody for Body {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if frame.is_none() || self.body.is_end_stream() {
            self.unread.set(false);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Lets its client read the last answer before it closes.
struct Stream<S> {
    stream: S,
    unread: Arc<Unread>,
    /// Once this side has ended: when the other has to.
    end: Option<Pin<Box<Sleep>>>,
}

impl<S: AsyncRead + Unpin> AsyncRead for Stream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        if buffer.filled().len() > before {
            self.unread.bytes.store(true, Relaxed);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Stream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let end = match &mut this.end {
            Some(end) => end,
            None => {
                ready!(Pin::new(&mut this.stream).poll_shutdown(context))?;
                if !this.unread.bytes.load(Relaxed) {
                    return Poll::Ready(Ok(()));
                }
                this.end.insert(Box::pin(sleep(DRAIN_TIMEOUT)))
            }
        };
        let mut dropped = [MaybeUninit::uninit(); 16 << 10];
        while end.as_mut().poll(context).is_pending() {
            let mut buffer = ReadBuf::uninit(&mut dropped);
            ready!(Pin::new(&mut this.stream).poll_read(context, &mut buffer))?;
            if buffer.filled().is_empty() {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_timeout_of_a_connection_outlasts_all_its_probes() -> io::Result<()> {
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        let stream = TcpStream::connect(listener.local_addr()?).await?;
        prepare(&stream)?;
        let socket = socket2::SockRef::from(&stream);
        let probes = socket.tcp_keepalive_interval()? * socket.tcp_keepalive_retries()?;
        assert!(socket.tcp_user_timeout()? >= Some(socket.tcp_keepalive_time()? + probes));
        Ok(())
    }
}
