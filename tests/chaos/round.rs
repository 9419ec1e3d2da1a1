//! One round: workload and faults, the end of the faults, final reads, conclusion.

use std::fmt;
use std::time::{Duration, Instant};

use test_support::error::{Error, Fallible};
use test_support::history::{self, Record};
use test_support::leases::{self, Outcome};
use test_support::rng::Rng;

use crate::nemesis::Nemesis;
use crate::nemesis::groups::VICTIM;
use crate::wait::sleep;
use crate::workload::{self, Observations, Workload};
use crate::world::{Setup, World};

/// Totals over all rounds of one nemesis.
#[derive(Clone, Debug, Default)]
pub(crate) struct Summary {
    pub(crate) rounds: u64,
    pub(crate) faults: u64,
    ok: u64,
    unknown: u64,
    refused: u64,
    /// Keys with a lifetime that clients have set.
    leases: u64,
    leader_changes: u64,
    longest_write_gap: Duration,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            rounds,
            faults,
            ok,
            unknown,
            refused,
            leases,
            leader_changes,
            longest_write_gap,
        } = self;
        write!(
            f,
            "{rounds:>6} {faults:>7} {ok:>7} {unknown:>7} {refused:>7} {leases:>7} {leader_changes:>9} {:>9.2} s",
            longest_write_gap.as_secs_f64()
        )
    }
}

/// Column titles for [`Summary`].
pub(crate) const HEADER: &str =
    "rounds  faults      ok unknown refused  leases elections  write gap";

#[derive(Debug)]
pub(crate) enum Conclusion {
    Passed,
    /// The reason, and where the history was saved.
    Failed(String),
}

/// Injects faults for `span`, at least one, then ends them and checks what the clients
/// observed.
pub(crate) fn run(
    world: &mut World,
    nemesis: &mut dyn Nemesis,
    seed: u64,
    number: u64,
    span: Duration,
    summary: &mut Summary,
) -> Fallible<Conclusion> {
    let setup = Setup {
        nodes: nemesis.nodes(),
        groups: nemesis.groups(),
        storage: nemesis.storage(),
        follows_list: nemesis.follows_list(),
        has_true_clocks: nemesis.has_true_clocks(),
    };
    let end = Instant::now() + span;
    if let Err(error) = world.prepare(setup) {
        return failed(world, nemesis, "", error);
    }
    let mut rng = Rng::new(seed, nemesis.name(), number);
    let round = world.next_round();
    let begin = Instant::now();
    let members = (setup.nodes, setup.groups);
    let workload = Workload::start(world.clients, members, round, rng.next());
    let injected = inject_until(world, nemesis, &mut rng, end, summary);
    let injected = injected.and_then(|()| world.end_faults());
    // Leaves time for delayed consequences to show.
    let injected = injected.and_then(|()| sleep(Duration::from_millis(100)));
    let injected = injected.and_then(|()| world.cluster().check_health());
    let Observations {
        mut records,
        lease_requests,
        refused,
        invalid_replies,
        leaders,
        errors,
    } = workload.finish();
    let ok = records.iter().filter(|record| record.is_known()).count() as u64;
    summary.rounds += 1;
    summary.ok += ok;
    summary.unknown += records.len() as u64 - ok;
    summary.refused += refused;
    let acquired = lease_requests
        .iter()
        .filter(|it| matches!(it.outcome, Outcome::Acquired(_)));
    summary.leases += acquired.count() as u64;
    summary.leader_changes += (leaders.len() as u64).saturating_sub(setup.groups as u64);
    let gap = history::longest_write_gap(&records, begin, Instant::now());
    summary.longest_write_gap = summary.longest_write_gap.max(gap);
    let render = |records: &[Record]| history::render(records) + &leases::render(&lease_requests);
    if let Err(error) = injected {
        return failed(world, nemesis, &render(&records), error);
    }
    match workload::final_reads(setup.nodes, setup.groups, round) {
        Ok(last) => records.extend(last),
        Err(what) => return failed(world, nemesis, &render(&records), Error::Violation(what)),
    }
    let mut all = records;
    world
        .global_counter
        .extend(all.extract_if(.., |record| workload::is_global(&record.key)));
    all.extend(world.global_counter.iter().cloned());
    let is_conflict =
        |pair: &&[(usize, u64, usize)]| (pair[0].0, pair[0].1) == (pair[1].0, pair[1].1);
    let conflict = leaders.windows(2).find(is_conflict);
    let disturbed = errors
        .iter()
        .find(|(group, error)| is_disturbance(*group, error, &leaders));
    let conclusion = match (invalid_replies.into_iter().next(), conflict, disturbed) {
        (Some(invalid), ..) => Err(invalid),
        (_, Some(pair), _) => Err(format!(
            "two leaders in one term, as (group, term, node): {pair:?}"
        )),
        (_, _, Some((group, error))) => Err(format!(
            "nothing happened to group {group}, and its clients got: {error}"
        )),
        _ => history::check(&all)
            .and_then(|()| leases::check(&lease_requests, setup.has_true_clocks))
            .map_err(|why| format!("not linearizable: {why}")),
    };
    match conclusion {
        Ok(()) => Ok(Conclusion::Passed),
        Err(why) => failed(world, nemesis, &render(&all), Error::Violation(why)),
    }
}

/// Whether something is wrong with a group that the nemesis did not touch. It may lose its leader,
/// because a machine with too much to do delays all groups, and then it may refuse requests.
fn is_disturbance(group: usize, error: &str, leaders: &[(usize, u64, usize)]) -> bool {
    let has_lost_leader = leaders.iter().filter(|leader| leader.0 == group).count() > 1;
    let is_slow = ["Unconfirmed", "TimedOut"];
    let is_leaderless = ["NotLeader", "Dropped", "Unknown"];
    let is_one_of = |names: &[&str]| names.iter().any(|name| error.ends_with(name));
    group != VICTIM && !is_one_of(&is_slow) && !(has_lost_leader && is_one_of(&is_leaderless))
}

fn inject_until(
    world: &mut World,
    nemesis: &mut dyn Nemesis,
    rng: &mut Rng,
    end: Instant,
    summary: &mut Summary,
) -> Fallible<()> {
    // Lets the clients write something that a fault can lose.
    sleep(rng.millis(150, 500))?;
    loop {
        nemesis.inject(world, rng)?;
        summary.faults += 1;
        if Instant::now() >= end {
            return Ok(());
        }
        world.end_faults()?;
        sleep(rng.millis(50, 400))?;
    }
}

/// Saves the history and logs, and turns the error into a conclusion. An interruption is passed on.
fn failed(
    world: &mut World,
    nemesis: &dyn Nemesis,
    history: &str,
    error: Error,
) -> Fallible<Conclusion> {
    if let Error::Interrupted = error {
        return Err(error);
    }
    let dir = world.save_artifacts(nemesis.name(), history)?;
    world.tear_down_cluster()?;
    Ok(Conclusion::Failed(format!(
        "{error}\n  history and logs: {}",
        dir.display()
    )))
}
