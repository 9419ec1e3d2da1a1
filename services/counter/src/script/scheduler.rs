//! Forms the batches of one server, and takes each through its phases: fetch, run, propose.
//!
//! There are two *lanes*, each with one batch at a time. The quick lane runs its jobs on the thread
//! of the clients. The slow lane gives one job at a time to a thread of its own. Jobs that arrive
//! while a batch is under way wait, and share the next one.
//!
//! Invariant: the jobs of one client are in at most one batch, and those in `waiting` come after
//! them, in their order.

use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::io;
use std::sync::mpsc::{self, Receiver, Sender, TryRecvError};
use std::time::{Duration, Instant};

use common::event_loop::Waker;
use common::outbox::may_resubmit;
use foldhash::HashSet;
use foldhash::quality::RandomState;
use ringraft::error::{ProposeError, RequestError};
use ringraft::queue::QueueId;
use ringraft::session::{self, Request};
use ringraft::{Consistency, Index, Node};

use crate::answer::{ABORTED, Answer, DONE, SKIPPED};
use crate::encoding::Keys;
use crate::log_clock::LogClock;
use crate::script::advisory_locks::{AdvisoryLocks, Owner, Ticket};
use crate::script::job::{Job, Ran, Runner};
use crate::script::overlay::Wanted;
use crate::script::read_write_set::{Operations, ReadWriteSetHead};

/// The completions of the two lanes have this tag and the next.
pub const FIRST_TAG: u64 = u64::MAX - 1;
/// About as many short scripts as run in the time of a quick batch.
const MAX_BATCH_JOBS: usize = 512;
/// A batch takes no further job beyond so many bytes of its query.
const MAX_BATCH_QUERY_BYTES: usize = 64 << 10;
/// The pause after the node has refused a batch, and between checks of the advisory locks.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(1);
/// A lead is rounded down to milliseconds, and so is its end.
const LEAD_MARGIN: Duration = Duration::from_millis(2);
/// Lua nests 200 calls through C and Rust at most, and a match 200 levels below them.
const STACK_BYTES: usize = 8 << 20;

/// The connections, as the scheduler sees them.
pub trait Clients {
    fn is_connected(&mut self, tag: u64) -> bool;
    /// A job is done: `answer` is encoded as by the state machine, and `operations` were applied.
    fn reply(&mut self, tag: u64, answer: &[u8], operations: Operations<'_>);
    fn fail(&mut self, tag: u64, error: &RequestError);
}

#[derive(Default)]
enum Phase {
    #[default]
    Idle,
    Fetching {
        jobs: Vec<Job>,
        query: Vec<u8>,
    },
    /// On the other thread.
    Running,
    Proposed(Ran),
}

#[derive(Default)]
struct Lane {
    phase: Phase,
    /// The clients that have jobs in the batch.
    clients: HashSet<u16>,
    /// When the batch began.
    start: Option<Instant>,
    /// The node's answer to the query or the entry.
    completion: Option<(Result<Index, RequestError>, Vec<u8>)>,
    /// The number of waiting jobs for this lane.
    waiting_count: usize,
}

/// The thread of the slow lane.
///
/// No advisory lock stops keys from expiring, so a long job with many keys could conflict each
/// time. After a conflict, the job therefore runs at a log time just beyond its expected end, and
/// its entry waits for that time. Then only an expiry on the entry's way to the leader is a
/// conflict.
struct Worker {
    batches: Sender<SlowBatch>,
    results: Receiver<Ran>,
}

struct SlowBatch {
    jobs: Vec<Job>,
    query: Vec<u8>,
    fetched: Vec<u8>,
    start: Instant,
}

pub struct Scheduler {
    node: Node,
    node_id: u32,
    queue: QueueId,
    advisory_locks: AdvisoryLocks,
    clock: LogClock,
    waiting: VecDeque<Job>,
    /// The quick lane, and the slow one.
    lanes: [Lane; 2],
    runner: Runner,
    worker: Worker,
    next_id: u64,
    seeds: RandomState,
    /// When the node first and last refused a batch, since it last applied one.
    refused: Option<(Instant, Instant)>,
    retry_timeout: Duration,
}

impl Scheduler {
    pub fn new(
        node: Node,
        queue: QueueId,
        advisory_locks: AdvisoryLocks,
        clock: LogClock,
        waker: Waker,
        retry_timeout: Duration,
    ) -> io::Result<Self> {
        Ok(Self {
            node_id: node.status().id.0,
            node,
            queue,
            advisory_locks,
            worker: Worker::start(waker, clock.clone())?,
            clock,
            waiting: VecDeque::new(),
            lanes: Default::default(),
            runner: Runner::new(false),
            next_id: 0,
            seeds: RandomState::default(),
            refused: None,
            retry_timeout,
        })
    }

    /// Adds a job: an encoded call, or a transaction with calls.
    pub fn push(&mut self, tag: u64, client: u16, request: &[u8], resp3: bool) {
        self.next_id += 1;
        let seed = self.seeds.hash_one(self.next_id);
        let job = Job::new(self.next_id, tag, client, request, resp3, seed);
        self.lanes[usize::from(job.is_slow)].waiting_count += 1;
        self.waiting.push_back(job);
    }

    /// Takes a completion with a tag from [`FIRST_TAG`] on.
    pub fn complete(&mut self, tag: u64, outcome: Result<Index, RequestError>, reply: &[u8]) {
        let reply = match session::Answer::decode(reply) {
            session::Answer::Applied(reply) => reply,
            _ => &[],
        };
        self.lanes[(tag - FIRST_TAG) as usize].completion = Some((outcome, reply.into()));
    }

    /// Whether jobs wait for something that wakes nobody: an advisory lock's end, or a leader.
    pub fn has_retries(&self) -> bool {
        let is_held = |lane: &Lane| lane.waiting_count > 0 && matches!(lane.phase, Phase::Idle);
        self.lanes.iter().any(is_held)
    }

    /// Takes each lane a phase further if it can. Returns whether any has moved.
    #[inline]
    pub fn advance(&mut self, clients: &mut impl Clients) -> bool {
        let mut has_moved = false;
        for lane in 0..self.lanes.len() {
            if !matches!(self.lanes[lane].phase, Phase::Idle) {
                has_moved |= self.resume(lane, clients);
            }
            if self.lanes[lane].waiting_count > 0 && matches!(self.lanes[lane].phase, Phase::Idle) {
                has_moved |= self.fetch(lane, clients);
            }
        }
        has_moved
    }

    fn resume(&mut self, lane: usize, clients: &mut impl Clients) -> bool {
        let completion = self.lanes[lane].completion.take();
        match (std::mem::take(&mut self.lanes[lane].phase), completion) {
            (Phase::Fetching { jobs, query }, Some((Ok(_), fetched))) if lane == 0 => {
                let ran = self.runner.run(jobs, &query, &fetched);
                self.propose(lane, ran, clients);
            }
            (Phase::Fetching { jobs, query }, Some((Ok(_), fetched))) => {
                let sent = self.worker.batches.send(SlowBatch {
                    jobs,
                    query,
                    fetched,
                    start: self.lanes[lane].start.expect("the round has begun"),
                });
                sent.expect("the thread for scripts is running");
                self.lanes[lane].phase = Phase::Running;
            }
            (Phase::Running, _) => match self.worker.results.try_recv() {
                Ok(ran) => self.propose(lane, ran, clients),
                Err(TryRecvError::Empty) => {
                    self.lanes[lane].phase = Phase::Running;
                    return false;
                }
                Err(TryRecvError::Disconnected) => panic!("the thread for scripts has ended"),
            },
            (Phase::Proposed(ran), Some((Ok(index), reply))) => {
                let took = self.lanes[lane].start.map(|it| it.elapsed());
                self.distribute_outcomes(ran, index, &reply, took.unwrap_or_default(), clients);
            }
            (
                Phase::Fetching { jobs, .. } | Phase::Proposed(Ran { executed: jobs, .. }),
                Some((Err(error), _)),
            ) => self.refuse(jobs, &error, clients),
            (phase, _) => {
                self.lanes[lane].phase = phase;
                return false;
            }
        }
        true
    }

    /// Begins a batch.
    fn fetch(&mut self, lane: usize, clients: &mut impl Clients) -> bool {
        if (self.refused).is_some_and(|(_, last)| last.elapsed() < RETRY_INTERVAL) {
            return false;
        }
        if self.node.leader().is_none() {
            let error = ProposeError::NotLeader { leader: None };
            self.refuse(Vec::new(), &error.into(), clients);
            return false;
        }
        let (jobs, wanted) = self.take_jobs(lane, clients);
        if jobs.is_empty() {
            return false;
        }
        let mut query = Vec::new();
        Request::Plain.encode(&mut query);
        let head_len = query.len();
        wanted.encode(&mut query);
        let tag = FIRST_TAG + lane as u64;
        match (self.node).read_to(self.queue, tag, &query, Consistency::Stale) {
            Ok(()) => {
                query.drain(..head_len);
                self.lanes[lane].start = Some(Instant::now());
                self.lanes[lane].phase = Phase::Fetching { jobs, query };
            }
            Err(error) => self.refuse(jobs, &error.into(), clients),
        }
        true
    }

    /// Takes the oldest jobs that may run in this lane now.
    fn take_jobs(&mut self, lane: usize, clients: &mut impl Clients) -> (Vec<Job>, Wanted) {
        let owner = Owner {
            node: self.node_id,
            is_slow: lane == 1,
        };
        let other = &self.lanes[1 - lane];
        let mut held = match other.phase {
            Phase::Idle => HashSet::default(),
            _ => other.clients.clone(),
        };
        let most = if owner.is_slow { 1 } else { MAX_BATCH_JOBS };
        let mut jobs = Vec::with_capacity(most.min(self.lanes[lane].waiting_count));
        let (mut skipped, mut wanted) = (Vec::new(), Wanted::default());
        while jobs.len() < most
            && wanted.query_bytes() < MAX_BATCH_QUERY_BYTES
            && let Some(mut job) = self.waiting.pop_front()
        {
            self.lanes[usize::from(job.is_slow)].waiting_count -= 1;
            // A job with an advisory lock has to end it.
            if job.conflict_time.is_none() && !clients.is_connected(job.tag) {
                continue;
            }
            let start = wanted.keys.len();
            let mut is_taken = job.is_slow == owner.is_slow && !held.contains(&job.client);
            if is_taken {
                job.add_wanted(&mut wanted);
            }
            if is_taken && self.advisory_locks.has_any() {
                let keys = Keys::new(&wanted.keys[start..]).expect("encoded keys");
                let now_ms = self.clock.now_ms();
                is_taken =
                    !(self.advisory_locks).delay(keys.iter(), Some(owner), &mut job.ticket, now_ms);
            }
            if is_taken {
                jobs.push(job);
            } else {
                wanted.keys.truncate(start);
                if jobs.is_empty() {
                    // The next job must not get this one's listings and lead.
                    wanted = Wanted::default();
                }
                held.insert(job.client);
                skipped.push(job);
            }
        }
        self.put_back(skipped);
        self.lanes[lane].clients.clear();
        (self.lanes[lane].clients).extend(jobs.iter().map(|job| job.client));
        (jobs, wanted)
    }

    fn propose(&mut self, lane: usize, mut ran: Ran, clients: &mut impl Clients) {
        self.put_back(std::mem::take(&mut ran.deferred));
        if ran.executed.is_empty() {
            return;
        }
        match (self.node).propose_to(self.queue, FIRST_TAG + lane as u64, &ran.entry) {
            Ok(()) => self.lanes[lane].phase = Phase::Proposed(ran),
            Err(error) => self.refuse(ran.executed, &error.into(), clients),
        }
    }

    /// Passes on the state machine's decision on each read/write set.
    fn distribute_outcomes(
        &mut self,
        mut ran: Ran,
        index: Index,
        reply: &[u8],
        took: Duration,
        clients: &mut impl Clients,
    ) {
        self.refused = None;
        let mut decisions = match Answer::decode(reply) {
            Answer::Replies(decisions) => Some(decisions),
            _ => None,
        };
        let (jobs, mut conflicts) = (std::mem::take(&mut ran.executed), Vec::new());
        let results = ran.read_write_sets().zip(ran.answers());
        for (mut job, (read_write_set, answer)) in jobs.into_iter().zip(results) {
            let (_, operations) =
                ReadWriteSetHead::decode(read_write_set).expect("the runner has encoded it");
            match decisions.as_mut().and_then(Iterator::next).unwrap_or(reply) {
                [DONE] => clients.reply(job.tag, answer, operations),
                [ABORTED] => {
                    if job.conflict_time.is_none() {
                        job.ticket = Ticket(Some(index));
                    }
                    *job.conflict_time.get_or_insert_default() += took;
                    conflicts.push(job);
                }
                [SKIPPED] => conflicts.push(job),
                refusal => clients.reply(job.tag, refusal, Operations(&[])),
            }
        }
        self.put_back(conflicts);
    }

    /// Handles an error of the node. If that may pass, all jobs wait until the retry timeout.
    fn refuse(&mut self, jobs: Vec<Job>, error: &RequestError, clients: &mut impl Clients) {
        if !may_resubmit(error) {
            return jobs.iter().for_each(|job| clients.fail(job.tag, error));
        }
        self.put_back(jobs);
        let now = Instant::now();
        // An earlier outage has ended if no job has waited through it.
        let recent = self.refused.filter(|it| now - it.1 < self.retry_timeout);
        let first = recent.map_or(now, |(first, _)| first);
        self.refused = Some((first, now));
        if now - first > self.retry_timeout {
            (self.waiting.drain(..)).for_each(|job| clients.fail(job.tag, error));
            (self.lanes.iter_mut()).for_each(|lane| lane.waiting_count = 0);
        }
    }

    fn put_back(&mut self, jobs: Vec<Job>) {
        for job in jobs.into_iter().rev() {
            self.lanes[usize::from(job.is_slow)].waiting_count += 1;
            self.waiting.push_front(job);
        }
    }

    /// Does the periodic work.
    pub fn check(&mut self) {
        (self.advisory_locks).end(self.node_id, &HashSet::default(), self.clock.now_ms());
        if self.waiting.is_empty() {
            self.waiting.shrink_to(MAX_BATCH_JOBS);
        }
    }
}

impl Worker {
    /// The thread ends with the worker.
    fn start(waker: Waker, clock: LogClock) -> io::Result<Self> {
        let (batches, received) = mpsc::channel::<SlowBatch>();
        let (done, results) = mpsc::channel();
        let thread = std::thread::Builder::new().name("scripts".into());
        thread.stack_size(STACK_BYTES).spawn(move || {
            for mut batch in received {
                (batch.jobs.iter_mut()).for_each(|job| job.fetch_time = batch.start.elapsed());
                let mut ran = Runner::new(true).run(batch.jobs, &batch.query, &batch.fetched);
                if let [job] = &mut ran.executed[..] {
                    let took = batch.start.elapsed();
                    let early_us = u64::try_from(ran.time_us - clock.now_us()).unwrap_or(0);
                    std::thread::sleep(Duration::from_micros(early_us).min(job.lead));
                    job.lead = job.lead.max(took + took / 4 + LEAD_MARGIN);
                }
                let _ = done.send(ran);
                waker.wake();
            }
        })?;
        Ok(Self { batches, results })
    }
}
