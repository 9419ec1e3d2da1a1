//! Configuration and limits of the network, with their defaults.

use std::io;
use std::time::Duration;

use ringraft_session::NodeId;

use crate::frame::HEADER_BYTES;
use crate::guard::Guard;
use crate::hello::{MAX_ADDRESS_BYTES, is_address};
use crate::names::Resolver;
use crate::uid::OwnUid;

/// The configuration of a [`Net`](crate::Net). Start from [`Config::new`] and override fields.
#[derive(Clone, Debug)]
pub struct Config {
    /// Separates clusters that can reach each other. Must be the same on every node.
    pub cluster_id: u64,
    /// Separates clusters with the same `cluster_id`. The owner may change it. Default: none.
    pub uid: OwnUid,
    /// The id of this node. Of two nodes, the one with the smaller id dials first.
    pub node_id: NodeId,
    /// A random number that each process draws at its start. It tells a restarted node from two
    /// processes with the same node id.
    pub nonce: u64,
    /// The address at which other nodes reach this one, as `host:port` of at most 255 bytes. Nodes
    /// that do not list this node learn it from its hello. Default: empty, which means that they
    /// cannot dial it.
    pub address: String,

    /// How connections are protected. Must be the same on every node. Default: not at all.
    pub guard: Guard,
    /// Connections without a guard are admitted from any machine. Default: only from those on the
    /// [`Allowlist`](crate::Allowlist), and from nodes that prove to be members.
    pub is_open: bool,

    /// Maximum frame size, header included, in both directions. Must be the same on every node.
    /// Default: 4 MiB + 64 KiB. Minimum: 1 KiB. Maximum: 1 GiB.
    pub max_frame_bytes: usize,
    /// Maximum bytes queued on the small lane to one peer; a send beyond it returns `Full`.
    /// Default: 256 KiB. Minimum: 1 KiB.
    pub small_queue_bytes: usize,
    /// Maximum bytes queued on the bulk lane to one peer; a send beyond it returns `Full`. Default:
    /// 16 MiB. Minimum: `max_frame_bytes`.
    pub bulk_queue_bytes: usize,
    /// Maximum frames queued on the bulk lane to one peer; a send beyond it returns `Full`.
    /// Default: 512.
    pub bulk_queue_frames: usize,
    /// Size of a connection's receive buffer. It grows temporarily for a longer frame. Default: 512
    /// KiB. Minimum: 1 KiB.
    pub read_buffer_bytes: usize,
    /// Maximum bytes the kernel holds unsent per connection, and thus the most bulk data that a
    /// small frame waits behind (`TCP_NOTSENT_LOWAT`, Linux only). Default: 128 KiB.
    pub unsent_bytes: u32,
    /// Size of the kernel's send buffer and receive buffer of each connection. Default: `None`,
    /// tuned by the system.
    pub socket_buffer_bytes: Option<usize>,
    /// Maximum accepted connections that have not yet identified themselves. One more evicts the
    /// oldest. Default: 64.
    pub max_unidentified: usize,
    /// Maximum nodes of the same cluster that are connected, or were until recently, without being
    /// listed as peers. One more evicts the one that is disconnected for longest; it is refused if
    /// all are connected. Default: 32.
    pub max_unlisted: usize,
    /// The longest message that a client may send ([`Net::next_client`](crate::Net::next_client)).
    /// Default: 0, which accepts no clients.
    pub max_client_message_bytes: usize,

    /// Pause after the first failed dial; it doubles with each further failure. Default: 10 ms.
    /// Minimum: 1 ms.
    pub backoff_min: Duration,
    /// Maximum pause between dials. Each pause is shortened by a random amount of up to one half.
    /// Default: 500 ms.
    pub backoff_max: Duration,
    /// Time limit for the connect, and for the hello on an open connection. Default: 2 s.
    pub hello_timeout: Duration,
    /// Idle time on the sending side after which a ping is sent. Default: 500 ms. Maximum: half of
    /// any node's `stall_timeout`.
    pub keepalive: Duration,
    /// A connection is closed when nothing arrives on it, or none of the queued bytes can be
    /// written, for this long. Default: 3 s. Minimum: twice `keepalive`.
    pub stall_timeout: Duration,
    /// Resolves the host names of peers. Default: the system's resolver.
    pub resolver: Resolver,
    /// Seed of the random backoff, which should differ between nodes. Default: the node id.
    pub seed: u64,
}

impl Config {
    /// The default configuration of this node.
    pub fn new(cluster_id: u64, node_id: NodeId, nonce: u64) -> Self {
        Self {
            cluster_id,
            uid: OwnUid::default(),
            node_id,
            nonce,
            address: String::new(),
            guard: Guard::default(),
            is_open: false,
            max_frame_bytes: (4 << 20) + (64 << 10),
            small_queue_bytes: 256 << 10,
            bulk_queue_bytes: 16 << 20,
            bulk_queue_frames: 512,
            read_buffer_bytes: 512 << 10,
            unsent_bytes: 128 << 10,
            socket_buffer_bytes: None,
            max_unidentified: 64,
            max_unlisted: 32,
            max_client_message_bytes: 0,
            backoff_min: Duration::from_millis(10),
            backoff_max: Duration::from_millis(500),
            hello_timeout: Duration::from_secs(2),
            keepalive: Duration::from_millis(500),
            stall_timeout: Duration::from_secs(3),
            resolver: Resolver::default(),
            seed: node_id.to_u64(),
        }
    }

    /// Checks the range of each field and the relations between fields.
    pub(crate) fn check(&self) -> io::Result<()> {
        let invalid = |message: String| Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        for (name, value) in [
            ("max_frame_bytes", self.max_frame_bytes),
            ("small_queue_bytes", self.small_queue_bytes),
            ("read_buffer_bytes", self.read_buffer_bytes),
        ] {
            if !(1 << 10..=1 << 30).contains(&value) {
                return invalid(format!("{name}: {value} is outside 1 KiB ..= 1 GiB"));
            }
        }
        if self.bulk_queue_bytes < self.max_frame_bytes {
            return invalid(format!(
                "bulk_queue_bytes: {} is less than max_frame_bytes ({}): the longest frame could \
                 never be sent",
                self.bulk_queue_bytes, self.max_frame_bytes
            ));
        }
        if !(1..=1 << 20).contains(&self.bulk_queue_frames) {
            return invalid(format!(
                "bulk_queue_frames: {} is outside 1 ..= 2^20",
                self.bulk_queue_frames
            ));
        }
        for (name, value) in [
            ("max_unidentified", self.max_unidentified),
            ("max_unlisted", self.max_unlisted),
        ] {
            if !(1..=1 << 14).contains(&value) {
                return invalid(format!("{name}: {value} is outside 1 ..= 2^14"));
            }
        }
        if !is_address(&self.address) {
            return invalid(format!(
                "address: {:?} is not a host:port of at most {MAX_ADDRESS_BYTES} bytes",
                self.address
            ));
        }
        if self.unsent_bytes < HEADER_BYTES as u32 {
            return invalid(format!(
                "unsent_bytes: {} is less than a frame header",
                self.unsent_bytes
            ));
        }
        if self.backoff_min < Duration::from_millis(1) || self.backoff_max < self.backoff_min {
            return invalid(format!(
                "backoff_min, backoff_max: {:?} and {:?} must be at least 1ms and in ascending order",
                self.backoff_min, self.backoff_max
            ));
        }
        if self.hello_timeout.is_zero() || self.keepalive.is_zero() {
            return invalid("hello_timeout and keepalive must be greater than 0".into());
        }
        if self.stall_timeout < self.keepalive * 2 {
            return invalid(format!(
                "stall_timeout: {:?} is less than twice keepalive ({:?}): one late ping would \
                 close the connection",
                self.stall_timeout, self.keepalive
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_are_consistent() {
        Config::new(1, NodeId(2), 3)
            .check()
            .expect("the defaults are valid");
    }

    #[test]
    fn invalid_settings_are_refused_with_the_field_and_its_value() {
        let refused = |change: fn(&mut Config)| {
            let mut config = Config::new(1, NodeId(2), 3);
            change(&mut config);
            config.check().expect_err("should be refused").to_string()
        };
        assert!(refused(|c| c.max_frame_bytes = 5).contains("max_frame_bytes: 5"));
        assert!(
            refused(|c| c.bulk_queue_bytes = 4 << 20)
                .contains("4194304 is less than max_frame_bytes")
        );
        assert!(refused(|c| c.bulk_queue_frames = 0).contains("bulk_queue_frames: 0"));
        assert!(refused(|c| c.max_unidentified = 0).contains("max_unidentified: 0"));
        assert!(refused(|c| c.backoff_max = Duration::from_millis(1)).contains("10ms and 1ms"));
        assert!(
            refused(|c| c.stall_timeout = Duration::from_millis(900)).contains("twice keepalive")
        );
        assert!(refused(|c| c.max_unlisted = 0).contains("max_unlisted: 0"));
        assert!(refused(|c| c.address = "node3".into()).contains("\"node3\" is not a host:port"));
    }
}
