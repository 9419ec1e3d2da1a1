//! A sharded key-value store whose state is on disk: each shard is a Raft group with a redb
//! database.
//!
//! ```text
//! cargo run --release --example store -- --id 1 --dir /tmp/store-1 --listen 127.0.0.1:8101 \
//!     --peers 127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103          # the same for 2 and 3
//! printf 'set colour red\nget colour\nscan col\ndel colour\n' | nc -N 127.0.0.1 8101
//! ```
//!
//! A transaction of the database runs until the next checkpoint or scan. A scan reads on its
//! client's thread, beside the commands. Any commit may outlive the process, so each has the
//! library's changes, which tell a start where to go on. The state is copied only for a follower
//! that has fallen behind the log, or for a backup.
//!
//! To restore a shard: `ringraft admin delete-group --close`, then `restore-group --generation 1`;
//! then stop each node, remove `shard-N.redb`, and start it.

use std::error::Error;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use clap::Parser;
use redb::{
    Database, Durability, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction,
};
use ringraft::machine::{Checkpoint, CheckpointFlush, DurableState, Service};
use ringraft::{
    Batch, CapturedState, Consistency, Host, Index, Member, Node, NodeId, StateMachine,
};

const ITEMS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("items");
const CHECKPOINT: TableDefinition<'_, (), &[u8]> = TableDefinition::new("checkpoint");
const CHANGES: TableDefinition<'_, Index, &[u8]> = TableDefinition::new("changes");
/// The longest request.
const MAX_LINE: u64 = 64 << 10;

#[derive(Parser)]
#[command(
    about = "A sharded key-value store on redb. Requests are lines: set KEY VALUE, get KEY, del KEY, scan PREFIX"
)]
struct Args {
    /// This node: its position in --peers, from 1.
    #[arg(long)]
    id: u32,
    /// The raft addresses of all nodes.
    #[arg(long, required = true, value_delimiter = ',')]
    peers: Vec<String>,
    /// The address for clients.
    #[arg(long)]
    listen: String,
    /// The directory for logs and databases.
    #[arg(long)]
    dir: PathBuf,
    /// The number of shards: the same on all nodes, and at every start.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=256))]
    shards: u32,
    /// The cache of each shard's database, in MiB.
    #[arg(long, default_value_t = 32)]
    cache_mib: u16,
    /// A shard saves a checkpoint, and compacts its log, after so many KiB of it.
    #[arg(long, default_value_t = 32 << 10)]
    checkpoint_kib: u32,
    /// This node has lost its directory, and gets all shards from the others.
    #[arg(long)]
    rejoin: bool,
}

/// The state machine of one shard.
pub(crate) struct Shard {
    /// Has all entries since the last commit. `None` after an error, which stops the node.
    transaction: Option<WriteTransaction>,
    database: Arc<Database>,
    /// Commits since the last flush.
    unflushed: u32,
}

/// A shard, as the threads of clients use it.
struct Handle {
    node: Node,
    database: Arc<Database>,
}

fn failed(error: impl ToString) -> io::Error {
    io::Error::other(error.to_string())
}

/// The first word, and the rest.
fn word(line: &[u8]) -> (&[u8], &[u8]) {
    let mut parts = line.splitn(2, |byte| *byte == b' ');
    (
        parts.next().unwrap_or_default(),
        parts.next().unwrap_or_default(),
    )
}

impl Shard {
    pub(crate) fn new(database: Database) -> io::Result<Self> {
        let transaction = Some(database.begin_write().map_err(failed)?);
        Ok(Self {
            transaction,
            database: database.into(),
            unflushed: 0,
        })
    }

    fn transaction(&self) -> io::Result<&WriteTransaction> {
        self.transaction
            .as_ref()
            .ok_or_else(|| failed("a commit has failed"))
    }

    /// Commits the transaction, and begins the next one.
    fn commit(&mut self, flushes: bool) -> io::Result<()> {
        let transaction = self.transaction.take();
        let mut transaction = transaction.ok_or_else(|| failed("a commit has failed"))?;
        transaction.open_table(ITEMS).map_err(failed)?; // Creates it for the readers.
        if flushes {
            // Otherwise a start after a crash reads the whole database.
            transaction.set_quick_repair(true);
            self.unflushed = 0;
        } else {
            transaction
                .set_durability(Durability::None)
                .map_err(failed)?;
            self.unflushed += 1;
        }
        transaction.commit().map_err(failed)?;
        self.transaction = Some(self.database.begin_write().map_err(failed)?);
        Ok(())
    }

    fn get(&self, key: &[u8]) -> io::Result<Vec<u8>> {
        let items = self.transaction()?.open_table(ITEMS).map_err(failed)?;
        let value = items.get(key).map_err(failed)?;
        Ok(value.map_or(b"none".into(), |value| [b"value ", value.value()].concat()))
    }
}

impl StateMachine for Shard {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        let mut items = self.transaction()?.open_table(ITEMS).map_err(failed)?;
        while let Some((entry, reply)) = batch.next() {
            let (verb, rest) = word(entry.command);
            let (key, value) = word(rest);
            let before = match verb {
                b"set" => items.insert(key, value),
                _ => items.remove(key),
            };
            let existed = before.map_err(failed)?.is_some();
            reply.extend_from_slice(if existed { b"ok 1" } else { b"ok 0" });
        }
        Ok(())
    }

    fn query(&self, key: &[u8], reply: &mut Vec<u8>) {
        reply.extend(
            self.get(key)
                .unwrap_or_else(|error| format!("error {error}").into()),
        );
    }

    fn publish_view(&mut self) -> io::Result<()> {
        // Only a flush lets redb reuse the pages that commits have freed.
        self.commit(self.unflushed >= 256)
    }

    /// A checkpoint was saved just before, so a reader sees the whole state. It streams the items
    /// while later commands are applied.
    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let reader = self.database.begin_read().map_err(failed)?;
        Ok(Box::new(move |out| {
            for item in reader
                .open_table(ITEMS)
                .map_err(failed)?
                .iter()
                .map_err(failed)?
            {
                let (key, value) = item.map_err(failed)?;
                for bytes in [key.value(), value.value()] {
                    out.write_all(&(bytes.len() as u32).to_le_bytes())?;
                    out.write_all(bytes)?;
                }
            }
            Ok(())
        }))
    }

    /// The checkpoint that follows commits it.
    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.transaction = None; // Aborts it: redb deletes no table that has uncommitted pages.
        let transaction = self
            .transaction
            .insert(self.database.begin_write().map_err(failed)?);
        let mut from = BufReader::new(from);
        transaction.delete_table(ITEMS).map_err(failed)?;
        let mut items = transaction.open_table(ITEMS).map_err(failed)?;
        while !from.fill_buf()?.is_empty() {
            let (key, value) = (read_bytes(&mut from)?, read_bytes(&mut from)?);
            items.insert(&key[..], &value[..]).map_err(failed)?;
        }
        Ok(())
    }

    fn durable(&mut self) -> Option<&mut dyn DurableState> {
        Some(self)
    }

    fn service(&self) -> Service {
        Service {
            name: "store",
            version: 1,
        }
    }
}

fn read_bytes(from: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut len = [0; 4];
    from.read_exact(&mut len)?;
    let mut bytes = vec![0; u32::from_le_bytes(len) as usize];
    from.read_exact(&mut bytes)?;
    Ok(bytes)
}

impl DurableState for Shard {
    fn save_checkpoint(&mut self, checkpoint: Checkpoint) -> io::Result<Option<CheckpointFlush>> {
        let mut table = self.transaction()?.open_table(CHECKPOINT).map_err(failed)?;
        table
            .insert((), &checkpoint.to_bytes()[..])
            .map_err(failed)?;
        let mut changes = self.transaction()?.open_table(CHANGES).map_err(failed)?;
        while changes.pop_last().map_err(failed)?.is_some() {}
        drop((table, changes));
        self.commit(true).map(|()| None)
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        let table = self.transaction()?.open_table(CHECKPOINT).map_err(failed)?;
        let bytes = table.get(()).map_err(failed)?;
        bytes
            .map(|bytes| Checkpoint::from_bytes(bytes.value()))
            .transpose()
    }

    fn save_changes(&mut self, index: Index, changes: &[u8]) -> io::Result<()> {
        let mut table = self.transaction()?.open_table(CHANGES).map_err(failed)?;
        table.insert(index, changes).map(drop).map_err(failed)
    }

    fn load_changes(&mut self) -> io::Result<Option<Vec<Vec<u8>>>> {
        let table = self.transaction()?.open_table(CHANGES).map_err(failed)?;
        let mut all = Vec::new();
        for item in table.iter().map_err(failed)? {
            all.push(item.map_err(failed)?.1.value().to_vec());
        }
        Ok(Some(all))
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let args = Args::parse();
    tracing_subscriber::fmt()
        .with_writer(io::stderr)
        .with_ansi(false)
        .init();
    let members = (1..)
        .zip(&args.peers)
        .map(|(id, addr)| Member::voter(NodeId(id), addr));
    let members: Vec<Member> = members.collect();
    let own = members.iter().find(|member| member.id.0 == args.id);
    let own = own.ok_or("--id is no position in --peers")?;
    // Another number of shards would look for keys in the wrong ones. With it in the name,
    // directories and peers refuse that.
    let cluster = format!("store of {} shards", args.shards);
    (DirBuilder::new().recursive(true).mode(0o700)).create(&args.dir)?;
    let host = Host::builder(own.id, args.dir.join("raft"), &own.addr, cluster).start()?;
    host.spread_leaders(true)?;
    let open = |shard: u32| -> Result<Handle, Box<dyn Error>> {
        let group = host
            .group(shard, members.clone())
            .one_of_many()
            .own_apply_thread(true) // A commit of one database delays no other shard.
            .snapshot_every_bytes(u64::from(args.checkpoint_kib) << 10)
            .trailing_entries(100)
            .rejoin_with_empty_dir(args.rejoin);
        let database = open_database(
            &args.dir.join(format!("shard-{shard}.redb")),
            args.cache_mib,
        )?;
        let shard = Shard::new(database)?;
        let database = shard.database.clone();
        let node = group.start(shard)?;
        Ok(Handle { node, database })
    };
    let shards = (0..args.shards).map(open).collect::<Result<Vec<_>, _>>()?;
    let listener = TcpListener::bind(&args.listen)?;
    thread::scope(|scope| {
        for client in listener.incoming().flatten() {
            scope.spawn(|| serve(client, &shards));
        }
    });
    Ok(())
}

/// A new database gets its name only when it is complete: redb does not open one whose creation was
/// interrupted.
fn open_database(path: &Path, cache_mib: u16) -> Result<Database, Box<dyn Error>> {
    if !path.exists() {
        let new = path.with_extension("new");
        let mut options = File::options();
        options.write(true).create(true).truncate(true);
        options.mode(0o600).open(&new)?;
        Database::create(&new)?;
        fs::rename(&new, path)?;
        File::open(path.with_file_name("."))?.sync_all()?;
    }
    // An existing file may be open to others. Only its owner can change that.
    let _ = fs::set_permissions(path, Permissions::from_mode(0o600));
    Ok(Database::builder()
        .set_cache_size(usize::from(cache_mib) << 20)
        .open(path)?)
}

fn serve(client: TcpStream, shards: &[Handle]) -> io::Result<()> {
    let (mut requests, mut line) = (BufReader::new(&client), Vec::new());
    while requests
        .by_ref()
        .take(MAX_LINE)
        .read_until(b'\n', &mut line)?
        > 0
    {
        let Some(request) = line.strip_suffix(b"\n") else {
            return writeln!(
                &client,
                "error a request is a line of at most {MAX_LINE} bytes"
            );
        };
        let mut reply =
            execute(request, shards).unwrap_or_else(|error| format!("error {error}").into());
        reply.push(b'\n');
        (&client).write_all(&reply)?;
        line.clear();
    }
    Ok(())
}

fn execute(request: &[u8], shards: &[Handle]) -> Result<Vec<u8>, Box<dyn Error>> {
    let (verb, rest) = word(request);
    let (key, _) = word(rest);
    let shard = &shards[crc32c::crc32c(key) as usize % shards.len()].node;
    let reply = match verb {
        b"set" | b"del" => shard.propose(request)?.wait()?,
        // A node that is far behind says so at once, and the client can ask another one.
        b"get" => shard
            .with_max_lag(10_000)
            .read(key, Consistency::Linearizable)?
            .wait()?,
        b"scan" => return scan(key, shards),
        _ => return Err("the requests are: set KEY VALUE, get KEY, del KEY, scan PREFIX".into()),
    };
    Ok(reply.bytes)
}

/// Counts the keys with this prefix, and the bytes of their values. Each shard is read as of one
/// moment.
fn scan(prefix: &[u8], shards: &[Handle]) -> Result<Vec<u8>, Box<dyn Error>> {
    let (mut keys, mut bytes) = (0_u64, 0);
    for Handle { node, database } in shards {
        let node = node.with_max_lag(10_000);
        let guard = node.read_guard(Consistency::Linearizable)?.wait()?;
        for item in database.begin_read()?.open_table(ITEMS)?.range(prefix..)? {
            let (key, value) = item?;
            if !key.value().starts_with(prefix) {
                break;
            }
            if guard.blocks_restore() {
                return Err("this node has to catch up: ask another one".into());
            }
            (keys, bytes) = (keys + 1, bytes + value.value().len());
        }
    }
    Ok(format!("keys {keys} bytes {bytes}").into())
}
