//! Measures servers with Nacos's HTTP interface, or with gRPC (`grpc.rs`): requests per second, and
//! how long one takes.
//!
//! `benches/peers/nacos` starts it. Requests are written to plain sockets, since the servers need
//! the processor.

mod grpc;

use std::fmt::Write;
use std::io;
use std::net::UdpSocket;
use std::process::ExitCode;
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use md5::{Digest, Md5};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Barrier;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};

/// Length of a configuration.
const CONTENT: usize = 1_000;
/// Configurations that a client publishes in turns.
const CONFIGS: usize = 100;
/// Instances of a service.
const PER_SERVICE: usize = 10;
/// Services in the lists.
const SERVICES: usize = 1_000;
/// Instances for which a client sends beats.
const INSTANCES: usize = 100;
/// How often each sends one.
const BEAT_INTERVAL: Duration = Duration::from_secs(5);
/// With this ratio, a client asks for ten lists in nine seconds, and stays a subscriber of them.
const BEATS_PER_LIST: usize = 18;
/// Until the servers have read the requests of all listeners.
const PAUSE: Duration = Duration::from_secs(1);
/// Until other servers have what one was told.
const LIMIT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Operation {
    /// Publishes configurations of 1,000 bytes
    Publish,
    /// Reads configurations
    Get,
    /// Registers ephemeral instances, each once
    Register,
    /// Registers persistent instances, each once
    RegisterPersistent,
    /// Asks for one of 1,000 services with 10 instances each
    List,
    /// Each client waits for one configuration, which is published once a second. A time is that
    /// from the publication to an answer
    Listen,
    /// Each client stands for 100 ephemeral instances that send beats, and asks for lists with the
    /// port of a subscriber
    Beat,
    /// Only by gRPC: each client subscribes to one service, which changes once a second
    Subscribe,
    /// Only by gRPC: each client sends nothing but a health check every 5 s
    Idle,
}

#[derive(Parser)]
struct Args {
    /// The addresses of the servers; the clients take turns
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:8848")]
    server: Vec<String>,
    /// The addresses are those for gRPC
    #[arg(long)]
    grpc: bool,
    #[arg(long, default_value_t = 64)]
    clients: usize,
    #[arg(long, value_enum, default_value_t = Operation::Publish)]
    operation: Operation,
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Part of all names, so that another run has others
    #[arg(long, default_value = "a")]
    name: String,
    /// Threads of this program
    #[arg(long, default_value_t = 1)]
    threads: usize,
}

/// The state that all clients share.
struct Run {
    args: Args,
    /// All clients are at the same point.
    all: Barrier,
    begin: OnceLock<Instant>,
    /// When the configuration was published that all wait for.
    published: Mutex<Instant>,
}

/// A connection that stays open.
struct Client {
    stream: TcpStream,
    /// The answer that was read last, or its begin.
    answer: Vec<u8>,
}

impl Client {
    async fn connect(addr: &str) -> io::Result<Self> {
        let stream = TcpStream::connect(addr).await?;
        stream.set_nodelay(true)?;
        let answer = Vec::with_capacity(8 << 10);
        Ok(Self { stream, answer })
    }

    async fn send(&mut self, request: &str) -> io::Result<()> {
        self.stream.write_all(request.as_bytes()).await
    }

    /// Sends a request and returns the body of its answer.
    async fn call(&mut self, request: &str) -> io::Result<&[u8]> {
        self.send(request).await?;
        match self.answer().await? {
            (200, body) => Ok(&self.answer[body..]),
            (status, body) => {
                let text = String::from_utf8_lossy(&self.answer[body..]);
                let line = request.lines().next().unwrap_or_default();
                Err(io::Error::other(format!("{line}: {status} {text}")))
            }
        }
    }

    /// Reads an answer. Returns its status, and where its body begins.
    async fn answer(&mut self) -> io::Result<(u16, usize)> {
        self.answer.clear();
        loop {
            if self.stream.read_buf(&mut self.answer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if let Some((status, body, length)) = head(&self.answer)?
                && self.answer.len() >= body + length
            {
                return Ok((status, body));
            }
        }
    }

    /// Repeats a request until its answer is as wanted.
    async fn until(&mut self, request: &str, is_wanted: impl Fn(&[u8]) -> bool) -> io::Result<()> {
        let begin = Instant::now();
        loop {
            let outcome = self.call(request).await;
            match outcome {
                Ok(answer) if is_wanted(answer) => return Ok(()),
                Err(error) if begin.elapsed() > LIMIT => return Err(error),
                _ if begin.elapsed() > LIMIT => return Err(io::ErrorKind::TimedOut.into()),
                _ => sleep(Duration::from_millis(20)).await,
            }
        }
    }
}

/// The status of an answer, where its body begins, and how long it is; `None` if the head is not
/// complete.
fn head(answer: &[u8]) -> io::Result<Option<(u16, usize, usize)>> {
    let Some(end) = answer.windows(4).position(|four| four == b"\r\n\r\n") else {
        return Ok(None);
    };
    let wrong = || io::Error::other("no answer of HTTP with a length");
    let head = std::str::from_utf8(&answer[..end]).map_err(|_| wrong())?;
    let mut lines = head.split("\r\n");
    let status = lines.next().and_then(|line| line.split(' ').nth(1));
    let length = lines.find_map(|line| {
        let (name, value) = line.split_once(": ")?;
        name.eq_ignore_ascii_case("content-length").then_some(value)
    });
    let number = |text: Option<&str>| text.and_then(|text| text.parse().ok()).ok_or_else(wrong);
    Ok(Some((number(status)? as u16, end + 4, number(length)?)))
}

/// A request without a body.
fn request(method: &str, path: &str) -> String {
    format!("{method} /nacos/v1/{path} HTTP/1.1\r\nHost: nacos\r\n\r\n")
}

/// A request with a form.
fn form(path: &str, headers: &str, form: &str) -> String {
    let mut text = String::with_capacity(200 + headers.len() + form.len());
    let _ = write!(
        text,
        "POST /nacos/v1/{path} HTTP/1.1\r\nHost: nacos\r\n{headers}Content-Type: application/x-www-form-urlencoded\r\n\
         Content-Length: {}\r\n\r\n",
        form.len()
    );
    text.push_str(form);
    text
}

fn publish(data_id: &str, content: &str) -> String {
    let text = ["dataId=", data_id, "&group=DEFAULT_GROUP&content=", content];
    form("cs/configs", "", &text.concat())
}

fn get(data_id: &str) -> String {
    let path = format!("cs/configs?dataId={data_id}&group=DEFAULT_GROUP");
    request("GET", &path)
}

/// The request of a client that waits for another content than this.
fn listen(data_id: &str, content: &str) -> String {
    let md5 = md5(content);
    let listening = format!("Listening-Configs={data_id}%02DEFAULT_GROUP%02{md5}%01");
    let path = "cs/configs/listener";
    form(path, "Long-Pulling-Timeout: 30000\r\n", &listening)
}

fn md5(content: &str) -> String {
    let digest = Md5::digest(content);
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Another one for each number. The formatter would write the zeros one by one.
fn content(number: usize) -> String {
    let number = number.to_string();
    let mut content = "0".repeat(CONTENT - number.len());
    content.push_str(&number);
    content
}

/// The parameters of an instance.
fn instance(name: &str, number: usize) -> String {
    let (service, port) = (number / PER_SERVICE, 1 + number % PER_SERVICE);
    format!("serviceName=DEFAULT_GROUP%40%40{name}{service}&ip=127.0.0.1&port={port}")
}

fn list(name: &str, service: usize, more: &str) -> String {
    let path = format!("ns/instance/list?serviceName=DEFAULT_GROUP%40%40{name}{service}{more}");
    request("GET", &path)
}

fn has_all_instances(list: &[u8]) -> bool {
    list.windows(5).filter(|five| five == b"\"ip\":").count() == PER_SERVICE
}

impl Run {
    /// Waits for the other clients, and returns when the time is over.
    async fn start(&self) -> Instant {
        self.all.wait().await;
        *self.begin.get_or_init(Instant::now) + Duration::from_secs(self.args.seconds)
    }

    /// Calls with the requests of `next` until the time is over, and returns how long each took.
    async fn repeat(
        &self,
        client: &mut Client,
        mut next: impl FnMut(usize) -> String,
    ) -> io::Result<Vec<Duration>> {
        let end = self.start().await;
        let mut took = Vec::new();
        let mut since = Instant::now();
        while since < end {
            client.call(&next(took.len())).await?;
            let now = Instant::now();
            took.push(now - since);
            since = now;
        }
        Ok(took)
    }

    /// The part of `count` things that a client does.
    fn part(&self, at: usize, count: usize) -> std::iter::StepBy<std::ops::Range<usize>> {
        (at..count).step_by(self.args.clients)
    }

    async fn client(&self, at: usize) -> io::Result<Vec<Duration>> {
        let Args { name, clients, .. } = &self.args;
        let servers = &self.args.server;
        let server = &servers[at % servers.len()];
        if self.args.grpc {
            return grpc::run(self, server, at).await;
        }
        let mut client = Client::connect(server).await?;
        let own = format!("{name}-{at}");
        match self.args.operation {
            Operation::Publish => {
                let next = |count| publish(&format!("{own}-{}", count % CONFIGS), &content(count));
                self.repeat(&mut client, next).await
            }
            Operation::Get => {
                client.call(&publish(&own, &content(at))).await?;
                let get = get(&own);
                client.until(&get, |body| body.len() == CONTENT).await?;
                self.repeat(&mut client, |_| get.clone()).await
            }
            Operation::Register | Operation::RegisterPersistent => {
                let is_ephemeral = self.args.operation == Operation::Register;
                let next = |count| {
                    let instance = instance(name, count * clients + at);
                    let path = format!("ns/instance?{instance}&ephemeral={is_ephemeral}");
                    request("POST", &path)
                };
                self.repeat(&mut client, next).await
            }
            Operation::List => {
                for number in self.part(at, SERVICES * PER_SERVICE) {
                    let path = format!("ns/instance?{}", instance(name, number));
                    client.call(&request("POST", &path)).await?;
                }
                self.all.wait().await;
                for service in self.part(at, SERVICES) {
                    client
                        .until(&list(name, service, ""), has_all_instances)
                        .await?;
                }
                let next = |count| list(name, (count * 7 + at) % SERVICES, "");
                self.repeat(&mut client, next).await
            }
            Operation::Listen => self.listen(&mut client, at).await,
            Operation::Beat => self.beat(&mut client, at).await,
            Operation::Subscribe | Operation::Idle => Err(io::Error::other("this needs --grpc")),
        }
    }

    /// The first client publishes, and the others wait for that.
    async fn listen(&self, client: &mut Client, at: usize) -> io::Result<Vec<Duration>> {
        let (data_id, is_publisher) = (&self.args.name, at == 0);
        if is_publisher {
            client.call(&publish(data_id, &content(0))).await?;
        }
        let is_there = |body: &[u8]| body == content(0).as_bytes();
        client.until(&get(data_id), is_there).await?;
        let mut took = Vec::new();
        for round in 0..self.args.seconds as usize {
            if !is_publisher {
                let request = listen(data_id, &content(round));
                client.send(&request).await?;
            }
            self.all.wait().await;
            if is_publisher {
                sleep(PAUSE).await;
                *self.published.lock().expect("no panic") = Instant::now();
                let publish = publish(data_id, &content(round + 1));
                client.call(&publish).await?;
            } else {
                let (status, body) = client.answer().await?;
                let told = Instant::now();
                if status != 200 || !client.answer[body..].starts_with(data_id.as_bytes()) {
                    return Err(io::Error::other("a listener was not told"));
                }
                took.push(told - *self.published.lock().expect("no panic"));
            }
            self.all.wait().await;
        }
        Ok(took)
    }

    async fn beat(&self, client: &mut Client, at: usize) -> io::Result<Vec<Duration>> {
        let name = &self.args.name;
        let own = at * INSTANCES..(at + 1) * INSTANCES;
        for number in own.clone() {
            let path = format!("ns/instance?{}", instance(name, number));
            client.call(&request("POST", &path)).await?;
        }
        self.all.wait().await;
        if at == 0 {
            println!("all instances are registered");
        }
        let subscriber = UdpSocket::bind("127.0.0.1:0")?;
        let port = subscriber.local_addr()?.port();
        let as_subscriber = format!("&udpPort={port}&clientIP=127.0.0.1");
        let between = BEAT_INTERVAL / INSTANCES as u32;
        let first =
            tokio::time::Instant::now() + between.mul_f64(at as f64 / self.args.clients as f64);
        let mut took = Vec::new();
        for (count, number) in own.cycle().enumerate() {
            let due = between * count as u32;
            if due >= Duration::from_secs(self.args.seconds) {
                break;
            }
            sleep_until(first + due).await;
            let since = Instant::now();
            let path = format!("ns/instance/beat?{}", instance(name, number));
            client.call(&request("PUT", &path)).await?;
            took.push(since.elapsed());
            if count.is_multiple_of(BEATS_PER_LIST) {
                let own_lists = at * INSTANCES / PER_SERVICE;
                let service = own_lists + count / BEATS_PER_LIST % (INSTANCES / PER_SERVICE);
                client.call(&list(name, service, &as_subscriber)).await?;
            }
        }
        Ok(took)
    }
}

/// Runs the clients of one thread, and returns how long each request took.
fn clients(run: &Arc<Run>, thread: usize) -> io::Result<Vec<Duration>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let mut clients = JoinSet::new();
        for at in (thread..run.args.clients).step_by(run.args.threads) {
            let run = run.clone();
            clients.spawn(async move { run.client(at).await });
        }
        let mut all = Vec::new();
        while let Some(took) = clients.join_next().await {
            all.extend(took??);
        }
        Ok(all)
    })
}

fn main() -> ExitCode {
    let args = Args::parse();
    let run = Arc::new(Run {
        all: Barrier::new(args.clients),
        begin: OnceLock::new(),
        published: Mutex::new(Instant::now()),
        args,
    });
    let (results, ended) = mpsc::channel();
    for thread in 0..run.args.threads {
        let (run, results) = (run.clone(), results.clone());
        thread::spawn(move || results.send(clients(&run, thread)));
    }
    drop(results);
    let mut took = Vec::new();
    for result in ended {
        match result {
            Ok(more) => took.extend(more),
            // The other threads end with the process: their clients may wait for those of this one.
            Err(error) => {
                eprintln!("{error}");
                return ExitCode::FAILURE;
            }
        }
    }
    took.sort_unstable();
    let at = |quantile: f64| {
        let at = (took.len() as f64 * quantile) as usize;
        took.get(at).copied().unwrap_or_default()
    };
    let (p50, p99) = (at(0.5), at(0.99));
    let rate = took.len() as f64 / run.args.seconds as f64;
    println!("{rate:.0} requests/s, p50 {p50:?}, p99 {p99:?}");
    ExitCode::SUCCESS
}
