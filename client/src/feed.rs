//! Follows the feed of a group. Each batch is fetched by its position, so any node can serve the next one.

use std::time::Duration;

use ringraft_session::Position;
use ringraft_session::wire::{self, Call, FeedItem, Fetch};

use crate::client::Client;
use crate::error::Error;
use crate::pending::{Pending, block_on};

/// The longest time for which a fetch waits at the node.
const MAX_WAIT: Duration = Duration::from_secs(1);

impl Client {
    /// Follows the applied commands, fired timers, ends of sessions and outputs, from a stored position or from [`Position::at`] an index.
    /// Each item arrives once and in order, whichever nodes fail.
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
        }
    }
}

/// A reader of the feed, from [`Client::subscribe_at`]. The node sends a batch only when it is asked for one, so a slow reader costs it
/// nothing. After an error, the next call tries the same position again.
#[derive(Debug)]
#[must_use = "it fetches nothing until it is asked for a batch"]
pub struct Feed {
    client: Client,
    position: Position,
    outputs_only: bool,
    fetch: Option<Pending>,
    detour: Option<Detour>,
}

/// The connected node has dropped the next entries or cannot read them, so the feed asks each address in turn.
#[derive(Debug)]
struct Detour {
    /// A client of only the address at `place`.
    client: Client,
    place: usize,
    /// The entry from which the connected node has the feed.
    until: u64,
    /// The earliest entry after the position that any node has offered.
    first: u64,
    /// The error of the connected node, if its log is damaged.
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

    /// The position after the last batch. It also advances over entries without a wanted item, so store it from time to time.
    pub fn position(&self) -> Position {
        self.position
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
    /// `Compacted` and `OtherHistory` for the position; `Unavailable`, `Refused`, `Closed`; `Failed` if the node's log is damaged and no other has the entry;
    /// `ReplyLost` if the next item alone has about 64 MiB or more.
    pub async fn next_batch(&mut self) -> Result<FeedBatch, Error> {
        loop {
            let client = self.detour.as_ref().map_or(&self.client, |it| &it.client);
            let fetch = match &mut self.fetch {
                Some(fetch) => fetch,
                None => self.fetch.insert(client.request(|engine, promise| {
                    let wait_ms = MAX_WAIT.min(engine.options.timeout / 4).as_millis() as u32;
                    engine.call(
                        promise,
                        Call::Fetch(Fetch {
                            position: self.position,
                            wait_ms,
                            outputs_only: self.outputs_only,
                        }),
                    )
                })?),
            };
            let reply = fetch.await;
            self.fetch = None;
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
                return Ok(FeedBatch {
                    bytes,
                    position: self.position,
                });
            }
            if self.detour.is_some() && self.position.index() == before {
                self.ask_next_address(Error::Unavailable("the node lags".into()))?;
            }
        }
    }

    /// Begins or continues a detour after a failed fetch. Returns the error for the caller if there is no other way.
    fn ask_next_address(&mut self, error: Error) -> Result<(), Error> {
        let mut damage = self.detour.as_mut().and_then(|it| it.damage.take());
        let (place, until, first) = match (self.detour.take(), error) {
            (None, Error::Compacted { first }) => (0, first, first),
            (None, error @ Error::Failed(_)) => {
                damage = Some(error);
                (0, self.position.index().saturating_add(1), u64::MAX)
            }
            (None, error) | (_, error @ Error::OtherHistory) => return Err(error),
            // The search begins anew, because a node that was passed over has the feed from here on.
            (Some(it), _) if self.position.index() > it.first => return Ok(()),
            (Some(it), Error::Compacted { first }) => (it.place + 1, it.until, first.min(it.first)),
            (Some(it), _) => (it.place + 1, it.until, it.first),
        };
        let client = self
            .client
            .of_address(place)
            .ok_or_else(|| damage.take().unwrap_or(Error::Compacted { first }))?;
        self.detour = Some(Detour {
            client,
            place,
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
