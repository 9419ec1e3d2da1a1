//! The settings for distant servers and slow links: the election timeout and the rate of snapshots.

use std::ops::RangeInclusive;
use std::time::Duration;

use ringraft::Config;

/// A smaller number was probably meant as seconds. The library takes no larger one.
const ELECTION_TIMEOUTS_MS: RangeInclusive<u64> = 100..=3_600_000;
/// A smaller number was probably meant as megabytes, and no snapshot would end.
const MIN_SNAPSHOT_BYTES_PER_SECOND: u64 = 10_000;
/// With a longer timeout, pings would be too rare for a peer that has the default.
const MAX_CONNECTION_TIMEOUT: Duration = Duration::from_secs(9);
/// With rarer heartbeats, a follower that still has the default election timeout would campaign.
const MAX_HEARTBEAT: Duration = Duration::from_millis(300);

/// The election timeout and the rate of snapshots of a server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timing {
    /// `None`: the library's default.
    pub election_timeout: Option<Duration>,
    /// The rate limit for writing and for sending snapshots. `None`: no limit.
    pub snapshot_bytes_per_second: Option<u64>,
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

    /// Sets and logs both options of a node, and raises the timeouts that depend on them.
    pub fn apply(self, config: &mut Config) {
        let (host, group) = (&mut config.host, &mut config.group);
        let election = self.election_timeout.unwrap_or(group.election_timeout);
        group.election_timeout = election;
        if election / 10 > MAX_HEARTBEAT {
            group.heartbeat.get_or_insert(MAX_HEARTBEAT);
        }
        // A request outlasts an election.
        group.proposal_timeout = group.proposal_timeout.max(election.saturating_mul(4));
        // A broken connection to the leader starts an election early.
        let tolerated_silence = election.min(MAX_CONNECTION_TIMEOUT);
        host.connection_timeout = host.connection_timeout.max(tolerated_silence);
        host.snapshot_bytes_per_second = self.snapshot_bytes_per_second;
        let rate = match host.snapshot_bytes_per_second {
            Some(bytes) => format!("{bytes} bytes per second"),
            None => "unlimited".into(),
        };
        tracing::info!("election timeout: {election:?}; rate of snapshots: {rate}");
    }
}

#[cfg(test)]
mod tests {
    use ringraft::{Member, NodeId};

    use super::*;

    fn config() -> Config {
        let members = vec![Member::voter(NodeId(1), "127.0.0.1:1")];
        Config::new(NodeId(1), "data", members)
    }

    #[test]
    fn without_settings_a_node_has_the_defaults_of_the_library() {
        let mut applied = config();
        Timing::default().apply(&mut applied);
        assert_eq!(format!("{applied:?}"), format!("{:?}", config()));
    }

    #[test]
    fn requests_and_connections_outlast_a_long_election_timeout() {
        let (mut timing, mut config) = (Timing::default(), config());
        timing.set_election_timeout("8000").expect("valid");
        timing.set_snapshot_rate("2000000").expect("valid");
        timing.apply(&mut config);
        let election = Duration::from_secs(8);
        assert_eq!(config.group.election_timeout, election);
        assert!(config.group.proposal_timeout > 2 * election);
        assert!(config.host.connection_timeout >= election);
        assert_eq!(config.host.snapshot_bytes_per_second, Some(2_000_000));
    }

    /// The setting arrives by a rolling restart, or by an upgrade from a release that ignores it.
    #[test]
    fn a_leader_with_a_long_election_timeout_keeps_followers_with_the_default() {
        let (mut timing, mut raised) = (Timing::default(), config());
        timing.set_election_timeout("20000").expect("valid");
        timing.apply(&mut raised);
        let heartbeat = raised.group.heartbeat.expect("it is bounded");
        assert!(3 * heartbeat < config().group.election_timeout);
    }

    #[test]
    fn a_value_in_another_unit_is_refused() {
        for text in ["5", "5s", "10MB", "-1", "50,000", "50.000", "5e4", ""] {
            assert!(Timing::default().set_election_timeout(text).is_err());
            assert!(Timing::default().set_snapshot_rate(text).is_err());
        }
    }
}
