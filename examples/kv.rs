//! A replicated key-value service over HTTP: typed commands, snapshots, three processes; with
//! serde, tokio and axum.
//!
//! ```text
//! M=127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103
//! cargo run --example kv -- --id 1 --members $M --http 127.0.0.1:8101 --data /tmp/kv1   # first terminal
//! cargo run --example kv -- --id 2 --members $M --http 127.0.0.1:8102 --data /tmp/kv2   # second
//! cargo run --example kv -- --id 3 --members $M --http 127.0.0.1:8103 --data /tmp/kv3   # third
//! curl -X PUT -d blue 127.0.0.1:8101/keys/sky
//! curl 127.0.0.1:8103/keys/sky
//! ```
//!
//! Any node may be killed at any time: the others continue, and it catches up when it returns.
//!
//! This is the second release of the service: version 1 of its commands adds `Append`. To go
//! through the upgrade, give node 3 `--max-version 0` from its first start, and start it first. It
//! then stands for the first release:
//!
//! ```text
//! curl -d ish 127.0.0.1:8101/keys/sky   # refused; /status of the leader names node 3
//! # Restart node 3 without the option. All nodes switch at one index.
//! curl -d ish 127.0.0.1:8101/keys/sky
//! ```

use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use clap::Parser;
use ringraft::error::{ProposeError, ReadError};
use ringraft::{Batch, CapturedState, Consistency, Index, Member, Node, NodeId, StateMachine};
use serde::{Deserialize, Serialize};

// The state machine: what every node does with the commands, in the same order.

/// A command, stored in the log, as JSON. A later version of this program must still read what an
/// earlier one has written.
#[derive(Serialize, Deserialize)]
enum Command {
    Put { key: String, value: String },
    Delete { key: String },
    Append { key: String, suffix: String },
}

impl Command {
    /// The version of the commands that has introduced it.
    fn version(&self) -> u16 {
        match self {
            Self::Put { .. } | Self::Delete { .. } => 0,
            Self::Append { .. } => 1,
        }
    }
}

/// The value that a command has replaced or deleted, or why nothing was done.
type Outcome = Result<Option<String>, String>;

#[derive(Default)]
struct Store {
    version_in_force: u16,
    /// Shared with the snapshot that is being written: the first change after that copies it.
    values: Arc<BTreeMap<String, String>>,
}

impl Store {
    fn execute(&mut self, command: &[u8]) -> Outcome {
        // Until its version is in force, a command is as unknown here as on a node of an earlier
        // release.
        let command = serde_json::from_slice::<Command>(command).ok();
        let command = command.filter(|command| command.version() <= self.version_in_force);
        let command = command.ok_or("unknown command")?;
        let values = Arc::make_mut(&mut self.values);
        Ok(match command {
            Command::Put { key, value } => values.insert(key, value),
            Command::Delete { key } => values.remove(&key),
            Command::Append { key, suffix } => {
                let value = values.get(&key).cloned().unwrap_or_default();
                values.insert(key, value + &suffix)
            }
        })
    }
}

impl StateMachine for Store {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, reply)) = batch.next() {
            let outcome = self.execute(entry.command);
            if entry.local {
                serde_json::to_writer(reply, &outcome)?; // The caller waits on this node.
            }
        }
        Ok(())
    }

    fn query(&self, key: &[u8], reply: &mut Vec<u8>) {
        let value = std::str::from_utf8(key)
            .ok()
            .and_then(|key| self.values.get(key));
        serde_json::to_writer(reply, &value).expect("text becomes JSON, and memory takes it");
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let (version, values) = (self.version_in_force, self.values.clone());
        Ok(Box::new(move |file| {
            serde_json::to_writer(&mut *file, &*values)?;
            // Until the switch, the first release has to read the snapshot.
            if version > 0 {
                serde_json::to_writer(file, &version)?;
            }
            Ok(())
        }))
    }

    fn restore(&mut self, file: &mut dyn io::Read) -> io::Result<()> {
        let mut json = serde_json::Deserializer::from_reader(io::BufReader::new(file));
        self.values = Arc::new(BTreeMap::deserialize(&mut json)?);
        self.version_in_force = json.into_iter().next().unwrap_or(Ok(0))?;
        Ok(())
    }

    fn newest_version(&self) -> u16 {
        1
    }

    fn version_in_force(&self) -> u16 {
        self.version_in_force
    }

    fn upgrade(&mut self, to: u16, _at: Index) -> io::Result<()> {
        self.version_in_force = to;
        Ok(())
    }
}

// The service: what clients see.

/// The reply to a client, or an HTTP status and a sentence.
type Answer<T> = Result<T, (StatusCode, String)>;

async fn propose(node: &Node, command: Command) -> Answer<Json<Option<String>>> {
    if command.version() > node.version_in_force() {
        let text = "this command works once all nodes are upgraded; try again then";
        return Err((StatusCode::NOT_IMPLEMENTED, text.into()));
    }
    let refuse = |error: ProposeError| {
        if error.definitely_not_applied() {
            // The client may try again.
            (StatusCode::SERVICE_UNAVAILABLE, error.to_string())
        } else {
            (StatusCode::GATEWAY_TIMEOUT, error.to_string())
        }
    };
    let command = serde_json::to_vec(&command).expect("text becomes JSON");
    let reply = node
        .propose(&command)
        .map_err(refuse)?
        .await
        .map_err(refuse)?;
    let outcome: Outcome = serde_json::from_slice(&reply.bytes).map_err(internal)?;
    outcome.map(Json).map_err(internal)
}

fn internal(error: impl ToString) -> (StatusCode, String) {
    (StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
}

async fn put(
    State(node): State<Node>,
    Path(key): Path<String>,
    value: String,
) -> Answer<Json<Option<String>>> {
    propose(&node, Command::Put { key, value }).await
}

async fn append(
    State(node): State<Node>,
    Path(key): Path<String>,
    suffix: String,
) -> Answer<Json<Option<String>>> {
    propose(&node, Command::Append { key, suffix }).await
}

async fn delete(State(node): State<Node>, Path(key): Path<String>) -> Answer<Json<Option<String>>> {
    propose(&node, Command::Delete { key }).await
}

/// Sees every write that any node has acknowledged before.
async fn read(State(node): State<Node>, Path(key): Path<String>) -> Answer<String> {
    let refuse = |error: ReadError| (StatusCode::SERVICE_UNAVAILABLE, error.to_string());
    let pending = node
        .read(key.as_bytes(), Consistency::Linearizable)
        .map_err(refuse)?;
    let reply = pending.await.map_err(refuse)?;
    let value: Option<String> = serde_json::from_slice(&reply.bytes).map_err(internal)?;
    value.ok_or((StatusCode::NOT_FOUND, format!("there is no {key}")))
}

async fn status(State(node): State<Node>) -> String {
    node.status().to_string()
}

/// Serves clients until it is interrupted, or the node has stopped by itself.
async fn serve(node: Node, http: &str) -> io::Result<()> {
    let mut watch = node.watch();
    let routes = Router::new()
        .route(
            "/keys/{key}",
            get(read).put(put).post(append).delete(delete),
        )
        .route("/status", get(status))
        .with_state(node);
    let listener = tokio::net::TcpListener::bind(http).await?;
    let stopped = async move { while watch.changed().await.is_some() {} };
    let over = async {
        tokio::select! {
            () = stopped => {}
            signal = tokio::signal::ctrl_c() => signal.expect("signals can be handled"),
        }
    };
    axum::serve(listener, routes)
        .with_graceful_shutdown(over)
        .await
}

#[derive(Parser)]
struct Options {
    /// This node: 1 for the first member
    #[arg(long)]
    id: u32,
    /// The addresses at which the nodes reach each other, the same list on every node
    #[arg(long, value_delimiter = ',')]
    members: Vec<String>,
    /// The address for clients
    #[arg(long)]
    http: String,
    /// The directory for log and snapshots
    #[arg(long)]
    data: PathBuf,
    /// Takes a snapshot after this many commands
    #[arg(long, default_value_t = 100_000)]
    snapshot_every: u64,
    /// Agrees to no later version of the commands, so that the nodes can return to an earlier
    /// release
    #[arg(long)]
    max_version: Option<u16>,
}

fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt::init();
    let options = Options::parse();
    let members = (1..)
        .zip(&options.members)
        .map(|(id, addr)| Member::voter(NodeId(id), addr));
    // Start and shutdown block, so they are outside of the runtime.
    let node = Node::builder(NodeId(options.id), options.data, members.collect())
        .snapshot_every_entries(options.snapshot_every)
        .max_version(options.max_version.unwrap_or(u16::MAX))
        .start(Store::default())?;
    tokio::runtime::Runtime::new()?.block_on(serve(node.clone(), &options.http))?;
    Ok(node.shutdown()?) // The fault, if it had stopped.
}
