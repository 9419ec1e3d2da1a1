//! A peer: its address, its send queue, and when to dial it again.

use std::time::{Duration, Instant};

use ringraft_session::NodeId;

use crate::body::FrameBody;
use crate::config::Config;
use crate::conns::Key;
use crate::event::{Reason, Stats};
use crate::guard::draw_key;
use crate::hello::{Hello, Refusal};
use crate::names::PeerAddress;
use crate::send_queue::SendQueue;
use crate::uid::ClusterUid;

/// Minimum interval between log lines about one peer, or about unidentified connections.
const LOG_SECONDS: u64 = 5;
/// Different reasons that are logged within a minute.
pub(crate) const MAX_REASONS: usize = 4;
/// Replaced processes of a peer that are remembered: one more than would ever run by mistake.
const MAX_REPLACED: usize = 8;

#[derive(Debug)]
pub(crate) struct Peer<B> {
    pub(crate) id: NodeId,
    pub(crate) address: PeerAddress,
    /// Whether the peer is in the list of peers. Unlisted peers have introduced themselves by their
    /// hello.
    pub(crate) listed: bool,
    /// When it was last disconnected.
    pub(crate) lost_at: Instant,
    /// The nonce of the process that was connected last.
    pub(crate) nonce: Option<u64>,
    /// The nonces of the processes that were connected before, the latest first.
    replaced: Vec<u64>,
    /// The connected process keeps none of those out (`Net::contest`).
    pub(crate) is_contested: bool,
    /// The address that the connected process has declared.
    declared: String,
    /// The connected process keeps out all with another address (`Net::protect`).
    pub(crate) is_protected: bool,
    /// The secret that is sent to its listed address, for a dialback (`access.rs`).
    pub(crate) token: u64,
    /// The latest token that has come in its name.
    pub(crate) echo: u64,
    /// See `Net::set_password`.
    pub(crate) password: u64,
    /// It was admitted only because this node was unclaimed.
    pub(crate) is_unvetted: bool,
    /// The uid that the connected process has named last.
    pub(crate) uid: ClusterUid,
    /// The uid that the last ping on this connection has named.
    pub(crate) told_uid: ClusterUid,
    /// The peer's connection, in any state.
    pub(crate) conn: Option<Key>,
    /// A second connection, to the listed address, until its handshake ends ([`Peer::is_sought`]).
    pub(crate) search: Option<Key>,
    /// The nonce of the process that has last answered at the address.
    pub(crate) answered: Option<u64>,
    /// How often a search at this address has replaced a connection.
    pub(crate) finds: u32,
    /// The connection is established: frames may be queued.
    pub(crate) up: bool,
    /// When to dial, if there is no connection or the peer is sought. `None` while the dial waits
    /// for a lookup.
    pub(crate) dial_at: Option<Instant>,
    pub(crate) backoff: Backoff,
    pub(crate) queue: SendQueue<B>,
    pub(crate) stats: Stats,
    /// Limits warnings about this peer.
    pub(crate) log_limiter: LogLimiter,
    /// Limits "connected" lines: a peer may connect and disconnect in quick succession.
    pub(crate) connect_log_limiter: LogLimiter,
}

impl<B: FrameBody> Peer<B> {
    pub(crate) fn new(id: NodeId, address: PeerAddress, dial_at: Instant, config: &Config) -> Self {
        Self {
            id,
            address,
            listed: true,
            lost_at: dial_at,
            nonce: None,
            replaced: Vec::new(),
            is_contested: false,
            declared: String::new(),
            is_protected: false,
            token: draw_key(),
            echo: 0,
            password: 0,
            is_unvetted: false,
            uid: ClusterUid::default(),
            told_uid: ClusterUid::default(),
            conn: None,
            search: None,
            answered: None,
            finds: 0,
            up: false,
            dial_at: Some(dial_at),
            backoff: Backoff::default(),
            queue: SendQueue::new(
                config.small_queue_bytes,
                config.bulk_queue_bytes,
                config.bulk_queue_frames,
            ),
            stats: Stats::default(),
            log_limiter: LogLimiter::default(),
            connect_log_limiter: LogLimiter::default(),
        }
    }

    /// Whether the listed address is dialed although a process is connected: that one is contested,
    /// and runs elsewhere. The listed node may not know whom to dial.
    pub(crate) fn is_sought(&self) -> bool {
        let is_there = || self.declared == self.address.name || self.answered == self.nonce;
        self.up && self.listed && self.is_contested && !self.is_protected && !is_there()
    }

    /// Whether the owner is told of a refusal. A former peer that has joined another cluster is no
    /// trouble, and is soon forgotten.
    pub(crate) fn is_concerned_by(&self, refusal: Refusal) -> bool {
        self.listed || !matches!(refusal, Refusal::Uid { .. })
    }

    /// Notes which process is connected.
    pub(crate) fn set_process(&mut self, hello: &Hello) {
        let nonce = hello.nonce;
        self.is_contested = false;
        self.is_protected = false;
        self.declared.clone_from(&hello.address);
        self.uid = hello.uid;
        self.told_uid = ClusterUid::default();
        let earlier = self.nonce.replace(nonce);
        if let Some(earlier) = earlier.filter(|earlier| *earlier != nonce) {
            self.replaced.retain(|replaced| *replaced != nonce);
            self.replaced.insert(0, earlier);
            self.replaced.truncate(MAX_REPLACED);
        }
    }

    /// The connected process, if it keeps out the sender of this hello: it is protected, or has
    /// replaced the sender. A process that has ended never returns, so both are running.
    pub(crate) fn replacement_of(&self, hello: &Hello) -> Option<u64> {
        let is_elsewhere = self.is_protected && self.declared != hello.address;
        let was_replaced = !self.is_contested && self.replaced.contains(&hello.nonce);
        self.nonce
            .filter(|_| self.up && (is_elsewhere || was_replaced))
    }
}

/// Counts consecutive failed dials.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    failures: u32,
}

impl Backoff {
    /// The pause before the next dial. It doubles with each failure; the result is between half and
    /// all of it, at random.
    pub(crate) fn next(&mut self, config: &Config, random: &mut Random) -> Duration {
        let doubled = config
            .backoff_min
            .saturating_mul(1 << self.failures.min(20));
        self.failures += 1;
        let pause = doubled.min(config.backoff_max);
        let half = pause / 2;
        half + half.mul_f64(random.fraction())
    }

    /// Uses the longest pause from now on, for a failure that will not go away by itself.
    pub(crate) fn raise(&mut self) {
        self.failures = self.failures.max(20);
    }

    pub(crate) fn reset(&mut self) {
        self.failures = 0;
    }
}

/// Limits the log lines about one peer. A lasting reason is logged once per minute.
pub(crate) type LogLimiter = crate::log_limiter::LogLimiter<LOG_SECONDS, Instant, (), Reason>;

/// A seeded random generator for jitter (SplitMix64, Steele et al. 2014).
#[derive(Debug)]
pub(crate) struct Random(pub(crate) u64);

impl Random {
    /// A number in `0 .. 1`.
    fn fraction(&mut self) -> f64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^= z >> 31;
        (z >> 11) as f64 / (1u64 << 53) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_limit_and_vary() {
        let config = Config::new(1, NodeId(1), 1);
        let (mut backoff, mut random) = (Backoff::default(), Random(7));
        for doubled in [10, 20, 40, 80, 160, 320, 500, 500, 500] {
            let (pause, whole) = (
                backoff.next(&config, &mut random),
                Duration::from_millis(doubled),
            );
            assert!(
                whole / 2 <= pause && pause < whole,
                "{pause:?} of {whole:?}"
            );
        }
        let pauses: Vec<_> = (0..10)
            .map(|_| backoff.next(&config, &mut random))
            .collect();
        assert!(
            pauses.windows(2).all(|pair| pair[0] != pair[1]),
            "{pauses:?}"
        );
        backoff.reset();
        assert!(backoff.next(&config, &mut random) < config.backoff_min);
        backoff.raise();
        for _ in 0..100 {
            assert!(
                backoff.next(&config, &mut random) >= config.backoff_max / 2,
                "the pause never overflows"
            );
        }
    }

    #[test]
    fn log_lines_are_limited_and_report_the_suppressed_ones() {
        const LOG_INTERVAL: Duration = Duration::from_secs(LOG_SECONDS);
        let (mut limiter, start) = (LogLimiter::default(), Instant::now());
        assert_eq!(limiter.allow(start, ()), Some(0));
        assert_eq!(limiter.allow(start, ()), None);
        assert_eq!(limiter.allow(start + LOG_INTERVAL / 2, ()), None);
        assert_eq!(limiter.allow(start + LOG_INTERVAL, ()), Some(2));
    }

    #[test]
    fn what_lasts_is_logged_once_per_minute_and_what_is_new_at_once() {
        let (mut limiter, start) = (LogLimiter::default(), Instant::now());
        let mut lines = Vec::new();
        for second in 0..180 {
            let reason = match second {
                30..60 => Reason::NoHello,
                _ => Reason::Closed,
            };
            if let Some(suppressed) =
                limiter.allow_about(start + Duration::from_secs(second), (), reason, MAX_REASONS)
            {
                lines.push((second, suppressed));
            }
        }
        assert_eq!(lines, [(0, 0), (30, 29), (60, 29), (120, 59)]);
    }
}
