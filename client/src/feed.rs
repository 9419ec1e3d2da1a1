//! Follows the *feed* of a group: its applied commands, fired timers, ended sessions and outputs,
//! in log order. Each *fetch* asks for the batch after a position, so the nodes keep no state for
//! the reader, and any node can serve the next batch.
//!
//! Nodes compact their logs independently. If the connected node lacks the next entries, the feed
//! makes a *detour*: it tries each address in turn, through a client that is pinned to it.
//!
//! For example, the reader is at entry 100. The connected node A has the feed from 500 on, and node
//! B from 50 on. The feed fetches from B until it reaches 500, and then returns to A. The reader
//! gets `Compacted` only if no node has entry 100.

use std::time::Duration;

use ringraft_session::Position;
use ringraft_session::wire::{self, Call, FeedItem, Fetch};

use crate::client::Client;
use crate::error::Error;
use crate::pending::{Pending, block_on};

/// The longest time for which a fetch waits at the node for new items.
const MAX_WAIT: Duration = Duration::from_secs(1);
/// The wait of a fetch while the feed is not known to have caught up. It is short, so that
/// [`Feed::is_caught_up`] soon becomes true in an idle group.
const SHORT_WAIT: Duration = Duration::from_millis(20);

impl Client {
    /// Follows the applied commands, fired timers, ends of sessions and outputs, from a stored
    /// position or from [`Position::at`] an index. Each item arrives once and in order, whichever
    /// nodes fail.
    ///
    /// ```no_run
    /// # fn f(client: ringraft_client::Client) -> Result<(), ringraft_client::Error> {
    /// let mut feed = client.subscribe_at(ringraft_client::Position::at(1)).outputs_only();
    /// while let Some(batch) = feed.wait(std::time::Duration::MAX)? {
    ///     batch.items().for_each(|item| println!("{}: {:?}", item.index, item.event));
    /// }
    /// # Ok(()) }
    /// ```
    pub fn subscribe_at(&self, position: Position) -> Feed {
        Feed {
            client: self.clone(),
            position,
            outputs_only: false,
            fetch: None,
            detour: None,
            committed: None,
        }
    }
}

/// A reader of the feed (change data capture), from [`Client::subscribe_at`]. The node sends a
/// batch only on request, so a slow reader costs the node nothing. After an error, the next call
/// tries the same position again. Dropping the `Feed` cancels its request.
#[derive(Debug)]
#[must_use = "it fetches nothing until it is asked for a batch"]
#[doc(alias("cdc", "change_feed"))]
pub struct Feed {
    client: Client,
    position: Position,
    outputs_only: bool,
    /// The node's commit index in the last answer; 0 if that node was unhealthy. `None` before the
    /// first answer, and after an error.
    committed: Option<u64>,
    /// The fetch in flight. It is kept here, so that a cancelled `next_batch` loses no batch.
    fetch: Option<OpenFetch>,
    detour: Option<Detour>,
}

/// A fetch in flight. Dropping it before its answer cancels it.
#[derive(Debug)]
struct OpenFetch {
    /// The client that has the fetch. `None` once the fetch is answered.
    client: Option<Client>,
    number: u64,
    answer: Pending,
}

impl Drop for OpenFetch {
    fn drop(&mut self) {
        if let Some(client) = &self.client {
            client.cancel(self.number);
        }
    }
}

/// The state of a detour: the connected node has compacted the next entries or cannot read them, so
/// the feed asks each address in turn.
#[derive(Debug)]
struct Detour {
    /// A client that is pinned to the address at `address_index`.
    client: Client,
    address_index: usize,
    /// The index from which the connected node has the feed. The detour ends there.
    until: u64,
    /// The lowest index from which a node that was asked has the feed. It goes into `Compacted` if
    /// no node has the position.
    first: u64,
    /// The error of the connected node, if its log is damaged. It is reported if no other node
    /// helps.
    damage: Option<Error>,
}

/// Items of the feed in their order; at least one.
#[derive(Clone, Debug)]
pub struct FeedBatch {
    bytes: Vec<u8>,
    position: Position,
}

impl Feed {
    /// Lets the node send only the outputs.
    pub fn outputs_only(self) -> Self {
        Self {
            outputs_only: true,
            fetch: None,
            ..self
        }
    }

    /// The position after the last batch. It also advances over entries without a wanted item, so
    /// store it from time to time.
    pub fn position(&self) -> Position {
        self.position
    }

    /// Whether the feed has returned everything that its node knew to be committed at the last
    /// fetch. It is false before the first answer, and after an error. It can become true without a
    /// batch, so wait with a limit.
    pub fn is_caught_up(&self) -> bool {
        self.committed
            .is_some_and(|index| (1..self.position.index()).contains(&index))
    }

    /// Blocks until there is a batch. `None`: `limit` has passed. `Duration::MAX` sets no limit.
    ///
    /// # Errors
    /// As [`next_batch`](Feed::next_batch).
    pub fn wait(&mut self, limit: Duration) -> Result<Option<FeedBatch>, Error> {
        block_on(self.next_batch(), limit).transpose()
    }

    /// Waits for the next batch, on any executor. Cancelling it loses nothing.
    ///
    /// # Errors
    /// `Compacted` and `OtherHistory` for the position; `Unavailable`, `Refused`, `Closed`;
    /// `Failed` if the node's log is damaged and no other has the entry; `ReplyLost` if the next
    /// item alone has about 64 MiB or more.
    pub async fn next_batch(&mut self) -> Result<FeedBatch, Error> {
        loop {
            if let Some(batch) = self.fetch().await? {
                return Ok(batch);
            }
        }
    }

    /// Like [`next_batch`](Feed::next_batch), but returns `None` once a node has accepted the
    /// position and has no item yet.
    #[doc(hidden)]
    pub async fn fetch(&mut self) -> Result<Option<FeedBatch>, Error> {
        loop {
            let fetch = match &mut self.fetch {
                Some(fetch) => fetch,
                None => self.fetch.insert(self.begin_fetch()?),
            };
            let reply = (&mut fetch.answer).await;
            fetch.client = None;
            self.fetch = None;
            self.committed = reply.as_ref().ok().map(|reply| reply.index);
            let bytes = match reply {
                Ok(reply) => reply.bytes,
                Err(error) => {
                    self.ask_next_address(error)?;
                    continue;
                }
            };
            let mut rest = &bytes[..];
            let count = std::iter::from_fn(|| wire::take_item(&mut rest)).count();
            let before = self.position.index();
            self.position = Position::from_bytes(rest)
                .map_err(|_| Error::Failed("the node has sent a malformed batch".into()))?;
            self.detour.take_if(|it| self.position.index() >= it.until);
            if count > 0 {
                return Ok(Some(FeedBatch {
                    bytes,
                    position: self.position,
                }));
            }
            if self.detour.is_none() || self.position.index() != before {
                return Ok(None);
            }
            self.ask_next_address(Error::Unavailable("the node lags".into()))?;
        }
    }

    fn begin_fetch(&self) -> Result<OpenFetch, Error> {
        let (client, wait) = match (&self.detour, self.committed) {
            (Some(detour), _) => (&detour.client, MAX_WAIT),
            (None, Some(index)) if index < self.position.index() => (&self.client, MAX_WAIT),
            (None, _) => (&self.client, SHORT_WAIT),
        };
        let mut number = 0;
        let answer = client.request(|engine, promise| {
            number = engine.next_call();
            let fetch = Fetch {
                position: self.position,
                wait_ms: wait.min(engine.options.timeout / 4).as_millis() as u32,
                outputs_only: self.outputs_only,
            };
            engine.call(promise, Call::Fetch(fetch))
        })?;
        Ok(OpenFetch {
            client: Some(client.clone()),
            number,
            answer,
        })
    }

    /// Begins a detour after a failed fetch, or moves the detour to the next address. Returns the
    /// error for the caller if a detour cannot help, or no address is left.
    fn ask_next_address(&mut self, error: Error) -> Result<(), Error> {
        let mut damage = self.detour.as_mut().and_then(|it| it.damage.take());
        let (address_index, until, first) = match (self.detour.take(), error) {
            (None, Error::Compacted { first }) => (0, first, first),
            (None, error @ Error::Failed(_)) => {
                damage = Some(error);
                (0, self.position.index().saturating_add(1), u64::MAX)
            }
            (None, error) | (_, error @ Error::OtherHistory) => return Err(error),
            // End the detour, so that the search begins again with the connected node. The position
            // has advanced, and a node that lacked the old position has the new one.
            (Some(it), _) if self.position.index() > it.first => return Ok(()),
            (Some(it), Error::Compacted { first }) => {
                (it.address_index + 1, it.until, first.min(it.first))
            }
            (Some(it), _) => (it.address_index + 1, it.until, it.first),
        };
        let client = self
            .client
            .address(address_index)
            .and_then(|address| self.client.of_address(&address).ok())
            .ok_or_else(|| damage.take().unwrap_or(Error::Compacted { first }))?;
        self.detour = Some(Detour {
            client,
            address_index,
            until,
            first,
            damage,
        });
        Ok(())
    }
}

impl FeedBatch {
    /// The items.
    pub fn items(&self) -> impl Iterator<Item = FeedItem<'_>> {
        let mut rest = &self.bytes[..];
        std::iter::from_fn(move || wire::take_item(&mut rest))
    }

    /// The position after the batch.
    pub fn position(&self) -> Position {
        self.position
    }
}
