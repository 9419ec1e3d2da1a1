//! Sessions, timers and outputs on a database that commits each batch, as most do.
//!
//! ```text
//! cargo run --example bookings
//! ```
//!
//! A client holds a seat for a second, or until its session ends. The node crashes meanwhile, and
//! goes on without applying any command again: the library's changes are in the same transactions
//! as the seats. A cluster also needs `snapshot` and `restore`, as in `store.rs`.

use std::error::Error;
use std::io;
use std::path::Path;
use std::time::Duration;

use redb::{Database, ReadableTable, TableDefinition, WriteTransaction};
use ringraft::feed::{FeedEvent, Position};
use ringraft::machine::{Checkpoint, CheckpointFlush, DurableState, SessionEnd};
use ringraft::session::{Session, SessionLimits, Sessions};
use ringraft::{Batch, Consistency, Index, Member, Node, NodeId, StateMachine};

/// The session that holds each seat.
const SEATS: TableDefinition<'_, u8, u64> = TableDefinition::new("seats");
const CHECKPOINT: TableDefinition<'_, (), &[u8]> = TableDefinition::new("checkpoint");
const CHANGES: TableDefinition<'_, Index, &[u8]> = TableDefinition::new("changes");
const TIMEOUT: Duration = Duration::from_secs(60);

type Fallible<T> = Result<T, Box<dyn Error>>;

struct Bookings {
    /// Has all writes since the last save. `None` after an error, which stops the node.
    transaction: Option<WriteTransaction>,
    database: Database,
    /// `end_session` cannot return an error, so the call after it does.
    failure: Option<io::Error>,
}

fn failed(error: impl ToString) -> io::Error {
    io::Error::other(error.to_string())
}

impl Bookings {
    fn with<T>(&self, work: impl FnOnce(&WriteTransaction) -> Fallible<T>) -> io::Result<T> {
        let transaction = self.transaction.as_ref();
        work(transaction.ok_or_else(|| failed("a commit has failed"))?).map_err(failed)
    }

    fn commit(&mut self) -> io::Result<()> {
        self.failure.take().map_or(Ok(()), Err)?;
        if let Some(transaction) = self.transaction.take() {
            transaction.commit().map_err(failed)?;
        }
        self.transaction = Some(self.database.begin_write().map_err(failed)?);
        Ok(())
    }
}

impl StateMachine for Bookings {
    /// A command is the number of a seat.
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        self.failure.take().map_or(Ok(()), Err)?;
        self.with(|transaction| {
            let mut seats = transaction.open_table(SEATS)?;
            while let Some((entry, reply)) = batch.next() {
                match (entry.timer, entry.session, entry.command) {
                    (Some(seat), ..) => {
                        seats.remove(seat as u8)?;
                        batch.emit(format!("seat {seat} is free").as_bytes());
                    }
                    (_, Some(session), &[seat]) if seats.get(seat)?.is_none() => {
                        seats.insert(seat, session)?;
                        reply.extend_from_slice(b"held");
                        batch.set_timer_after(seat.into(), Duration::from_secs(1));
                        batch.emit(format!("seat {seat} is held").as_bytes());
                    }
                    _ => reply.extend_from_slice(b"refused"),
                }
            }
            Ok(())
        })
    }

    fn end_session(&mut self, end: &mut SessionEnd<'_>) {
        let session = end.session;
        let freed = self.with(|transaction| {
            for item in transaction
                .open_table(SEATS)?
                .extract_if(|_, holder| holder == session)?
            {
                let seat = item?.0.value();
                end.cancel_timer(seat.into());
                end.emit(format!("seat {seat} is free").as_bytes());
            }
            Ok(())
        });
        self.failure = self.failure.take().or(freed.err());
    }

    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        let text = match self.with(|it| Ok(it.open_table(SEATS)?.iter()?.count())) {
            Ok(count) => format!("{count} seats are held"),
            Err(error) => format!("error: {error}"),
        };
        reply.extend_from_slice(text.as_bytes());
    }

    fn durable(&mut self) -> Option<&mut dyn DurableState> {
        Some(self)
    }
}

impl DurableState for Bookings {
    fn save_changes(&mut self, index: Index, changes: &[u8]) -> io::Result<()> {
        self.with(|transaction| {
            transaction.open_table(CHANGES)?.insert(index, changes)?;
            Ok(())
        })?;
        self.commit()
    }

    fn save_checkpoint(&mut self, checkpoint: Checkpoint) -> io::Result<Option<CheckpointFlush>> {
        self.with(|transaction| {
            transaction
                .open_table(CHECKPOINT)?
                .insert((), &checkpoint.to_bytes()[..])?;
            let mut changes = transaction.open_table(CHANGES)?;
            while changes.pop_last()?.is_some() {}
            Ok(())
        })?;
        self.commit().map(|()| None)
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        self.with(
            |transaction| match transaction.open_table(CHECKPOINT)?.get(())? {
                Some(bytes) => Ok(Some(Checkpoint::from_bytes(bytes.value())?)),
                None => Ok(None),
            },
        )
    }

    fn load_changes(&mut self) -> io::Result<Option<Vec<Vec<u8>>>> {
        self.with(|transaction| {
            let mut all = Vec::new();
            for item in transaction.open_table(CHANGES)?.iter()? {
                all.push(item?.1.value().to_vec());
            }
            Ok(Some(all))
        })
    }
}

fn start(dir: &Path) -> Fallible<Node> {
    let database = Database::create(dir.join("bookings.redb"))?;
    let bookings = Bookings {
        transaction: Some(database.begin_write()?),
        database,
        failure: None,
    };
    let limits = SessionLimits::default().with_expire_after(TIMEOUT);
    let members = vec![Member::voter(NodeId(1), "127.0.0.1:7100")];
    let node = Node::builder(NodeId(1), dir.join("raft"), members)
        .listener(std::net::TcpListener::bind("127.0.0.1:0")?) // No peer will connect.
        .start(Sessions::new(bookings, limits))?;
    Ok(node)
}

fn main() -> Fallible<()> {
    let dir = tempfile::tempdir()?;
    let node = start(dir.path())?;
    let mut session = Session::open([node.clone()], TIMEOUT)?;
    session.propose(&[7])?;
    node.abort();

    let node = start(dir.path())?;
    *session.nodes() = vec![node.clone()];
    session.keep_alive_every(TIMEOUT / 3);
    let mut feed = node.subscribe_at(Position::at(1))?;
    let mut print_outputs = |mut count: usize| -> Fallible<()> {
        while count > 0 {
            for item in feed.wait(TIMEOUT)?.ok_or("no output has come")?.items() {
                if let FeedEvent::Output(output) = item.event {
                    println!("{}", String::from_utf8_lossy(output));
                    count -= 1;
                }
            }
        }
        Ok(())
    };
    print_outputs(2)?; // The one from before the crash, and that of its timer.
    println!(
        "{}",
        String::from_utf8(session.read(b"", Consistency::Linearizable)?)?
    );
    session.propose(&[8])?;
    session.close()?;
    print_outputs(2)?;
    Ok(node.shutdown()?)
}
