//! A job: one call, or a transaction with calls. This file runs the jobs of a batch on its overlay.

use std::time::{Duration, Instant};

use ringraft::session::Request;

use crate::answer;
use crate::encoding::{Command, Parts, Read, SCRIPTS, decode_transaction, encode_key, encode_part};
use crate::limits::MAX_ENTRY_BYTES;
use crate::operations::ReadKeys;
use crate::resp::Writer;
use crate::script::advisory_locks::Ticket;
use crate::script::call::{Call, NO_SCRIPT, hex, parse_sha};
use crate::script::lua::Interpreter;
use crate::script::overlay::{MAX_READ_WRITE_SET_BYTES, Overlay, Wanted};
use crate::script::read_write_set::{BatchHead, ReadWriteSetHead};
use crate::script::run::{Budget, Limit, MAX_CONFLICT_TIME, MAX_LISTING_TIME, MAX_LISTINGS};

/// A longer request takes a good part of the quick budget before its first script.
const MAX_QUICK_REQUEST_BYTES: usize = 16 << 10;
/// After this time, a quick batch leaves its other jobs to the next one.
const QUICK_BATCH_TIME: Duration = Duration::from_millis(2);
/// The time that an advisory lock allows for the round trips of its job. If its server dies, the
/// keys are delayed about as long as by an election.
const LOCK_TIME: Duration = Duration::from_secs(1);
/// After so many fetches in a row, a job's read/write set states that its other keys are missing. A
/// script that derives a key from the time would never find it fetched.
const MAX_REFETCHES: u32 = 2;

#[derive(Debug)]
pub struct Job {
    pub id: u64,
    /// Identifies the request for the server.
    pub tag: u64,
    /// The same for the jobs of one connection, which take effect in their order.
    pub client: u16,
    pub is_slow: bool,
    /// The time of the attempts that ended in conflicts, from each fetch to its decision.
    pub conflict_time: Option<Duration>,
    /// After a conflict, the job runs at a time so far ahead; see `scheduler::Worker`.
    pub lead: Duration,
    /// The time of the last fetch in the slow lane, which repeats all listings of the job.
    pub fetch_time: Duration,
    pub ticket: Ticket,
    /// An encoded call or transaction.
    request: Box<[u8]>,
    resp3: bool,
    seed: u64,
    /// What earlier runs have used beyond the keys in the request. Most jobs have nothing here, and
    /// each is moved several times.
    learned: Option<Box<Wanted>>,
    refetches: u32,
    /// The time of the runs that have stopped for a listing, with their fetches.
    listing_time: Duration,
}

/// The outcome of running the jobs of a batch.
#[derive(Debug, Default)]
pub struct Ran {
    /// Has a read/write set for each of `executed`.
    pub entry: Vec<u8>,
    pub executed: Vec<Job>,
    /// Has a part for each of `executed`: its reply, as the state machine would encode it.
    answers: Vec<u8>,
    /// They have to run in a later batch.
    pub deferred: Vec<Job>,
    /// The log time of the overlay.
    pub time_us: i64,
}

impl Job {
    pub fn new(id: u64, tag: u64, client: u16, request: &[u8], resp3: bool, seed: u64) -> Self {
        Self {
            id,
            tag,
            client,
            is_slow: request.len() > MAX_QUICK_REQUEST_BYTES,
            conflict_time: None,
            lead: Duration::ZERO,
            fetch_time: Duration::ZERO,
            ticket: Ticket::default(),
            request: request.into(),
            resp3,
            seed,
            learned: None,
            refetches: 0,
            listing_time: Duration::ZERO,
        }
    }

    /// Adds what the job is known to use.
    pub fn add_wanted(&self, wanted: &mut Wanted) {
        if let Some(learned) = &self.learned {
            wanted.extend(learned);
        }
        if self.conflict_time.is_some_and(|it| it < MAX_CONFLICT_TIME) {
            wanted.lead_ms = self.lead.min(MAX_CONFLICT_TIME).as_millis() as u16;
        }
        let watched = |key: &[u8], _| encode_key(&mut wanted.keys, key);
        match decode_transaction(&self.request, SCRIPTS, watched) {
            Some(parts) => parts.for_each(|part| add_wanted(part, wanted)),
            None => add_wanted(&self.request, wanted),
        }
    }

    /// Runs the job, appends the operations of its read/write set to `entry`, and replaces `answer`
    /// with its reply. Returns false if it is deferred.
    fn attempt(
        &mut self,
        interpreter: &mut Interpreter,
        now: Instant,
        entry: &mut Vec<u8>,
        answer: &mut Vec<u8>,
    ) -> bool {
        interpreter.begin(self.seed, now);
        answer.clear();
        if self.conflict_time < Some(MAX_CONFLICT_TIME) {
            self.run(interpreter, answer);
        } else {
            interpreter.run.exceed(Limit::Conflicts);
        }
        let run = &interpreter.run;
        if run.overlay.borrow().read_write_set_bytes() > MAX_READ_WRITE_SET_BYTES {
            run.exceed(Limit::Keys);
        }
        if run.overlay.borrow().lacks_listing() {
            run.exceed(Limit::Listings);
            self.listing_time += self.fetch_time + run.elapsed();
        }
        let (exceeded, mut overlay) = (run.exceeded(), run.overlay.borrow_mut());
        let missed = overlay.missed();
        // That includes a listing, which would not show the keys of the batch's other jobs.
        let is_too_slow = !self.is_slow && exceeded.is_some();
        if !missed.is_empty() {
            let learned = self.learned.get_or_insert_default();
            learned.extend(missed);
            // The steps of an earlier scan may have had other cursors.
            if !missed.listings.is_empty() {
                learned.listings.retain(|read| overlay.has_listed(read));
            }
        }
        let can_learn = self.learned.as_ref().is_none_or(|learned| {
            learned.keys.len() <= MAX_READ_WRITE_SET_BYTES
                && learned.listings.len() <= MAX_LISTINGS
                && self.listing_time < MAX_LISTING_TIME
        });
        let must_fetch = can_learn
            && exceeded != Some(Limit::Keys)
            && (!missed.listings.is_empty()
                || !missed.is_empty() && self.refetches < MAX_REFETCHES);
        let has_capacity = entry.len() + overlay.read_write_set_bytes() <= MAX_ENTRY_BYTES;
        if !can_learn {
            self.learned = Some(Box::new(missed.clone()));
        }
        self.refetches = if must_fetch { self.refetches + 1 } else { 0 };
        self.is_slow |= is_too_slow;
        if is_too_slow || must_fetch || exceeded.is_none() && !has_capacity {
            overlay.roll_back();
            return false;
        }
        // The empty read/write set ends the job's advisory lock, and keeps its place among its
        // client's requests.
        if let Some(limit) = exceeded {
            overlay.roll_back();
            self.refuse(&limit.error(), answer);
        }
        overlay.commit(entry);
        true
    }

    fn refuse(&self, error: &str, out: &mut Vec<u8>) {
        let resp3 = self.resp3;
        out.clear();
        out.push(answer::VERBATIM);
        Writer { out, resp3 }.error(error);
    }

    fn run(&self, interpreter: &mut Interpreter, out: &mut Vec<u8>) {
        let (run, mut is_unchanged) = (interpreter.run.clone(), true);
        let parts = decode_transaction(&self.request, SCRIPTS, |key, watched| {
            let mut overlay = run.overlay.borrow_mut();
            let found = overlay.value(key).map(|it| (it, overlay.deadline_ms(key)));
            is_unchanged &= found == watched.map(|it| (it.value, it.deadline_ms));
        });
        let Some(parts) = parts else {
            return run_part(&self.request, interpreter, self.resp3, out);
        };
        if !is_unchanged {
            return out.push(answer::ABORTED);
        }
        out.push(answer::REPLIES);
        for part in parts {
            encode_part(out, |out| {
                run_part(part, interpreter, self.resp3, out);
            });
            if out.len() > run.budget.reply_bytes {
                run.exceed(Limit::Reply);
            }
            if run.check().is_err() {
                return;
            }
        }
    }
}

fn add_wanted(part: &[u8], wanted: &mut Wanted) {
    let mut add_key = |key| encode_key(&mut wanted.keys, key);
    match Call::decode(part) {
        Some(Call::Eval(eval)) => {
            eval.args.iter().take(eval.key_count).for_each(add_key);
            wanted.scripts.insert(eval.sha);
        }
        Some(Call::Exists { names }) => wanted.scripts.extend(names.iter().filter_map(parse_sha)),
        Some(Call::Load { .. } | Call::Flush) => {}
        None => match Command::decode(part, SCRIPTS) {
            Some(Command::Read(Read::Size | Read::Keys { .. } | Read::Scan { .. })) | None => {}
            Some(command) => command.keys().for_each(&mut add_key),
        },
    }
}

/// Runs a call or a command for counters, and appends its answer.
fn run_part(part: &[u8], interpreter: &mut Interpreter, resp3: bool, out: &mut Vec<u8>) {
    let run = interpreter.run.clone();
    let overlay = || run.overlay.borrow_mut();
    let Some(call) = Call::decode(part) else {
        return overlay().execute(part, out);
    };
    out.push(answer::VERBATIM);
    let reply = &mut Writer { out, resp3 };
    match call {
        Call::Eval(eval) => {
            let stored = overlay().script(eval.sha);
            let Some(source) = eval.source.or(stored.as_deref()) else {
                return reply.error(NO_SCRIPT);
            };
            match interpreter.compile(eval.sha, source) {
                Ok(script) => {
                    if stored.is_none() {
                        overlay().store_script(eval.sha, source, false);
                    }
                    interpreter.eval(&script, eval, reply);
                }
                Err(text) => reply.error(&text),
            }
        }
        Call::Load { sha, source } => match interpreter.compile(sha, source) {
            Ok(_) => {
                overlay().store_script(sha, source, true);
                reply.bulk(hex(&sha).as_bytes());
            }
            Err(text) => reply.error(&text),
        },
        Call::Exists { names } => {
            reply.array(names.iter().count());
            for sha in names.iter().map(parse_sha) {
                reply.integer(sha.and_then(|sha| overlay().script(sha)).is_some().into());
            }
        }
        Call::Flush => {
            overlay().flush_scripts();
            reply.simple("OK");
        }
    }
}

/// Runs batches on one thread.
pub struct Runner {
    is_slow: bool,
    /// Made for the first batch, and again after it has grown.
    interpreter: Option<Interpreter>,
}

impl Runner {
    pub fn new(is_slow: bool) -> Self {
        Self {
            is_slow,
            interpreter: None,
        }
    }

    /// Runs the jobs on the state that `query` has fetched.
    pub fn run(&mut self, jobs: Vec<Job>, query: &[u8], fetched: &[u8]) -> Ran {
        let budget = if self.is_slow {
            Budget::FULL
        } else {
            Budget::QUICK
        };
        let made = self.interpreter.take().map(Ok);
        let made = made.unwrap_or_else(|| Interpreter::new(budget));
        let mut interpreter = made.expect("the sandbox is valid Lua");
        let overlay = Overlay::new(query, fetched).expect("this server's machine has answered");
        let mut ran = Ran {
            entry: self.head(LOCK_TIME),
            executed: Vec::with_capacity(jobs.len()),
            time_us: overlay.now_us(),
            ..Ran::default()
        };
        interpreter.run.overlay.replace(overlay);

        let start = Instant::now();
        // The end of one job is the beginning of the next, so each reads the clock once.
        let (mut now, end) = (start, start + QUICK_BATCH_TIME);
        let mut answer = Vec::new();
        for mut job in jobs {
            let set_at = ran.entry.len();
            let mut is_executed =
                now <= end && ran.deferred.iter().all(|it| it.client != job.client);
            if is_executed {
                encode_part(&mut ran.entry, |out| {
                    let read_write_set = ReadWriteSetHead {
                        job: job.id,
                        client: job.client,
                        is_retry: job.conflict_time.is_some(),
                    };
                    read_write_set.encode(out);
                    is_executed = job.attempt(&mut interpreter, now, out, &mut answer);
                });
                now = Instant::now();
            }
            if is_executed {
                encode_part(&mut ran.answers, |out| out.extend_from_slice(&answer));
                ran.executed.push(job);
            } else {
                ran.entry.truncate(set_at);
                ran.deferred.push(job);
            }
        }
        let head = self.head(LOCK_TIME + 2 * start.elapsed());
        ran.entry[..head.len()].copy_from_slice(&head);
        interpreter.run.overlay.take();
        if !self.is_slow && !interpreter.is_worn() {
            self.interpreter = Some(interpreter);
        }
        ran
    }

    fn head(&self, lock_time: Duration) -> Vec<u8> {
        let mut head = Vec::new();
        Request::Plain.encode(&mut head);
        let batch = BatchHead {
            is_slow: self.is_slow,
            lock_ms: lock_time.as_millis() as u32,
        };
        batch.encode(&mut head);
        head
    }
}

impl Ran {
    /// The replies of the executed jobs.
    pub fn answers(&self) -> Parts<'_> {
        Parts::new(&self.answers).expect("the runner has encoded them")
    }

    /// The encoded read/write sets.
    pub fn read_write_sets(&self) -> Parts<'_> {
        let batch = Request::decode(&self.entry).and_then(|(_, entry)| BatchHead::decode(entry));
        batch.expect("the runner has encoded it").1
    }
}
