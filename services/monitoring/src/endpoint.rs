//! The HTTP endpoint: `/metrics`, `/healthz` and `/readyz`.
//!
//! It has threads of its own, and reads only what the stages publish. So nothing that a client does
//! here delays the node: a request has a time limit and a maximum size, and the number of
//! connections is limited. Clients that connect and ask nothing cannot keep others out.

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use prometheus_client::encoding::prometheus_text;
use prometheus_client::registry::Registry;

/// Connections at a time. A further one replaces one that has its answer, or the oldest that has
/// not sent its request, or is closed at once.
const MAX_CONNECTIONS: usize = 16;
/// Maximum size of a request.
const MAX_REQUEST_BYTES: usize = 8 << 10;
const MAX_HEADERS: usize = 64;
/// Time limit for receiving a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for sending an answer. Prometheus gives up after 10 seconds by default.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause after the system could not accept a connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

const TEXT: &str = "text/plain; charset=utf-8";

/// An HTTP server for the metrics and the health of this process. Dropping it closes the port.
pub struct Endpoint {
    addr: SocketAddr,
    server: Arc<Server>,
}

struct Server {
    /// `None` while the process starts.
    source: Mutex<Option<Arc<Source>>>,
    connections: Mutex<Connections>,
    /// A connection has ended.
    ended: Condvar,
    is_closed: AtomicBool,
}

#[derive(Default)]
struct Connections {
    count: usize,
    /// The connections that may be closed: first the answered ones, then those with an incomplete
    /// request, the oldest first.
    waiting: VecDeque<Arc<TcpStream>>,
}

/// The sources of the answers: the metrics, and the checks of the probes.
struct Source {
    /// Locked while its text is made, so that memory is needed for one text at a time.
    registry: Mutex<Registry>,
    readiness: Box<dyn Fn() -> Result<(), String> + Send + Sync>,
    liveness: Box<dyn Fn() -> Result<(), String> + Send + Sync>,
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Endpoint {{ {} }}", self.addr)
    }
}

impl Endpoint {
    /// The most descriptors that it uses.
    // The listener, and a connection that is about to be closed.
    pub const MAX_DESCRIPTORS: usize = MAX_CONNECTIONS + 2;

    /// Listens on `addr`, `HOST:PORT`, and answers these requests:
    ///
    /// - `/metrics`: the metrics in the text format of Prometheus.
    /// - `/healthz`: `ok`, as long as the process lives.
    /// - `/readyz`: `ready`, or status 503 and the reason why not.
    ///
    /// Call this before a node is started, which may take long: until [`report`](Self::report) is
    /// called, there are no metrics, and the process is not ready.
    ///
    /// # Errors
    /// The address does not resolve or cannot be used, for example because another process listens
    /// on the port. The error names the address.
    pub fn start(addr: &str) -> io::Result<Self> {
        let failed = |error: io::Error| {
            let text = format!("listening for metrics on {addr}: {error}");
            io::Error::new(error.kind(), text)
        };
        let listener = TcpListener::bind(addr).map_err(failed)?;
        let addr = listener.local_addr()?;
        let server = Arc::new(Server {
            source: Mutex::new(None),
            connections: Mutex::default(),
            ended: Condvar::new(),
            is_closed: AtomicBool::new(false),
        });
        let accepting = server.clone();
        thread("metrics", move || accept(&listener, &accepting))?;
        Ok(Self { addr, server })
    }

    /// Answers from now on with the metrics in `registry`, and with the result of `readiness`, for
    /// example of [`readiness`](crate::readiness()).
    pub fn report(
        &self,
        registry: Registry,
        readiness: impl Fn() -> Result<(), String> + Send + Sync + 'static,
    ) {
        self.report_with_liveness(registry, readiness, || Ok(()));
    }

    /// [`report`](Self::report), and `/healthz` has status 503 while `liveness` fails.
    #[doc(hidden)]
    pub fn report_with_liveness(
        &self,
        registry: Registry,
        readiness: impl Fn() -> Result<(), String> + Send + Sync + 'static,
        liveness: impl Fn() -> Result<(), String> + Send + Sync + 'static,
    ) {
        let source = Source {
            registry: Mutex::new(registry),
            readiness: Box::new(readiness),
            liveness: Box::new(liveness),
        };
        *locked(&self.server.source) = Some(Arc::new(source));
    }

    /// The address on which it listens.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        self.server.is_closed.store(true, Ordering::Release);
        // Wakes the thread that accepts.
        let ip = match self.addr.ip() {
            IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
            ip => ip,
        };
        let _ = TcpStream::connect_timeout(&(ip, self.addr.port()).into(), ACCEPT_PAUSE);
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn thread(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let thread = std::thread::Builder::new().name(name.into());
    thread.spawn(run).map(drop)
}

fn accept(listener: &TcpListener, server: &Arc<Server>) {
    loop {
        let accepted = listener.accept();
        if server.is_closed.load(Ordering::Acquire) {
            return;
        }
        match accepted {
            Ok((stream, _)) => {
                let Some(permit) = ConnectionPermit::take(server, stream) else {
                    continue;
                };
                // Without a thread, the connection is closed.
                let _ = thread("metrics client", move || {
                    let _ = permit.serve(); // The client has gone, or was too slow.
                });
            }
            // No descriptors are left, for example.
            Err(_) => std::thread::sleep(ACCEPT_PAUSE),
        }
    }
}

/// A permit for one of the limited number of connections.
struct ConnectionPermit {
    // Dropped in this order: the descriptor is free before the place is.
    stream: Arc<TcpStream>,
    counted: Counted,
}

/// Counts as a connection until it is dropped.
struct Counted(Arc<Server>);

impl Drop for Counted {
    fn drop(&mut self) {
        locked(&self.0.connections).count -= 1;
        self.0.ended.notify_all();
    }
}

impl ConnectionPermit {
    fn take(server: &Arc<Server>, stream: TcpStream) -> Option<Self> {
        let mut connections = locked(&server.connections);
        while connections.count == MAX_CONNECTIONS {
            // If there is none, all others are being answered.
            let oldest = connections.waiting.pop_front()?;
            let _ = oldest.shutdown(Shutdown::Both); // Its thread ends now.
            connections = server
                .ended
                .wait(connections)
                .unwrap_or_else(PoisonError::into_inner);
        }
        let stream = Arc::new(stream);
        connections.count += 1;
        connections.waiting.push_back(stream.clone());
        drop(connections);
        Some(Self {
            stream,
            counted: Counted(server.clone()),
        })
    }

    /// The connection cannot be replaced any more.
    fn keep(&self) {
        let mut connections = locked(&self.counted.0.connections);
        let is_other = |stream: &Arc<TcpStream>| !Arc::ptr_eq(stream, &self.stream);
        connections.waiting.retain(is_other);
    }

    /// Answers one request, and closes the connection.
    fn serve(&self) -> io::Result<()> {
        let mut stream = Limited::new(&self.stream, REQUEST_TIMEOUT);
        let request = read_request(&mut stream)?;
        self.keep();
        let server = &self.counted.0;
        let (answer, has_body) = match request {
            Request::Get { path } => (server.answer(&path), true),
            Request::Head { path } => (server.answer(&path), false),
            Request::Refused(answer) => (answer, true),
        };
        let Answer {
            status,
            content_type,
            body,
        } = answer;
        let head = format!(
            "HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\nContent-Length: {}\r\nAllow: GET, HEAD\r\nConnection: close\r\n\r\n",
            body.len()
        );
        stream.deadline = Instant::now() + ANSWER_TIMEOUT;
        stream.write_all(head.as_bytes())?;
        if has_body {
            stream.write_all(body.as_bytes())?;
        }
        // It has its answer, so another one may take its place.
        let mut connections = locked(&server.connections);
        connections.waiting.push_front(self.stream.clone());
        drop(connections);
        stream.close()
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.keep();
    }
}

struct Answer {
    status: &'static str,
    content_type: &'static str,
    body: String,
}

impl Answer {
    fn text(status: &'static str, body: impl Into<String>) -> Self {
        Self {
            status,
            content_type: TEXT,
            body: body.into(),
        }
    }
}

impl Server {
    fn answer(&self, path: &str) -> Answer {
        match path.split('?').next().unwrap_or_default() {
            "/metrics" => self.metrics(),
            "/healthz" => match self.source().map_or(Ok(()), |it| (it.liveness)()) {
                Ok(()) => Answer::text("200 OK", "ok\n"),
                Err(reason) => Answer::text("503 Service Unavailable", reason + "\n"),
            },
            "/readyz" => match self.readiness() {
                Ok(()) => Answer::text("200 OK", "ready\n"),
                Err(reason) => {
                    Answer::text("503 Service Unavailable", format!("not ready: {reason}\n"))
                }
            },
            _ => Answer::text(
                "404 Not Found",
                "there are /metrics, /healthz and /readyz\n",
            ),
        }
    }

    fn source(&self) -> Option<Arc<Source>> {
        locked(&self.source).clone()
    }

    fn readiness(&self) -> Result<(), String> {
        let source = self.source().ok_or("the process is starting")?;
        (source.readiness)()
    }

    fn metrics(&self) -> Answer {
        let mut body = String::new();
        let written = self.source().map_or(Ok(()), |source| {
            prometheus_text::encode(&mut body, &locked(&source.registry))
        });
        match written {
            Ok(()) => Answer {
                status: "200 OK",
                content_type: prometheus_text::CONTENT_TYPE,
                body,
            },
            Err(_) => Answer::text("500 Internal Server Error", "a metric cannot be written\n"),
        }
    }
}

enum Request {
    Get { path: String },
    Head { path: String },
    Refused(Answer),
}

fn read_request(stream: &mut Limited<'_>) -> io::Result<Request> {
    let refused = |status, body| Ok(Request::Refused(Answer::text(status, body)));
    let mut bytes = Vec::new();
    loop {
        let mut more = [0; 1024];
        let count = stream.read(&mut more)?;
        if count == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        bytes.extend_from_slice(&more[..count]);
        let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
        let mut request = httparse::Request::new(&mut headers);
        match request.parse(&bytes) {
            Ok(httparse::Status::Complete(_)) => {
                let path = request.path.unwrap_or_default().to_owned();
                return match request.method {
                    Some("GET") => Ok(Request::Get { path }),
                    Some("HEAD") => Ok(Request::Head { path }),
                    _ => refused("405 Method Not Allowed", "only GET and HEAD are possible\n"),
                };
            }
            Ok(httparse::Status::Partial) if bytes.len() < MAX_REQUEST_BYTES => {}
            Ok(httparse::Status::Partial) | Err(httparse::Error::TooManyHeaders) => {
                return refused(
                    "431 Request Header Fields Too Large",
                    "the request is too long\n",
                );
            }
            Err(_) => return refused("400 Bad Request", "this is no HTTP request\n"),
        }
    }
}

/// A connection whose reads and writes have one deadline together, so that sending a byte now and
/// then does not help.
struct Limited<'a> {
    stream: &'a TcpStream,
    deadline: Instant,
}

impl<'a> Limited<'a> {
    fn new(stream: &'a TcpStream, limit: Duration) -> Self {
        let deadline = Instant::now() + limit;
        Self { stream, deadline }
    }

    fn left(&self) -> io::Result<Option<Duration>> {
        match self.deadline.saturating_duration_since(Instant::now()) {
            Duration::ZERO => Err(ErrorKind::TimedOut.into()),
            left => Ok(Some(left)),
        }
    }

    /// Waits until the client has the answer: closing a connection with unread input would discard
    /// the bytes still in flight.
    fn close(mut self) -> io::Result<()> {
        self.stream.shutdown(Shutdown::Write)?;
        self.deadline = self.deadline.min(Instant::now() + REQUEST_TIMEOUT);
        while self.read(&mut [0; 1024])? > 0 {}
        Ok(())
    }
}

impl Read for Limited<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.set_read_timeout(self.left()?)?;
        self.stream.read(buffer)
    }
}

impl Write for Limited<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.set_write_timeout(self.left()?)?;
        self.stream.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn get(addr: SocketAddr, path: &str) -> io::Result<String> {
        let mut stream = TcpStream::connect(addr)?;
        write!(stream, "GET {path} HTTP/1.1\r\n\r\n")?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        Ok(answer)
    }

    #[test]
    fn silent_connections_keep_nobody_out() {
        let endpoint = Endpoint::start("127.0.0.1:0").expect("a free port");
        let connect = |_| TcpStream::connect(endpoint.addr()).expect("it listens");
        let silent: Vec<TcpStream> = (0..3 * MAX_CONNECTIONS).map(connect).collect();
        for _ in 0..MAX_CONNECTIONS {
            let answer = get(endpoint.addr(), "/healthz").expect("an answer");
            assert!(answer.starts_with("HTTP/1.1 200 OK"), "{answer}");
        }
        drop(silent);
    }

    #[test]
    fn clients_that_do_not_close_keep_nobody_out() {
        let endpoint = Endpoint::start("127.0.0.1:0").expect("a free port");
        let ask = |_| {
            let mut stream = TcpStream::connect(endpoint.addr()).expect("it listens");
            write!(stream, "GET /healthz HTTP/1.1\r\n\r\n").expect("sent");
            stream
        };
        let mut open: Vec<TcpStream> = (0..MAX_CONNECTIONS).map(ask).collect();
        for stream in &mut open {
            stream.read_exact(&mut [0; 15]).expect("an answer");
        }
        for _ in 0..MAX_CONNECTIONS {
            let answer = get(endpoint.addr(), "/healthz").expect("an answer");
            assert!(answer.starts_with("HTTP/1.1 200 OK"), "{answer}");
        }
    }
}
