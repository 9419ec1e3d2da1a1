//! Stalls: faults that leave a server's process answering, and the promises to its clients.
//!
//! 1. A client that sends signs of life, and moves after an error, keeps its lock or instance.
//! 2. A client that waits for a change hears of it, or is sent away.
//! 3. If all servers are equally slow, nobody is sent away.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use clap::ValueEnum;

use crate::error::{Error, Fallible};
use crate::hangs::{FOR_EVER, Hung, Part, delay_flushes};
use crate::network::{Fault, Network, between};
use crate::servers::{SERVERS, Servers};

/// The change comes so long after the stall has begun, when the server's queues are full.
const CHANGE_AFTER: Duration = Duration::from_secs(10);
/// A stall lasts so long at least, which outlasts the holder's timeout.
const MIN_STALL: Duration = Duration::from_secs(25);
/// Twice the time for which a server may keep a waiting client ignorant.
const MAX_IGNORANCE: Duration = Duration::from_secs(20);
/// The other servers have to take the change within this time.
const DEADLINE: Duration = Duration::from_secs(80);
const SLOW_FLUSH: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Stall {
    FrozenVolume,
    SlowFlushes,
    HungFlushes,
    HungMachine,
    ThinLink,
    CutFromPeers,
    AllFlushesSlow,
}

/// The ways in which a wait for the change ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Heard,
    SentAway,
}

/// A client of the stalled server, on a thread of its own. It is called until it has an outcome,
/// and each call takes some seconds at most.
pub type Witness = Box<dyn FnMut() -> Option<Outcome> + Send>;

/// The clients of one stall.
pub struct Cast<O> {
    /// Keeps a lock or an instance alive. It goes on at another server after it was sent away.
    pub holder: Witness,
    /// Each with its name.
    pub waiters: Vec<(&'static str, Witness)>,
    pub observer: O,
}

/// A client of the servers that work.
pub trait Observer: Sized {
    /// The leader, once all servers say that they serve.
    fn leader() -> Option<usize>;
    /// Connects the clients. `name` is new, for their nodes and services. `None`: try again.
    fn cast(victim: usize, name: &str) -> Option<Cast<Self>>;
    /// Writes some kilobytes: to what the waiters wait for, or elsewhere. Returns whether that was
    /// acknowledged.
    fn write(&mut self, is_awaited: bool) -> bool;
    /// Describes the holder's loss, if there is one.
    fn find_loss(&mut self) -> Option<String>;
}

impl Stall {
    /// Stalls a follower or the leader, and checks the promises.
    pub fn run<O: Observer>(
        self,
        of_leader: bool,
        servers: &Servers,
        network: &mut Network,
    ) -> Fallible<()> {
        let name = format!("{self:?}-{}", if of_leader { "leader" } else { "follower" });
        let (processes, mut attempt) = (&servers.processes, 0);
        let (victim, cast) = processes.until("all servers serve", || {
            let leader = O::leader()?;
            let victim = if of_leader {
                leader
            } else {
                leader % SERVERS + 1
            };
            attempt += 1;
            Some((victim, O::cast(victim, &format!("{name}-{attempt}"))?))
        });
        let all = Vec::from_iter(1..=SERVERS);
        let delay_all = |delay| {
            all.iter()
                .for_each(|id| delay_flushes(processes, *id, delay))
        };
        let (mut frozen, mut hung) = (None, None);
        match self {
            Self::FrozenVolume => frozen = Some(servers.volumes[victim - 1].freeze()?),
            Self::SlowFlushes => delay_flushes(processes, victim, SLOW_FLUSH),
            Self::HungFlushes => delay_flushes(processes, victim, FOR_EVER),
            Self::HungMachine => hung = Hung::of(processes, victim, Part::Machine),
            Self::ThinLink => network.set(between(&[victim], &all, Fault::Thin(16)))?,
            Self::CutFromPeers => network.set(between(&[victim], &all, Fault::Cut))?,
            Self::AllFlushesSlow => delay_all(SLOW_FLUSH),
        }
        let outcomes = watch(cast);
        drop((frozen, hung));
        delay_all(Duration::ZERO);
        network.heal()?;
        let outcomes = outcomes.map_err(|why| Error::Violation(format!("{name}: {why}")))?;
        let text = format!("{name}: {outcomes:?}");
        if self == Self::AllFlushesSlow && outcomes.iter().any(|it| it.1 == Outcome::SentAway) {
            return Err(Error::Violation(text));
        }
        println!("{text}");
        Ok(())
    }
}

/// Ends the witnesses, also after a panic.
struct End<'a>(&'a AtomicBool);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

fn watch<O: Observer>(mut cast: Cast<O>) -> Result<Vec<(&'static str, Outcome)>, String> {
    let is_over = AtomicBool::new(false);
    let outcomes = |witness: Witness| {
        std::iter::repeat_with(witness)
            .take_while(|_| !is_over.load(Relaxed))
            .flatten()
    };
    thread::scope(|scope| {
        let end = End(&is_over);
        let holder = scope.spawn(move || outcomes(cast.holder).last());
        let start = |(name, waiter)| (name, scope.spawn(move || outcomes(waiter).next()));
        let waiters = Vec::from_iter(cast.waiters.into_iter().map(start));
        let (begin, mut changed) = (Instant::now(), None);
        loop {
            let is_due = changed.is_none() && begin.elapsed() > CHANGE_AFTER;
            if cast.observer.write(is_due) && is_due {
                changed = Some(Instant::now());
            }
            if let Some(loss) = cast.observer.find_loss() {
                return Err(format!("after {:.0?}, {loss}", begin.elapsed()));
            }
            let waiting = waiters.iter().filter(|it| !it.1.is_finished());
            let waiting = Vec::from_iter(waiting.map(|it| it.0));
            match changed {
                None if begin.elapsed() > DEADLINE => {
                    return Err("the other servers take no change".into());
                }
                Some(_) if waiting.is_empty() && begin.elapsed() > MIN_STALL => break,
                Some(at) if at.elapsed() > MAX_IGNORANCE => {
                    return Err(format!(
                        "still connected, and told of no change: {waiting:?}"
                    ));
                }
                _ => thread::sleep(Duration::from_millis(100)),
            }
        }
        drop(end);
        let all = waiters.into_iter().chain([("holder", holder)]);
        Ok(all
            .filter_map(|(name, it)| Some((name, it.join().expect("no panic")?)))
            .collect())
    })
}
