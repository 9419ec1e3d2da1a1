//! The operations of `main.rs` by gRPC. Each client has a connection with its stream for pushes, as
//! Nacos's clients have.

use std::io;
use std::time::{Duration, Instant};

use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use prost::Message;
use prost::bytes::{Buf, Bytes, BytesMut};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::{sleep, sleep_until};

use crate::{CONFIGS, LIMIT, Operation, PAUSE, PER_SERVICE, Run, content, md5};

/// How often an idle client of Nacos checks its connection.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// More clients that connect at once would overflow a server's backlog.
static CONNECTING: Semaphore = Semaphore::const_new(100);

#[derive(Message)]
struct Payload {
    #[prost(message, required, tag = "2")]
    metadata: Metadata,
    #[prost(message, required, tag = "3")]
    body: Any,
}

#[derive(Message)]
struct Metadata {
    #[prost(string, tag = "3")]
    kind: String,
}

#[derive(Message)]
struct Any {
    /// JSON. Protobuf encodes text as it encodes bytes.
    #[prost(string, tag = "2")]
    json: String,
}

/// The type of a message, and its JSON.
type Request = (&'static str, String);

fn frame(kind: &str, json: String) -> Bytes {
    let (metadata, body) = (Metadata { kind: kind.into() }, Any { json });
    let payload = Payload { metadata, body };
    let mut frame = Vec::with_capacity(5 + payload.encoded_len());
    frame.push(0);
    frame.extend((payload.encoded_len() as u32).to_be_bytes());
    payload.encode(&mut frame).expect("a vector grows");
    frame.into()
}

/// The messages of a stream.
struct Messages(RecvStream, BytesMut);

impl Messages {
    async fn of(response: ResponseFuture) -> io::Result<Self> {
        let body = response.await.map_err(io::Error::other)?.into_body();
        Ok(Self(body, BytesMut::new()))
    }

    async fn next(&mut self) -> io::Result<Payload> {
        loop {
            let length = self.1.get(1..5).map(|mut it| 5 + it.get_u32() as usize);
            if let Some(length) = length.filter(|length| *length <= self.1.len()) {
                return Ok(Payload::decode(&self.1.split_to(length)[5..])?);
            }
            let piece = self.0.data().await.ok_or(io::ErrorKind::UnexpectedEof)?;
            let piece = piece.map_err(io::Error::other)?;
            let released = self.0.flow_control().release_capacity(piece.len());
            released.map_err(io::Error::other)?;
            self.1.extend_from_slice(&piece);
        }
    }
}

struct Client {
    http: SendRequest<Bytes>,
    acknowledgements: SendStream<Bytes>,
    pushes: Messages,
}

async fn open(
    http: &SendRequest<Bytes>,
    uri: &'static str,
) -> io::Result<(ResponseFuture, SendStream<Bytes>)> {
    let request = http::Request::post(http::Uri::from_static(uri))
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    let request = request.body(()).map_err(io::Error::other)?;
    let mut http = http.clone().ready().await.map_err(io::Error::other)?;
    http.send_request(request, false).map_err(io::Error::other)
}

impl Client {
    async fn connect(addr: &str) -> io::Result<Self> {
        let _turn = CONNECTING.acquire().await;
        let socket = TcpStream::connect(addr).await?;
        socket.set_nodelay(true)?;
        let handshake = h2::client::handshake(socket).await;
        let (http, connection) = handshake.map_err(io::Error::other)?;
        tokio::spawn(connection);
        let uri = "http://nacos/BiRequestStream/requestBiStream";
        let (response, mut acknowledgements) = open(&http, uri).await?;
        let setup = r#"{"clientVersion":"driver","labels":{"source":"sdk"}}"#;
        let setup = frame("ConnectionSetupRequest", setup.into());
        (acknowledgements.send_data(setup, false)).map_err(io::Error::other)?;
        let client = Self {
            http,
            acknowledgements,
            pushes: Messages::of(response).await?,
        };
        // It is refused until the server has read the set-up.
        let any = ("ServiceListRequest", r#"{"pageNo":1,"pageSize":1}"#.into());
        client.until(&any, "").await?;
        Ok(client)
    }

    /// Returns the JSON of an answer that reports success.
    async fn call(&self, (kind, json): Request) -> io::Result<String> {
        let (response, mut body) = open(&self.http, "http://nacos/Request/request").await?;
        (body.send_data(frame(kind, json), true)).map_err(io::Error::other)?;
        let mut messages = Messages::of(response).await?;
        let answer = messages.next().await?.body.json;
        messages.0.trailers().await.map_err(io::Error::other)?;
        if answer.contains(r#""resultCode":200"#) {
            Ok(answer)
        } else {
            Err(io::Error::other(format!("{kind}: {answer}")))
        }
    }

    /// Repeats a request until its answer has this text.
    async fn until(&self, request: &Request, text: &str) -> io::Result<()> {
        let begin = Instant::now();
        loop {
            match self.call(request.clone()).await {
                Ok(answer) if answer.contains(text) => return Ok(()),
                Err(error) if begin.elapsed() > LIMIT => return Err(error),
                _ if begin.elapsed() > LIMIT => return Err(io::ErrorKind::TimedOut.into()),
                _ => sleep(Duration::from_millis(20)).await,
            }
        }
    }

    fn acknowledge(&mut self, push: &Payload) -> io::Result<()> {
        let rest = push.body.json.split(r#""requestId":""#).nth(1);
        let id = rest.and_then(|it| it.split('"').next()).unwrap_or_default();
        let kind = push.metadata.kind.replace("Request", "Response");
        let json = format!(r#"{{"resultCode":200,"requestId":"{id}"}}"#);
        (self.acknowledgements.send_data(frame(&kind, json), false)).map_err(io::Error::other)
    }
}

fn config(data_id: &str) -> String {
    format!(r#""dataId":"{data_id}","group":"DEFAULT_GROUP","tenant":"""#)
}

fn publish(data_id: &str, content: &str) -> Request {
    let config = config(data_id);
    let json = format!(r#"{{{config},"content":"{content}","additionMap":{{}}}}"#);
    ("ConfigPublishRequest", json)
}

fn query(data_id: &str) -> Request {
    ("ConfigQueryRequest", format!("{{{}}}", config(data_id)))
}

fn listen(data_id: &str, content: &str) -> Request {
    let (config, md5) = (config(data_id), md5(content));
    let json = format!(r#"{{"listen":true,"configListenContexts":[{{{config},"md5":"{md5}"}}]}}"#);
    ("ConfigBatchListenRequest", json)
}

fn service(name: &str) -> String {
    format!(r#""namespace":"public","groupName":"DEFAULT_GROUP","serviceName":"{name}""#)
}

fn register(name: &str, port: usize) -> Request {
    let service = service(name);
    let state = r#""weight":1.0,"healthy":true,"enabled":true,"ephemeral":true,"metadata":{}"#;
    let instance = format!(r#"{{"ip":"127.0.0.1","port":{port},{state}}}"#);
    let json = format!(r#"{{{service},"type":"registerInstance","instance":{instance}}}"#);
    ("InstanceRequest", json)
}

/// The work of one client. Returns how long each request took.
pub(crate) async fn run(run: &Run, server: &str, at: usize) -> io::Result<Vec<Duration>> {
    let client = Client::connect(server).await?;
    let (name, own) = (&run.args.name, format!("{}-{at}", run.args.name));
    match run.args.operation {
        Operation::Publish => {
            let next = |count| publish(&format!("{own}-{}", count % CONFIGS), &content(count));
            repeat(run, &client, next).await
        }
        Operation::Get => {
            client.call(publish(&own, &content(at))).await?;
            let query = query(&own);
            client.until(&query, &content(at)).await?;
            repeat(run, &client, |_| query.clone()).await
        }
        Operation::Register => {
            // A new cluster may refuse the first ones.
            client.until(&register(&own, 1), "").await?;
            let next = |count| {
                let number = count * run.args.clients + at;
                let service = format!("{name}{}", number / PER_SERVICE);
                register(&service, 1 + number % PER_SERVICE)
            };
            repeat(run, &client, next).await
        }
        Operation::Listen | Operation::Subscribe if at == 0 => change(run, &client).await,
        Operation::Listen | Operation::Subscribe => hear(run, client).await,
        Operation::Idle => idle(run, &client, at).await,
        _ => Err(io::Error::other("this operation is only for HTTP")),
    }
}

async fn repeat(
    run: &Run,
    client: &Client,
    mut next: impl FnMut(usize) -> Request,
) -> io::Result<Vec<Duration>> {
    let end = run.start().await;
    let (mut took, mut since) = (Vec::new(), Instant::now());
    while since < end {
        client.call(next(took.len())).await?;
        let now = Instant::now();
        took.push(now - since);
        since = now;
    }
    // The first connections that close would cause work while others are still measured.
    run.all.wait().await;
    Ok(took)
}

/// Changes the configuration or the service once in each round.
async fn change(run: &Run, client: &Client) -> io::Result<Vec<Duration>> {
    let request = |round| match run.args.operation {
        Operation::Listen => publish(&run.args.name, &content(round)),
        _ => register(&run.args.name, 100 + round),
    };
    client.until(&request(0), "").await?;
    for round in 0..run.args.seconds as usize {
        run.all.wait().await;
        sleep(PAUSE).await;
        *run.published.lock().expect("no panic") = Instant::now();
        client.call(request(round + 1)).await?;
        run.all.wait().await;
    }
    Ok(Vec::new())
}

/// Waits for the push of each round. It acknowledges and reads the change once all clients have
/// theirs.
async fn hear(run: &Run, mut client: Client) -> io::Result<Vec<Duration>> {
    let (name, mut took) = (&run.args.name, Vec::new());
    let is_listener = run.args.operation == Operation::Listen;
    let port = |round| format!(r#""port":{}"#, 100 + round);
    if !is_listener {
        let json = format!(r#"{{{},"subscribe":true,"clusters":""}}"#, service(name));
        (client.until(&("SubscribeServiceRequest", json), &port(0))).await?;
    }
    for round in 0..run.args.seconds as usize {
        let wanted = if is_listener {
            client.until(&query(name), &content(round)).await?;
            client.call(listen(name, &content(round))).await?;
            name.clone()
        } else {
            port(round + 1)
        };
        let ready = Instant::now();
        run.all.wait().await;
        let push = loop {
            let push = client.pushes.next().await?;
            let published = *run.published.lock().expect("no panic");
            if published > ready && push.body.json.contains(&wanted) {
                took.push(published.elapsed());
                break push;
            }
            client.acknowledge(&push)?;
        };
        run.all.wait().await;
        client.acknowledge(&push)?;
    }
    Ok(took)
}

async fn idle(run: &Run, client: &Client, at: usize) -> io::Result<Vec<Duration>> {
    let end = run.start().await;
    if at == 0 {
        println!("all clients are connected");
    }
    let mut due = Instant::now() + CHECK_INTERVAL.mul_f64(at as f64 / run.args.clients as f64);
    let mut took = Vec::new();
    while due < end {
        sleep_until(due.into()).await;
        client.call(("HealthCheckRequest", "{}".into())).await?;
        took.push(due.elapsed());
        due += CHECK_INTERVAL;
    }
    run.all.wait().await;
    Ok(took)
}
