//! The latency of requests from their arrival to their reply, in whole milliseconds as ZooKeeper
//! counts it.

use std::time::{Duration, Instant};

use crate::protocol::records::op;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Latency {
    count: u64,
    total: u64,
    pub(crate) min: u64,
    pub(crate) max: u64,
}

impl Latency {
    pub(crate) fn add(&mut self, took: Duration) {
        let took = took.as_millis() as u64;
        self.min = if self.count == 0 {
            took
        } else {
            self.min.min(took)
        };
        self.max = self.max.max(took);
        self.count += 1;
        self.total += took;
    }

    /// With four digits after the point.
    pub(crate) fn average(&self) -> f64 {
        let average = self.total as f64 / self.count.max(1) as f64;
        (average * 10_000.0).round() / 10_000.0
    }
}

/// A request that was answered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Answered {
    pub(crate) operation: i32,
    pub(crate) at: Instant,
    pub(crate) took: Duration,
    /// The last change that was applied then.
    pub(crate) zxid: i64,
}

/// ZooKeeper's short name of an operation.
pub(crate) fn short_name(operation: i32) -> &'static str {
    match operation {
        op::CREATE | op::CREATE2 | op::CREATE_CONTAINER | op::CREATE_TTL => "CREA",
        op::DELETE => "DELE",
        op::EXISTS => "EXIS",
        op::GET_DATA => "GETD",
        op::SET_DATA => "SETD",
        op::GET_ACL => "GETA",
        op::SET_ACL => "SETA",
        op::GET_CHILDREN | op::GET_CHILDREN2 => "GETC",
        op::SYNC => "SYNC",
        op::PING => "PING",
        op::CHECK => "CHEC",
        op::MULTI => "MULT",
        op::MULTI_READ => "MLTR",
        op::RECONFIG => "RECO",
        op::CHECK_WATCHES => "CHKW",
        op::REMOVE_WATCHES => "REMW",
        op::SET_WATCHES => "SETW",
        op::SET_WATCHES2 => "STW2",
        op::ADD_WATCH => "ADDW",
        op::GET_EPHEMERALS => "GETE",
        op::COUNT_DESCENDANTS => "GETACN",
        op::WHO_AM_I => "HOMI",
        op::CREATE_SESSION => "SESS",
        op::CLOSE_SESSION => "CLOS",
        _ => "NA",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_is_counted_in_whole_milliseconds() {
        let mut latency = Latency::default();
        assert_eq!((latency.min, latency.average(), latency.max), (0, 0.0, 0));
        for us in [3500, 1999, 10_000] {
            latency.add(Duration::from_micros(us));
        }
        assert_eq!(
            (latency.min, latency.average(), latency.max),
            (1, 4.6667, 10)
        );
    }
}
