//! The settings for distant servers and slow links: the election timeout, the rate of snapshots,
//! and the log that is kept while a follower gets one.

use std::ops::RangeInclusive;
use std::time::Duration;

use ringraft::Builder;

/// The library's default, like the next two. A test compares them.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(3);
/// A smaller number was probably meant as seconds. The library takes no larger one.
const ELECTION_TIMEOUTS_MS: RangeInclusive<u64> = 100..=3_600_000;
/// A smaller number was probably meant as megabytes, and no snapshot would end.
const MIN_SNAPSHOT_BYTES_PER_SECOND: u64 = 10_000;
/// A smaller number was probably meant as megabytes.
const MIN_CATCH_UP_BYTES: u64 = 1_000_000;
/// With a longer timeout, pings would be too rare for a peer that has the default.
const MAX_CONNECTION_TIMEOUT: Duration = Duration::from_secs(9);
/// With rarer heartbeats, a follower that still has the default election timeout would campaign.
const MAX_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(300);

/// The election timeout of a server, and its limits for snapshots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timing {
    /// `None`: the library's default.
    pub election_timeout: Option<Duration>,
    /// The rate limit for writing and for sending snapshots. `None`: no limit.
    pub snapshot_bytes_per_second: Option<u64>,
    /// See [`Builder::catch_up_bytes`]. `None`: the library's default.
    pub catch_up_bytes: Option<u64>,
}

/// Reads the text of a setting for [`Timing::catch_up_bytes`]. It refuses 0, which means no limit
/// in other settings and would keep nothing here.
///
/// # Errors
/// The text is no number of bytes, or is out of range.
pub fn parse_catch_up_bytes(text: &str) -> Result<u64, String> {
    match text.parse() {
        Ok(bytes @ MIN_CATCH_UP_BYTES..) => Ok(bytes),
        _ => Err(format!(
            "{text:?} is no size of the log for a catch-up. Write at least {MIN_CATCH_UP_BYTES} \
             bytes, in digits alone"
        )),
    }
}

impl Timing {
    /// Sets the election timeout from the text of a setting.
    ///
    /// # Errors
    /// The text is no number of milliseconds, or is out of range.
    pub fn set_election_timeout(&mut self, text: &str) -> Result<(), String> {
        match text.parse() {
            Ok(ms) if ELECTION_TIMEOUTS_MS.contains(&ms) => {
                self.election_timeout = Some(Duration::from_millis(ms));
                Ok(())
            }
            _ => Err(format!(
                "{text:?} is no election timeout. Write milliseconds from {} to {}, in digits alone",
                ELECTION_TIMEOUTS_MS.start(),
                ELECTION_TIMEOUTS_MS.end()
            )),
        }
    }

    /// Sets the rate of snapshots from the text of a setting, in which 0 means no limit.
    ///
    /// # Errors
    /// The text is no number of bytes, or is out of range.
    pub fn set_snapshot_rate(&mut self, text: &str) -> Result<(), String> {
        self.snapshot_bytes_per_second = match text.parse() {
            Ok(0) => None,
            Ok(bytes @ MIN_SNAPSHOT_BYTES_PER_SECOND..) => Some(bytes),
            _ => {
                return Err(format!(
                    "{text:?} is no rate of snapshots. Write at least \
                     {MIN_SNAPSHOT_BYTES_PER_SECOND} bytes per second, in digits alone, or 0 for \
                     no limit"
                ));
            }
        };
        Ok(())
    }

    /// Sets the options of a node, and the timeouts that depend on them.
    pub fn apply(self, mut node: Builder) -> Builder {
        if let Some(bytes) = self.catch_up_bytes {
            node = node.catch_up_bytes(bytes);
        }
        let election = self.election();
        node.election_timeout(election)
            .heartbeat((election / 10 > MAX_HEARTBEAT_INTERVAL).then_some(MAX_HEARTBEAT_INTERVAL))
            .proposal_timeout(self.request_timeout(PROPOSAL_TIMEOUT))
            // A broken connection to the leader starts an election early.
            .connection_timeout(election.clamp(CONNECTION_TIMEOUT, MAX_CONNECTION_TIMEOUT))
            .snapshot_bytes_per_second(self.snapshot_bytes_per_second)
    }

    /// Raises the `usual` timeout of a request so that it outlasts an election.
    pub fn request_timeout(self, usual: Duration) -> Duration {
        usual.max(self.election().saturating_mul(4))
    }

    pub(crate) fn election(self) -> Duration {
        self.election_timeout.unwrap_or(ELECTION_TIMEOUT)
    }

    /// Logs the options.
    pub fn log(self) {
        let election = self.election();
        let rate = match self.snapshot_bytes_per_second {
            Some(bytes) => format!("{bytes} bytes per second"),
            None => "unlimited".into(),
        };
        let kept = self.catch_up_bytes.map_or_else(String::new, |bytes| {
            format!("; log for a catch-up: {bytes} bytes")
        });
        tracing::info!("election timeout: {election:?}; rate of snapshots: {rate}{kept}");
    }
}

#[cfg(test)]
mod tests {
    use ringraft::{Member, Node, NodeId};

    use super::*;

    fn node() -> Builder {
        let members = vec![Member::voter(NodeId(1), "127.0.0.1:1")];
        Node::builder(NodeId(1), "data", members)
    }

    fn assert_applies_as(timing: Timing, expected: Builder) {
        assert_eq!(
            format!("{:?}", timing.apply(node())),
            format!("{expected:?}")
        );
    }

    #[test]
    fn without_settings_a_node_has_the_defaults_of_the_library() {
        assert_applies_as(Timing::default(), node());
    }

    #[test]
    fn requests_and_connections_outlast_a_long_election_timeout() {
        let mut timing = Timing::default();
        timing.set_election_timeout("8000").expect("valid");
        timing.set_snapshot_rate("2000000").expect("valid");
        let election = Duration::from_secs(8);
        let expected = node()
            .election_timeout(election)
            .heartbeat(MAX_HEARTBEAT_INTERVAL)
            .proposal_timeout(4 * election)
            .connection_timeout(election)
            .snapshot_bytes_per_second(2_000_000);
        assert_applies_as(timing, expected);
    }

    /// The setting arrives by a rolling restart, or by an upgrade from a release that ignores it.
    #[test]
    fn a_leader_with_a_long_election_timeout_keeps_followers_with_the_default() {
        let mut timing = Timing::default();
        timing.set_election_timeout("20000").expect("valid");
        let election = Duration::from_secs(20);
        let expected = node()
            .election_timeout(election)
            .heartbeat(MAX_HEARTBEAT_INTERVAL)
            .proposal_timeout(4 * election)
            .connection_timeout(MAX_CONNECTION_TIMEOUT);
        assert_applies_as(timing, expected);
        assert!(3 * MAX_HEARTBEAT_INTERVAL < ELECTION_TIMEOUT);
    }

    #[test]
    fn a_value_in_another_unit_is_refused() {
        for text in ["5", "5s", "10MB", "-1", "50,000", "50.000", "5e4", ""] {
            assert!(Timing::default().set_election_timeout(text).is_err());
            assert!(Timing::default().set_snapshot_rate(text).is_err());
            assert!(parse_catch_up_bytes(text).is_err());
        }
    }

    #[test]
    fn the_node_gets_the_size_of_the_log_for_a_catch_up() {
        let timing = Timing {
            catch_up_bytes: parse_catch_up_bytes("8000000000").ok(),
            ..Timing::default()
        };
        assert_applies_as(timing, node().catch_up_bytes(8_000_000_000));
        assert!(parse_catch_up_bytes("0").is_err());
    }
}
