//! A closed loop of commands through `ringraft-client`.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use ringraft_client::{Client, Cluster, ClusterPipeline, Error, Options, Pending, Pipeline};

use crate::stats::{RequestStats, time_requests};

pub struct RemoteLoad {
    way: Way,
    payload: Vec<u8>,
    /// Times are nanoseconds since this. The tag of a command is its start time.
    epoch: Instant,
    pub writes: RequestStats,
}

enum Way {
    Pipeline(Box<Pipeline>),
    /// With the number of groups.
    ClusterPipeline(Box<ClusterPipeline>, u32),
    /// The clients take turns. With the commands in flight, and their limit.
    Clients(VecDeque<Client>, VecDeque<(u64, Pending)>, usize),
}

impl RemoteLoad {
    /// `single_calls`: with a `Client` and a `Pending` for each command, instead of a `Pipeline`.
    pub fn new(addresses: &[String], payload: usize, inflight: usize, single_calls: bool) -> Self {
        let options = Options::new().max_pending(inflight);
        let way = if single_calls {
            let client = Client::new(addresses, &options).expect("a client");
            Way::Clients([client].into(), VecDeque::new(), inflight)
        } else {
            Way::Pipeline(Pipeline::new(addresses, &options).expect("a client").into())
        };
        Self::with(way, payload)
    }

    /// The same for the groups below `groups`, through the ports of hosts. `inflight` is for each.
    pub fn on_groups(
        addresses: &[String],
        groups: u32,
        payload: usize,
        inflight: usize,
        single_calls: bool,
    ) -> Self {
        let options = Options::new().max_pending(inflight);
        let way = if single_calls {
            let cluster = Cluster::new(addresses, &options).expect("a client");
            let clients = (0..groups).map(|group| cluster.group(group)).collect();
            Way::Clients(clients, VecDeque::new(), inflight * groups as usize)
        } else {
            let pipeline = ClusterPipeline::new(addresses, &options).expect("a client");
            Way::ClusterPipeline(pipeline.into(), groups)
        };
        Self::with(way, payload)
    }

    fn with(way: Way, payload: usize) -> Self {
        Self {
            way,
            payload: vec![0x5a; payload],
            epoch: Instant::now(),
            writes: RequestStats::default(),
        }
    }

    /// The time for this many commands, as `Bencher::iter_custom` wants it.
    pub fn time(&mut self, count: u64) -> Duration {
        time_requests(self, count, Self::poll, |it| &it.writes)
    }

    /// Proposes as many commands as there is capacity for, then waits for replies.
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
            Way::ClusterPipeline(pipeline, groups) => {
                for group in 0..*groups {
                    while pipeline.propose(group, start_ns, &self.payload).is_ok() {}
                }
                pipeline.poll(Duration::from_secs(1), |answer| {
                    record(answer.tag, answer.result)
                });
            }
            Way::Clients(clients, open, inflight) => {
                while open.len() < *inflight
                    && let Ok(pending) = clients[0].propose(&self.payload)
                {
                    open.push_back((start_ns, pending));
                    clients.rotate_left(1);
                }
                let (started_ns, oldest) =
                    open.pop_front().expect("an idle client takes a command");
                record(started_ns, oldest.wait().map(|reply| reply.index));
            }
        }
    }
}
