//! The turn of one connection in the event loop: it is read, its requests are taken, and its
//! replies are written.
//!
//! Back-pressure holds requests back, but no sign of life. A session lives while bytes arrive from
//! its client, while the client reads from a full socket, and while its bytes stay unread because
//! the server has no memory for them or still works on earlier requests.

use std::io;
use std::time::Instant;

use common::clients::cut_off;

use super::{Server, Taken, transfers};
use crate::clients::connection::{Connection, Phase};
use crate::protocol::jute::Malformed;

/// A connection is read so often in a turn; then the others are served.
const MAX_READS: usize = 8;
/// A write of this size counts towards the time of a heavy request. Shorter ones may be events.
const LONG_WRITE_BYTES: usize = 64 << 10;

impl Server {
    /// Returns whether the connection stays open.
    pub(super) fn exchange(
        &mut self,
        connection: &mut Connection,
        at: usize,
        buffer: &mut [u8],
    ) -> io::Result<bool> {
        let Ok(taken) = self.receive(connection, at, buffer)? else {
            cut_off(connection.socket.peer, "it has sent what is no request");
            return Ok(false);
        };
        let waits = matches!(taken, Taken::Later) && !connection.is_closing;
        let (was_blocked, unsent) = (connection.is_blocked, connection.socket.unsent());
        let had_window = self.clients.memory.has_window(unsent);
        let is_sent = match connection.phase {
            Phase::New => transfers::send(connection, self.now)?,
            _ => connection.write()?,
        };
        if unsent >= connection.socket.unsent() + LONG_WRITE_BYTES
            && connection.share.is_heavy(self.now)
        {
            connection.share.restart_pause(Instant::now());
        }
        connection.update_charges();
        let is_starved = connection.account.is_starved;
        self.clients.has_starved |= is_starved;
        let is_held_back = is_starved || waits && !connection.is_blocked;
        if was_blocked && connection.socket.unsent() < unsent
            || is_held_back && connection.socket.is_readable()
        {
            self.clients.note_alive(connection, at);
        }
        if self.clients.memory.has_window(connection.socket.unsent()) {
            if waits && !had_window {
                self.clients.slots.mark_ready(at);
            }
            let lane = &connection.lane;
            let waits =
                lane.is_empty() || lane.is_scheduled || is_starved && lane.lacked_capacity > 0;
            if !waits && !self.clients.pauses(connection, at, self.now) {
                self.queries
                    .schedule(self.clients.id(at), &mut connection.lane);
            }
        }
        let is_over = connection.is_closing || connection.socket.has_ended() && !waits;
        let is_done = is_sent
            && connection.pending.is_empty()
            && connection.transfer.is_none()
            && !connection.awaits_worker;
        Ok(!(connection.is_cut || is_over && is_done))
    }

    fn receive(
        &mut self,
        connection: &mut Connection,
        at: usize,
        buffer: &mut [u8],
    ) -> io::Result<Result<Taken, Malformed>> {
        let (mut reads, mut work) = (0, 0);
        while !connection.is_closing {
            let taken = self.take_packets(connection, at, &mut work);
            let goes_on = match taken {
                Ok(Taken::Yes) => true,
                // Pings may follow the request that waits.
                Ok(Taken::Later) => {
                    (connection.is_blocked || connection.account.is_starved)
                        && connection.phase != Phase::New
                        && connection.unread() < self.clients.memory.max_read_ahead_bytes
                }
                Err(Malformed) => false,
            };
            if !goes_on || !connection.socket.is_readable() {
                return Ok(taken);
            }
            if reads == MAX_READS {
                self.clients.slots.mark_ready(at);
                return Ok(taken);
            }
            reads += 1;
            let Some(count) = connection.read(buffer)? else {
                return Ok(taken);
            };
            self.clients.counters.bytes_received += count as u64;
            if count > 0 {
                connection.active = self.now;
                self.clients.note_alive(connection, at);
            }
        }
        Ok(Ok(Taken::Yes))
    }
}
