//! A closed loop of commands through `ringraft-client`.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use ringraft_client::{Client, Error, Options, Pending, Pipeline};

use crate::stats::RequestStats;

pub struct RemoteLoad {
    way: Way,
    payload: Vec<u8>,
    /// Times are nanoseconds since this. The tag of a command is its start time.
    epoch: Instant,
    pub writes: RequestStats,
}

enum Way {
    Pipeline(Box<Pipeline>),
    /// With the commands in flight, and their limit.
    Client(Client, VecDeque<(u64, Pending)>, usize),
}

impl RemoteLoad {
    /// `single_calls`: with a `Client` and a `Pending` for each command, instead of a `Pipeline`.
    pub fn new(addresses: &[String], payload: usize, inflight: usize, single_calls: bool) -> Self {
        let options = Options::new().max_pending(inflight);
        Self {
            way: if single_calls {
                Way::Client(
                    Client::new(addresses, &options).expect("a client"),
                    VecDeque::new(),
                    inflight,
                )
            } else {
                Way::Pipeline(Pipeline::new(addresses, &options).expect("a client").into())
            },
            payload: vec![0x5a; payload],
            epoch: Instant::now(),
            writes: RequestStats::default(),
        }
    }

    /// Proposes as many commands as there is room for, then waits for replies.
    pub fn poll(&mut self) {
        let clock = || self.epoch.elapsed().as_nanos() as u64;
        let (start_ns, mut now_ns, mut seen) = (clock(), 0, 0);
        let mut record = |started_ns: u64, result: Result<u64, Error>| {
            if seen % 64 == 0 {
                now_ns = clock();
            }
            seen += 1;
            match result {
                Ok(_) => self.writes.latency.saturating_record(now_ns - started_ns),
                Err(Error::Busy) => self.writes.busy += 1,
                Err(_) => self.writes.failed += 1,
            }
        };
        match &mut self.way {
            Way::Pipeline(pipeline) => {
                while pipeline.propose(start_ns, &self.payload).is_ok() {}
                pipeline.poll(Duration::from_secs(1), |answer| {
                    record(answer.tag, answer.result)
                });
            }
            Way::Client(client, open, inflight) => {
                while open.len() < *inflight
                    && let Ok(pending) = client.propose(&self.payload)
                {
                    open.push_back((start_ns, pending));
                }
                let (started_ns, oldest) =
                    open.pop_front().expect("an idle client takes a command");
                record(started_ns, oldest.wait().map(|reply| reply.index));
            }
        }
    }
}
