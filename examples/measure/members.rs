//! Measures changes of the members, and of the leader, while clients write at a steady rate.
//!
//! Two of five nodes wait to be added. A cycle adds one, removes a member, and replaces another
//! one; the removed nodes then wait with empty directories, and the next cycle adds them. The
//! clients send to one node, whichever leads. What they wait for a new leader is the longest
//! latency of the commands due then, beside that of an equal time without a change.

use std::path::Path;
use std::time::{Duration, Instant};

use benches::{Clients, Cluster, ConstantRateLoad, Count, Load, PhaseStats, temp_dir, until};
use ringraft::error::{ChangeError, TransferError};
use ringraft::{Member, NodeId};

use crate::Common;
use crate::figures::{Figures, Goal};

const MEMBERS: usize = 3;
const NODES: usize = 5;
/// Commands are counted towards a change for this long after it.
const AFTERMATH: Duration = Duration::from_millis(100);
/// The longest waits are compared between times of this length, with a change of the leader and
/// without.
const WINDOW: Duration = Duration::from_millis(300);

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) common: Common,
    /// Writes per second; less if that is more than half of what the cluster can do.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    rate: u64,
    /// Length of the measurements before and after the changes.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Number of cycles of changes in a round.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=100))]
    cycles: u64,
    /// Number of transfers of the leadership in a round.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=1000))]
    transfers: u64,
    /// Number of removals of the leader in a round.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=100))]
    removals: u64,
    /// Election timeout in milliseconds.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(100..=10_000))]
    election_timeout_ms: u64,
}

pub(crate) fn run(args: &Args) -> Result<Figures, String> {
    let dir = temp_dir(args.common.data.as_deref())?;
    let mut group = Group::start(dir.path(), args)?;
    let (peak, rate) = group.steady_rate(args.rate)?;
    let mut figures = Figures::new("members");
    figures.condition("members", MEMBERS);
    figures.condition("payload", 16);
    figures.condition("rounds", args.common.rounds);
    figures.condition("election_timeout_ms", args.election_timeout_ms);
    figures.condition("writes_per_s_at_most", peak.round());
    figures.condition("writes_per_s", rate);
    let mut waits_ms = Vec::new();
    for _ in 0..args.common.rounds {
        changes(&mut group, rate, args, &mut figures)?;
        waits_ms.extend(transfers(&group, rate, args, &mut figures)?);
        removals(&mut group, rate, args, &mut figures)?;
    }
    waits_ms.sort_by(f64::total_cmp);
    let p99 = waits_ms[(waits_ms.len() - 1) * 99 / 100];
    figures.note("transfer: longest wait, p99 of all", "ms", p99);
    group.cluster.shutdown()?;
    Ok(figures)
}

/// The latency of writes before, during and after cycles of changes.
fn changes(group: &mut Group, rate: u64, args: &Args, figures: &mut Figures) -> Result<(), String> {
    const ASIDE: usize = 0;
    const PHASES: [&str; 4] = ["before", "a node catches up", "the voters change", "after"];
    let time = Duration::from_secs(args.seconds);
    let leader = group.cluster.leader_at();
    let node = group.cluster.node(leader).clone();
    let term = node.status().term;
    let load = ConstantRateLoad::begin(&node, rate, 16, 1 + PHASES.len());
    std::thread::sleep(Duration::from_millis(500));
    load.enter(1);
    std::thread::sleep(time);
    for _ in 0..args.cycles {
        let (members, waiting) = group.sides();
        let mut followers = members.into_iter().filter(|&at| at != leader);
        let mut follower = || followers.next().expect("two of three members follow");
        let (removed, replaced) = (follower(), follower());
        let catch_up = |at| {
            load.enter(2);
            group.add_learner(at)?;
            group.until_caught_up(at)
        };
        let begin = Instant::now();
        catch_up(waiting[0])?;
        load.enter(3);
        group.change(|list| all_vote(list))?;
        let added = Instant::now();
        group.change(|list| list.retain(|member| member.id != id(removed)))?;
        let shrunk = Instant::now();
        std::thread::sleep(AFTERMATH);
        catch_up(waiting[1])?;
        load.enter(3);
        group.change(|list| {
            list.retain(|member| member.id != id(replaced));
            all_vote(list);
        })?;
        figures.note("a node is added, and votes, after", "ms", ms(added - begin));
        figures.note("a member is removed after", "ms", ms(shrunk - added));
        let took = shrunk.elapsed().saturating_sub(AFTERMATH);
        figures.note("a member is replaced after", "ms", ms(took));
        std::thread::sleep(AFTERMATH);
        load.enter(ASIDE);
        group.wipe(removed)?;
        group.wipe(replaced)?;
        std::thread::sleep(Duration::from_millis(200));
    }
    load.enter(4);
    std::thread::sleep(time);
    let elections = node.status().term - term;
    let stats = load.end()?;
    for (at, name) in PHASES.iter().enumerate() {
        figures.note(format!("{name}: p50"), "ms", stats.ms(at + 1, 0.5));
        figures.note(format!("{name}: p99"), "ms", stats.p99_ms(at + 1));
    }
    for at in [2, 3] {
        let (during, before) = (stats.p99_ms(at), stats.p99_ms(1));
        let name = format!("{}: p99 / before", PHASES[at - 1]);
        figures.ratio(name, during, before, Goal::AtMost(2.0));
    }
    none(figures, "elections during the changes", elections);
    none(figures, "writes failed", stats.failed);
    Ok(())
}

/// How long clients wait when the leader lets another node lead. Returns each wait, in
/// milliseconds.
fn transfers(
    group: &Group,
    rate: u64,
    args: &Args,
    figures: &mut Figures,
) -> Result<Vec<f64>, String> {
    let (members, _) = group.sides();
    let clients_of = group.cluster.node(members[0]);
    let load = ConstantRateLoad::begin(clients_of, rate, 16, 1 + 2 * args.transfers as usize);
    std::thread::sleep(Duration::from_millis(500));
    for at in 0..args.transfers as usize {
        load.enter(2 * at + 1);
        std::thread::sleep(WINDOW);
        load.enter(2 * at + 2);
        let begin = Instant::now();
        group.transfer()?;
        figures.note(
            "transfer: the new leader is known after",
            "ms",
            ms(begin.elapsed()),
        );
        std::thread::sleep(WINDOW.saturating_sub(begin.elapsed()));
    }
    let stats = load.end()?;
    let waits_ms = waits(&stats, args, "transfer", figures);
    let goal = Goal::AtMost(0.25);
    figures.set_goal("transfer: longest wait / election timeout", goal);
    none(figures, "transfer: writes failed", stats.failed);
    Ok(waits_ms)
}

/// How long clients of another node wait when the leader is removed.
fn removals(
    group: &mut Group,
    rate: u64,
    args: &Args,
    figures: &mut Figures,
) -> Result<(), String> {
    for _ in 0..args.removals {
        let leader = group.cluster.leader_at();
        let (members, _) = group.sides();
        let follower = members.into_iter().find(|&at| at != leader);
        let follower = group
            .cluster
            .node(follower.expect("two of three members follow"));
        let load = ConstantRateLoad::begin(follower, rate, 16, 3);
        std::thread::sleep(Duration::from_millis(500));
        load.enter(1);
        std::thread::sleep(WINDOW);
        load.enter(2);
        let begin = Instant::now();
        group.change(|list| list.retain(|member| member.id != id(leader)))?;
        std::thread::sleep(WINDOW.saturating_sub(begin.elapsed()));
        let stats = load.end()?;
        waits(&stats, args, "removal of the leader", figures);
        none(
            figures,
            "removal of the leader: writes failed",
            stats.failed,
        );
        group.wipe(leader)?;
        group.add_learner(leader)?;
        group.change(|list| all_vote(list))?; // Once it has the log.
    }
    Ok(())
}

/// Notes the longest latency in each window, and returns those with a change, in milliseconds. The
/// windows without one have odd numbers.
fn waits(stats: &PhaseStats, args: &Args, what: &str, figures: &mut Figures) -> Vec<f64> {
    let name = format!("{what}: longest wait");
    let mut waits_ms = Vec::new();
    for pair in stats.phases[1..].chunks(2) {
        let [quiet_ms, wait_ms] = [&pair[0], &pair[1]].map(|one| one.us(1.0) / 1e3);
        let timeout_ms = args.election_timeout_ms as f64;
        figures.note(name.clone(), "ms", wait_ms);
        figures.note(format!("{name} just before"), "ms", quiet_ms);
        figures.note_ratio(format!("{name} / election timeout"), wait_ms, timeout_ms);
        waits_ms.push(wait_ms);
    }
    waits_ms
}

/// Notes a number that should be 0.
fn none(figures: &mut Figures, name: &str, count: u64) {
    figures.note(name, "", count as f64);
    figures.set_goal(name, Goal::AtMost(0.0));
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

fn all_vote(list: &mut [Member]) {
    list.iter_mut().for_each(|member| member.votes = true);
}

fn id(at: usize) -> NodeId {
    NodeId(at as u32 + 1)
}

/// A group whose members change, and the nodes that wait to be added.
struct Group {
    cluster: Cluster,
}

impl Group {
    fn start(dir: &Path, args: &Args) -> Result<Self, String> {
        let timeout = Duration::from_millis(args.election_timeout_ms);
        let mut cluster = Cluster::new(dir, NODES)
            .with_short_log()
            .with_group(move |group| group.election_timeout(timeout));
        cluster.initial_member_count = MEMBERS;
        let mut cluster = cluster.start_all(Count::default)?;
        cluster.initial_member_count = 0;
        Ok(Self { cluster })
    }

    /// Returns the members' writes per second, and the rate to measure at: the wanted one if that
    /// is at most half of it.
    fn steady_rate(&self, wanted: u64) -> Result<(f64, u64), String> {
        let many = Clients::writers(4096, 16);
        let leader = self.cluster.leader_at();
        let mut load = Load::new(self.cluster.node(leader), many);
        let (members, _) = self.sides();
        let members = members.iter().map(|&at| self.cluster.node(at));
        load.run_until_segments_are_reused(members.collect())?;
        let peak = load.measure(many, Duration::from_secs(2)).writes_per_s();
        Ok((peak, wanted.min((peak / 2.0) as u64).max(1)))
    }

    /// The members, and the nodes that wait to be added.
    fn sides(&self) -> (Vec<usize>, Vec<usize>) {
        let members = self.cluster.leader().members().list;
        let is_member = |at: &usize| members.iter().any(|member| member.id == id(*at));
        (0..NODES).partition(is_member)
    }

    /// Changes the members on the leader, as soon as that is possible.
    fn change(&self, edit: impl Fn(&mut Vec<Member>)) -> Result<(), String> {
        let mut failed = None;
        until("change of the members", || {
            let leader = self.cluster.leader();
            let mut members = leader.members();
            edit(&mut members.list);
            let change = leader.change_members(&members.list, members.index);
            failed = change.and_then(|pending| pending.wait()).err();
            !matches!(
                failed,
                Some(ChangeError::InProgress | ChangeError::NotCaughtUp { .. })
            )
        })?;
        failed.map_or(Ok(()), |error| Err(error.to_string()))
    }

    fn add_learner(&self, at: usize) -> Result<(), String> {
        let addr = self.cluster.addr(at);
        self.change(|list| list.push(Member::learner(id(at), addr.clone())))
    }

    fn until_caught_up(&self, at: usize) -> Result<(), String> {
        let leader = self.cluster.leader();
        until("learner that has the log", || {
            let peers = leader.status().peers;
            peers.iter().any(|peer| peer.id == id(at) && peer.caught_up)
        })
    }

    /// Lets a removed node start anew, and wait to be added.
    fn wipe(&mut self, at: usize) -> Result<(), String> {
        self.cluster.stop(at)?;
        let dir = self.cluster.node_dir(at);
        std::fs::remove_dir_all(dir).map_err(|error| error.to_string())?;
        self.cluster.start(at, Count::default())
    }

    /// Lets another node lead, and waits until it does.
    fn transfer(&self) -> Result<(), String> {
        let mut failed = None;
        until("transfer of the leadership", || {
            let transfer = self.cluster.leader().transfer_leadership(None);
            failed = transfer.and_then(|pending| pending.wait()).err();
            !matches!(failed, Some(TransferError::InProgress))
        })?;
        failed.map_or(Ok(()), |error| Err(error.to_string()))
    }
}
