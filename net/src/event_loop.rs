//! The event loop: deliver events, wait, read and write sockets, run timers.
//!
//! Invariants: a poll does not sleep while it could deliver a frame; the work per connection and
//! poll is bounded; an error on one connection ends at most that connection.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

use mio::Interest;
use socket2::SockRef;

use crate::body::FrameBody;
use crate::conn::{Conn, State};
use crate::conns::{Key, LISTENER};
use crate::event::{Event, LOG_TARGET, Reason};
use crate::frame::{FIRST_RESERVED_KIND, Frame};
use crate::hello::{PING, REFUSE, Refusal, check_uid};
use crate::net::{Net, Notice, find};
use crate::socket::{self, is_exhausted};
use crate::uid::ClusterUid;

/// Maximum reads per connection in one poll, each limited by the receive buffer.
const READS_PER_POLL: usize = 4;
/// Maximum connections accepted in one poll.
const ACCEPTS_PER_POLL: usize = 16;
/// Maximum time limit of one system call: the system counts milliseconds in 31 bits.
const LONGEST_SLEEP: Duration = Duration::from_secs(3600);
/// Pause after the system had no descriptor for an accepted connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Connections are accepted so often: non-peers that connect all the time wake the thread no more
/// often than that.
const ACCEPT_INTERVAL: Duration = Duration::from_millis(5);

impl<B: FrameBody> Net<B> {
    /// Runs one iteration of the event loop and passes its events to `on`. Returns the number of
    /// events.
    ///
    /// It waits until an event occurs, at most for `timeout` (zero: no wait; `None`: no limit), and
    /// returns early for the next timer, a [`Waker`](crate::Waker) or a watched descriptor. It does
    /// not wait if events are pending.
    ///
    /// `now` is the caller's clock, which tests may run ahead of the real one; time spent waiting
    /// is added to it.
    ///
    /// # Errors
    /// Fails only if the system's poll does. A failing connection is reported as `Down` of its
    /// peer.
    pub fn poll(
        &mut self,
        now: Instant,
        timeout: Option<Duration>,
        on: &mut impl FnMut(Event<'_>),
    ) -> io::Result<usize> {
        let delivered = self.deliver_notices(on);
        self.wait(
            now,
            if delivered > 0 {
                Some(Duration::ZERO)
            } else {
                timeout
            },
        )?;
        Ok(delivered + self.serve_ready(now, on))
    }

    /// The first half of [`poll`](Net::poll): waits in the same way, and only notes which sockets
    /// are ready. Returns whether [`serve_ready`](Net::serve_ready) has something to do, or a waker
    /// or a watched descriptor has ended the wait.
    ///
    /// # Errors
    /// As [`poll`](Net::poll).
    pub fn wait(&mut self, now: Instant, timeout: Option<Duration>) -> io::Result<bool> {
        let timeout = self.longest_wait(now, timeout);
        self.note_events(timeout)?;
        let is_due = self.wake_at.is_some_and(|at| at <= self.now);
        Ok(is_due || !self.events.is_empty() || self.has_work())
    }

    /// Writes what is queued, and returns how long [`wait`](Net::wait) would wait at most. For an
    /// owner that waits for [`descriptor`](Net::descriptor) instead.
    pub fn longest_wait(&mut self, now: Instant, timeout: Option<Duration>) -> Option<Duration> {
        self.now = self.now.max(now);
        self.flush();
        if self.has_work() {
            Some(Duration::ZERO)
        } else {
            self.until_timer(timeout)
        }
    }

    /// A new descriptor that becomes readable when [`wait`](Net::wait) would find an event.
    ///
    /// # Errors
    /// The process has no descriptor left.
    pub fn descriptor(&self) -> io::Result<OwnedFd> {
        self.poll.registry().as_fd().try_clone_to_owned()
    }

    /// The second half of [`poll`](Net::poll): reads and writes the sockets that are known to be
    /// ready, runs the timers, and passes the events to `on`. Returns their number. It does not ask
    /// the system which sockets are ready.
    pub fn serve_ready(&mut self, now: Instant, on: &mut impl FnMut(Event<'_>)) -> usize {
        self.now = self.now.max(now);
        let mut delivered = self.deliver_notices(on);
        if self.acceptable {
            self.accept();
        }
        self.apply_lookups();
        let count = self.conns.len();
        for index in 0..count {
            let index = (self.first_served + index) % count;
            let is_ready = |conn: &Conn| match conn.state {
                State::Dialing { .. } => conn.writable,
                _ => conn.readable || conn.write_error.is_some(),
            };
            if self.conns.at(index).is_some_and(|(_, conn)| is_ready(conn)) {
                delivered += self.serve(index, on);
            }
        }
        self.first_served = self.first_served.wrapping_add(1);
        self.flush();
        self.tick();
        delivered + self.deliver_notices(on)
    }

    /// Whether a poll can make progress without waiting.
    fn has_work(&self) -> bool {
        self.acceptable
            || self.has_more_events
            || !self.notices.is_empty()
            || (0..self.conns.len())
                .any(|at| self.conns.at(at).is_some_and(|(_, conn)| conn.has_work()))
    }

    fn until_timer(&self, timeout: Option<Duration>) -> Option<Duration> {
        let timer = self
            .wake_at
            .map(|at| at.saturating_duration_since(self.now));
        let limit = [timeout, timer].into_iter().flatten().min();
        limit.map(|limit| limit.min(LONGEST_SLEEP))
    }

    /// Waits for events, and records which sockets are readable and writable.
    fn note_events(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        let began = (timeout != Some(Duration::ZERO)).then(Instant::now);
        match self.poll.poll(&mut self.events, timeout) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => self.events.clear(),
            other => other?,
        }
        if let Some(began) = began {
            self.now += began.elapsed();
        }
        self.has_more_events = self.events.iter().count() == self.events.capacity();
        for event in &self.events {
            if event.token() == LISTENER {
                self.acceptable = self.accept_after.is_none();
            }
            // The connection may have been closed since the event was raised.
            let Some(conn) = Key::of(event.token()).and_then(|key| self.conns.get_mut(key)) else {
                continue;
            };
            let ended = event.is_read_closed() || event.is_error();
            conn.peer_closed |= ended;
            conn.readable |= event.is_readable() || ended;
            conn.writable |= event.is_writable() || event.is_write_closed() || event.is_error();
        }
        Ok(())
    }

    /// Handles the received data of one connection.
    fn serve(&mut self, index: usize, on: &mut impl FnMut(Event<'_>)) -> usize {
        let Some((key, mut conn)) = self.conns.take(index) else {
            return 0;
        };
        let mut delivered = 0;
        let served = self.serve_conn(key, &mut conn, &mut delivered, on);
        match served.and_then(|()| self.keep(key, &mut conn)) {
            Ok(()) if conn.state == State::Client => self.hand_over(key, conn),
            Ok(()) => self.conns.put_back(key, conn),
            Err(reason) => self.close_taken(key, conn, reason),
        }
        delivered
    }

    fn serve_conn(
        &mut self,
        key: Key,
        conn: &mut Conn,
        delivered: &mut usize,
        on: &mut impl FnMut(Event<'_>),
    ) -> Result<(), Reason> {
        if let State::Dialing { peer } = conn.state {
            conn.writable = conn.is_connected()?;
            if !conn.writable {
                return Ok(());
            }
            self.start_handshake(conn, peer);
        }
        let mut reads = 0;
        while conn.readable && reads < READS_PER_POLL && conn.state != State::Client {
            reads += 1;
            if conn.state == State::Draining {
                conn.drain()?;
                continue;
            }
            let read = conn.read(self.now);
            let delivered = read.and_then(|()| self.deliver_frames(key, conn, delivered, on));
            delivered.or_else(|reason| self.take_garbage(key, conn, reason))?;
        }
        conn.flush()?;
        // Report the write error last: frames received before it have been delivered, and may
        // include the reason.
        conn.write_error.map_or(Ok(()), Err)
    }

    /// Delivers the complete frames of a connection in order, until the connection is refused or is
    /// a client's.
    fn deliver_frames(
        &mut self,
        key: Key,
        conn: &mut Conn,
        delivered: &mut usize,
        on: &mut impl FnMut(Event<'_>),
    ) -> Result<(), Reason> {
        while let Some((frame, bytes)) = conn.buffer.peek().map_err(Reason::Frame)? {
            let kind = frame.label.kind;
            let State::Up { peer } = conn.state else {
                let (label, head) = (frame.label, frame.head.to_vec());
                conn.buffer.consume(bytes);
                let (head, body) = (&head[..], &[][..]);
                self.identify(key, conn, &Frame { label, head, body }, bytes)?;
                if matches!(conn.state, State::Client | State::Draining) {
                    return Ok(());
                }
                *delivered += self.deliver_notices(on); // Before the peer's frames.
                continue;
            };
            let sender = find(&mut self.peers, peer).expect("a connection that is up has a peer");
            let stats = &mut sender.stats;
            if kind >= FIRST_RESERVED_KIND {
                check_reserved(&frame)?;
                if let Some(uid) = frame.head.first_chunk() {
                    sender.uid = ClusterUid(u64::from_le_bytes(*uid));
                    check_uid(self.config.uid.get(), sender.uid).map_err(Reason::Refused)?;
                }
                stats.bytes_in += bytes as u64;
                conn.buffer.consume(bytes);
                continue;
            }
            on(Event::Frame {
                peer,
                kind,
                group: frame.label.group,
                head: frame.head,
                body: frame.body,
            });
            *delivered += 1;
            stats.frames_in += 1;
            stats.bytes_in += bytes as u64;
            if bytes > self.config.read_buffer_bytes {
                conn.last_large_frame = self.now;
            }
            conn.buffer.consume(bytes);
        }
        Ok(())
    }

    /// Delivers the queued notices.
    fn deliver_notices(&mut self, on: &mut impl FnMut(Event<'_>)) -> usize {
        let mut delivered = 0;
        while let Some(notice) = self.notices.pop_front() {
            on(match notice {
                Notice::Frame {
                    peer,
                    label,
                    ref head,
                } => Event::Frame {
                    peer,
                    kind: label.kind,
                    group: label.group,
                    head,
                    body: &[],
                },
                Notice::Up { peer, nonce } => Event::Up { peer, nonce },
                Notice::Down { peer, reason } => Event::Down { peer, reason },
                Notice::Refused {
                    peer,
                    by_peer,
                    refusal,
                } => Event::Refused {
                    peer,
                    by_peer,
                    refusal,
                },
            });
            delivered += 1;
        }
        delivered
    }

    /// Accepts waiting connections. They are unidentified until their hello is accepted.
    fn accept(&mut self) {
        for accepted in 0..ACCEPTS_PER_POLL {
            match self.listener.socket.accept() {
                Ok((stream, remote)) => {
                    self.evict_unidentified(self.config.max_unidentified);
                    let Some(key) = self.conns.vacant() else {
                        return;
                    };
                    let mut conn = Conn::new(stream, remote, State::Unidentified, self.now);
                    conn.expect(&self.config.guard);
                    self.conns.insert(key, conn);
                    self.wake_by(self.now + self.config.hello_timeout);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.acceptable = false;
                    if accepted > 0 {
                        self.stop_listening();
                    }
                    return;
                }
                Err(error) if is_exhausted(&error) && self.reserved_fds.pop().is_some() => {}
                Err(error) if is_exhausted(&error) => return self.pause_accepting(&error),
                // This error concerns a single connection; try the next.
                Err(error) => {
                    tracing::debug!(target: LOG_TARGET, %error, "connection lost before it was accepted")
                }
            }
        }
    }

    /// Lets the poll report the events of a connection that has passed its first read.
    fn keep(&mut self, key: Key, conn: &mut Conn) -> Result<(), Reason> {
        if conn.is_polled {
            return Ok(());
        }
        let both = Interest::READABLE | Interest::WRITABLE;
        let socket = &mut conn.stream.socket;
        socket::set_options(&SockRef::from(&*socket), &self.config)
            .and_then(|()| self.poll.registry().register(socket, key.token(), both))
            .map_err(|error| Reason::io("accept", &error))?;
        conn.is_polled = true;
        Ok(())
    }

    /// Leaves new connections to the system for a moment.
    fn stop_listening(&mut self) {
        let listener = &mut self.listener.socket;
        if self.poll.registry().deregister(listener).is_ok() {
            let again = self.now + ACCEPT_INTERVAL;
            self.listen_at = Some(again);
            self.wake_by(again);
        }
    }

    /// Lets the poll report new connections again, and those that have come meanwhile.
    pub(crate) fn listen(&mut self) {
        let listener = &mut self.listener.socket;
        let registry = self.poll.registry();
        self.listen_at = None;
        if let Err(error) = registry.register(listener, LISTENER, Interest::READABLE) {
            // The system had no memory for it.
            let again = self.now + ACCEPT_PAUSE;
            self.listen_at = Some(again);
            self.wake_by(again);
            tracing::debug!(target: LOG_TARGET, %error, "no connections accepted for a moment");
        }
    }

    /// Stops accepting for a moment, because the system has no descriptors left.
    fn pause_accepting(&mut self, error: &io::Error) {
        // The next connection may be a peer's.
        self.evict_unidentified(0);
        self.acceptable = false;
        let again = self.now + ACCEPT_PAUSE;
        self.accept_after = Some(again);
        self.wake_by(again);
        if let Some(suppressed) = self.log_limiter.allow(self.now, ()) {
            tracing::warn!(
                target: LOG_TARGET,
                node = self.config.node_id.0,
                %error,
                suppressed,
                "cannot accept connections: raise the limit of open files"
            );
        }
    }

    /// Closes the oldest unidentified connection if there are at least `most`. A new connection is
    /// more likely to identify itself than one that has been silent for longest.
    fn evict_unidentified(&mut self, most: usize) {
        let unidentified = (0..self.conns.len())
            .filter_map(|index| self.conns.at(index))
            .filter(|(_, conn)| conn.peer().is_none());
        let (count, oldest) = unidentified.fold((0, None), |(count, oldest), (key, conn)| {
            let is_older = oldest.is_none_or(|(_, serial)| conn.serial < serial);
            (
                count + 1,
                if is_older {
                    Some((key, conn.serial))
                } else {
                    oldest
                },
            )
        });
        if count >= most
            && let Some((key, _)) = oldest
        {
            self.close(key, Reason::Evicted);
        }
    }
}

/// Checks a frame of a reserved kind on an established connection. Only pings are valid there; a
/// refusal ends the connection.
fn check_reserved(frame: &Frame<'_>) -> Result<(), Reason> {
    if frame.label == REFUSE
        && let Some(refusal) = Refusal::decode(frame)
    {
        return Err(Reason::RefusedByPeer(refusal));
    }
    if frame.label != PING {
        let kind = frame.label.kind;
        return Err(Reason::Unexpected { kind });
    }
    Ok(())
}
