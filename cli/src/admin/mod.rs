//! `ringraft admin`: asks the hosts of a cluster for their status, and changes members and leaders.

mod addresses;
pub(crate) mod all;
pub(crate) mod census;
mod consent;
mod groups;
mod members;
mod newcomers;
mod outcome;
mod problems;
mod replicas;
mod reset;
pub(crate) mod retry;
pub(crate) mod selection;
mod slow;
mod status;
mod stop;
mod summary;
mod transfer;
mod wait;

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Arg, Args, Subcommand};
use net::GuardOptions;
use ringraft::admin::{self, AdminError, Hosts, MemberChange, MemberChangeError, Survey};
use ringraft::options::Guard;
use ringraft::{Member, NodeId};
use serde_json::json;
use storage::lock::Mutex;

use crate::CliError;
use crate::out::Output;
use census::Census;
use newcomers::Newcomers;
use outcome::{Changed, Wanted};

/// Headings of options in the help.
const CONNECTION: &str = "Connection";
pub(crate) const GROUPS: &str = "Groups";

const HELP: &str = "\
The tool finds the other members and the leader by itself. A change that was interrupted continues when it \
is asked for again. `status`, `slow` and `members` ask once. The other commands wait for elections, restarts \
and busy nodes, within --timeout.

Exit codes:
  0  done: a survey after the last change has shown its result
  1  refused: nothing has changed, or what was shown
     after `status`: something is wrong, and the last lines say what
  2  wrong usage, or no node answers
  3  the outcome is unknown
  4  not done in time; try again";

#[derive(Debug, Args)]
#[command(after_help = HELP, mut_args(in_any_position))]
pub(crate) struct AdminArgs {
    /// The group; needed if the hosts have several
    #[arg(long, global = true, help_heading = GROUPS)]
    group: Option<u32>,
    /// Execute the command for each group that it concerns, until one fails
    #[arg(long, global = true, help_heading = GROUPS, conflicts_with = "group")]
    all: bool,
    /// The most groups in progress [default: 8 with --all, 4 for rebalance-replicas]
    #[arg(long, global = true, help_heading = GROUPS, value_name = "GROUPS", value_parser = all::parallel_parser())]
    parallel: Option<u8>,
    /// Let a new replica have the space that the other groups of its host need, and do not take yet
    #[arg(long, global = true, help_heading = GROUPS)]
    overcommit: bool,
    /// Accept an address at which its node does not answer now
    #[arg(long, global = true)]
    offline: bool,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    /// Give up when there has been no progress for this long
    #[arg(long, global = true, value_name = "SECONDS", default_value_t = 30)]
    timeout: u64,
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(subcommand)]
    command: Command,
}

impl AdminArgs {
    fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout)
    }
}

/// Accepts the options of the connection before and after the subcommand. Clap cannot require such
/// an option, so [`execute`] does.
fn in_any_position(arg: Arg) -> Arg {
    if arg.get_help_heading() == Some(CONNECTION) {
        arg.required(false).global(true)
    } else {
        arg
    }
}

/// Where the nodes are, and how they protect their connections. Flatten it last: its heading also
/// applies to later options.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = CONNECTION)]
pub(crate) struct ClusterArgs {
    /// Raft addresses of some nodes, separated by commas
    #[arg(
        long,
        value_name = "HOST:PORT,...",
        value_delimiter = ',',
        required = true
    )]
    peers: Vec<String>,
    #[command(flatten)]
    guard: GuardOptions,
}

impl ClusterArgs {
    pub(crate) fn peers(&self) -> &[String] {
        &self.peers
    }

    pub(crate) fn guard(&self) -> Result<Guard, CliError> {
        let guard = self.guard.load(None);
        guard.map_err(|error| CliError::Message(error.to_string()))
    }
}

#[derive(Clone, Debug, Subcommand)]
enum Command {
    /// Shows each group on each node; on a terminal, many groups are summarised unless --all is
    /// given
    Status {
        /// Show a row for each host, and only the groups that are in trouble
        #[arg(long)]
        summary: bool,
    },
    /// Shows where the time of commands goes, and what to do about it
    Slow,
    /// Shows the members, with their roles, addresses and priorities
    Members,
    /// Adds a node that receives the log and does not vote
    Learner(NewNode),
    /// Adds a node that votes once it has the log
    Add(NewNode),
    /// Lets a learner vote, once it has the log
    Promote(OneNode),
    /// Turns a voter into a learner
    Demote(OneNode),
    /// Removes a member, also the leader
    Remove(OneNode),
    /// Lets a new node take the place of another one, which may be dead
    Replace {
        /// The member that leaves
        old: u32,
        #[command(flatten)]
        new: NewNode,
    },
    /// Changes the address at which the others reach a member
    Move(NewNode),
    /// Makes exactly these nodes the members
    Set {
        /// The members, as ID=HOST:PORT, and ID=HOST:PORT,learner for those that do not vote
        #[arg(required = true, value_parser = parse_member)]
        members: Vec<Member>,
        #[command(flatten)]
        expected: Expected,
    },
    /// Takes back the change of the voters that the leader has begun
    #[command(name = "abandon")]
    TakeBack,
    /// Sets the priority of a voter: of those that are up, the one with the highest leads
    Priority {
        #[command(flatten)]
        node: OneNode,
        /// 0 to 65535, or none; 0: leads only while no other can
        #[arg(value_parser = parse_priority)]
        priority: Priority,
    },
    /// Lets another node lead: this one, or the one that can serve soonest
    Transfer {
        /// The node that is to lead
        id: Option<u32>,
    },
    /// Distributes the leaders of all groups evenly over the nodes
    Rebalance,
    /// Moves replicas onto new hosts, or off hosts that are to leave
    #[command(after_help = replicas::HELP)]
    RebalanceReplicas(replicas::ReplicaArgs),
    /// Takes a snapshot on each node, or on one
    Snapshot {
        /// The node
        id: Option<u32>,
    },
    /// Waits until the group is in a certain state
    Wait(WaitFor),
    /// Succeeds if each group keeps a majority of sound voters without these nodes
    #[command(after_help = stop::HELP)]
    OkToStop {
        /// The nodes that are to be stopped together
        #[arg(value_name = "ID,...", value_delimiter = ',', required = true)]
        nodes: Vec<u32>,
    },
    /// Lets each group that has lost its majority go on with one member; this may LOSE commands
    #[command(after_help = reset::HELP)]
    UnsafeResetMembers(reset::ResetArgs),
    #[command(flatten)]
    Host(groups::HostCommand),
}

#[derive(Clone, Debug, Args)]
struct NewNode {
    /// The id of the node
    id: u32,
    /// The raft address of the node
    #[arg(value_name = "HOST:PORT")]
    addr: String,
    #[command(flatten)]
    expected: Expected,
}

#[derive(Clone, Debug, Args)]
struct OneNode {
    /// The id of the node
    id: u32,
    #[command(flatten)]
    expected: Expected,
}

#[derive(Clone, Copy, Debug, Args)]
struct Expected {
    /// Refuse unless the members are those of this entry; `members` shows it
    #[arg(long = "expected", value_name = "INDEX")]
    index: Option<u64>,
}

#[derive(Clone, Copy, Debug, Args)]
#[group(required = true, multiple = false)]
struct WaitFor {
    /// A leader is known
    #[arg(long)]
    leader: bool,
    /// All members have applied this entry
    #[arg(long, value_name = "INDEX")]
    applied: Option<u64>,
    /// This node is a member and has the log
    #[arg(long, value_name = "ID")]
    member: Option<u32>,
}

/// `None`: no priority.
#[derive(Clone, Copy, Debug)]
struct Priority(Option<u16>);

fn parse_priority(text: &str) -> Result<Priority, String> {
    match text {
        "none" => Ok(Priority(None)),
        number => {
            let number = number.parse().map(|number| Priority(Some(number)));
            number.map_err(|_| "neither a number from 0 to 65535 nor none".into())
        }
    }
}

pub(crate) fn parse_member(text: &str) -> Result<Member, String> {
    let (id, addr) = text.split_once('=').ok_or("not ID=HOST:PORT")?;
    let id = NodeId(id.parse().map_err(|_| format!("{id:?} is not a node id"))?);
    if let Some((for_peers, _)) = addr.split_once('/') {
        return Err(format!(
            "a member has only its address for peers, without that for clients: write {id}={for_peers}"
        ));
    }
    Ok(match addr.strip_suffix(",learner") {
        Some(addr) => Member::learner(id, addr),
        None => Member::voter(id, addr),
    })
}

/// How a command failed.
#[derive(Debug)]
pub(crate) enum Failure {
    Admin(AdminError),
    Output(CliError),
}

impl From<AdminError> for Failure {
    fn from(error: AdminError) -> Self {
        Self::Admin(error)
    }
}

impl From<CliError> for Failure {
    fn from(error: CliError) -> Self {
        Self::Output(error)
    }
}

/// Executes the command.
pub(crate) fn run(args: &AdminArgs, out: &mut Output) -> Result<ExitCode, CliError> {
    let outcome = execute(args, out);
    conclude(outcome, args.json, out)
}

/// Reports a failure. Returns the exit code.
pub(crate) fn conclude(
    outcome: Result<ExitCode, Failure>,
    json: bool,
    out: &mut Output,
) -> Result<ExitCode, CliError> {
    let error = &match outcome {
        Ok(code) => return Ok(code),
        Err(Failure::Output(error)) => return Err(error),
        Err(Failure::Admin(error)) => error,
    };
    let (code, text) = (exit_code(error), error.to_string());
    if json {
        out.json(&json!({ "error": text, "code": code }))?;
    }
    out.flush()?;
    eprintln!("ringraft: {text}");
    Ok(ExitCode::from(code))
}

fn exit_code(error: &AdminError) -> u8 {
    match error {
        AdminError::Unfit(_) | AdminError::Refused(_) => 1,
        AdminError::Unreachable(_) => 2,
        AdminError::TimedOut(_) => 4,
        _ => 3,
    }
}

fn execute(args: &AdminArgs, out: &mut Output) -> Result<ExitCode, Failure> {
    if args.cluster.peers().is_empty() {
        let text = "--peers is required: the raft address of a node, as HOST:PORT";
        return Err(CliError::Message(text.into()).into());
    }
    let mut hosts = Hosts::new(args.cluster.peers(), args.cluster.guard()?, args.timeout());
    out.allow_summary(!args.json && !matches!(args.command, Command::Members));
    match &args.command {
        Command::Status { summary } => return status::show(&mut hosts, *summary, args, out),
        Command::Slow => slow::show(&mut hosts, args, out)?,
        Command::Rebalance => transfer::rebalance(&mut hosts, args, out)?,
        Command::RebalanceReplicas(wishes) => replicas::run(&mut hosts, wishes, args, out)?,
        Command::Host(command) => groups::run(&mut hosts, command, args, out)?,
        Command::OkToStop { nodes } => stop::run(&mut hosts, nodes, args, out)?,
        Command::UnsafeResetMembers(lost) => reset::run(&mut hosts, lost, args, out)?,
        _ if args.all => execute_for_all(&mut hosts, args, out)?,
        Command::Wait(what) => wait::run(&mut hosts, *what, None, args, out)?,
        _ => execute_for_one(&mut hosts, args, out)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn execute_for_one(hosts: &mut Hosts, args: &AdminArgs, out: &mut Output) -> Result<(), Failure> {
    let survey = match args.command {
        Command::Members => hosts.survey(false)?,
        _ => retry::open_groups(hosts, args.group)?,
    };
    let group = one_group(&survey.groups(), args.group)?;
    let census = Census::new(survey);
    selection::check_leaving(&census, &args.command)?;
    let newcomers = Newcomers::find(hosts, &census, args)?;
    let wanted = Wanted::of(&args.command, &census);
    wanted
        .iter()
        .try_for_each(|it| it.prepare(hosts, &newcomers))?;
    newcomers.open(hosts, group, &census.survey, args)?;
    let Some(wanted) = wanted else {
        return execute_for(hosts, group, &census.survey, args, out).map(drop);
    };
    // The result is printed only once it is confirmed, so that JSON has one value.
    let mut result = out.in_memory();
    let leader = match execute_for(hosts, group, &census.survey, args, &mut result) {
        Err(Failure::Admin(AdminError::Unfit(MemberChangeError::NotMember { node })))
            if selection::is_repeated(&census, &args.command, node.0) =>
        {
            members::show(&census.survey, group, args, &mut result)?;
            None
        }
        outcome => outcome?,
    };
    wanted.confirm(hosts, &[(group, leader)].into(), false)?;
    Ok(out.append(&result)?)
}

fn execute_for_all(hosts: &mut Hosts, args: &AdminArgs, out: &mut Output) -> Result<(), Failure> {
    let census = selection::take_census(hosts, &args.command)?;
    selection::check_leaving(&census, &args.command)?;
    let selected = selection::select(&census, &args.command)?;
    let newcomers = Newcomers::find(hosts, &census, args)?;
    let wanted = Wanted::of(&args.command, &census);
    wanted
        .iter()
        .try_for_each(|it| it.prepare(hosts, &newcomers))?;
    let changed = Mutex::new(Changed::new());
    let work = |hosts: &mut Hosts, group, known: &&Survey, out: &mut Output| {
        hosts.focus(group, known);
        if !args.json {
            out.line(format_args!("group {group}:"))?;
        }
        newcomers.open(hosts, group, known, args)?;
        match execute_for(hosts, group, known, args, out) {
            // The group had no final, committed members during the survey, and is not concerned
            // after all.
            Err(Failure::Admin(AdminError::Unfit(MemberChangeError::NotMember { node })))
                if selection::subject(&args.command) == Some(node.0) =>
            {
                members::show(&hosts.survey(false)?, group, args, out)
            }
            outcome => {
                let leader = outcome?;
                changed.lock().insert(group, leader);
                Ok(())
            }
        }
    };
    let workers = (0..args.parallel.unwrap_or(all::PARALLEL)).map(|_| hosts.fork());
    all::run(
        &selected,
        census.groups.len() - selected.len(),
        workers,
        out,
        work,
    )?;
    match wanted {
        Some(wanted) => Ok(wanted.confirm(hosts, &changed.into_inner(), true)?),
        None => Ok(census.check(&BTreeSet::new())?),
    }
}

/// Executes a command for one group. `known` is the survey that has found the group. Returns the
/// leader that a transfer has chosen.
fn execute_for(
    hosts: &mut Hosts,
    group: u32,
    known: &Survey,
    args: &AdminArgs,
    out: &mut Output,
) -> Result<Option<u32>, Failure> {
    if let Some((change, expected)) = change_of(&args.command) {
        hosts.change_members(group, &change, expected)?;
        members::show(&hosts.survey(false)?, group, args, out)?;
        return Ok(None);
    }
    match &args.command {
        Command::Members => members::show(known, group, args, out)?,
        Command::Wait(what) => wait::run(hosts, *what, Some((group, known)), args, out)?,
        Command::TakeBack => {
            let answer = hosts.ask_leader(group, &admin::Command::TakeBackChange)?;
            if args.json {
                out.json(&json!(answer))?;
            } else {
                out.line("the change was taken back")?;
            }
        }
        Command::Transfer { id } => return transfer::run(hosts, group, *id, args, out).map(Some),
        Command::Snapshot { id } => status::snapshot(hosts, group, *id, args, out)?,
        other => unreachable!("{other:?} was executed above"),
    }
    Ok(None)
}

/// Commands that change the members.
fn change_of(command: &Command) -> Option<(MemberChange, Option<u64>)> {
    let voter = |new: &NewNode| Member::voter(NodeId(new.id), &new.addr);
    let learner = |new: &NewNode| Member::learner(NodeId(new.id), &new.addr);
    let id = |node: &OneNode| NodeId(node.id);
    let (change, expected) = match command {
        Command::Learner(new) => (MemberChange::Add(learner(new)), new.expected),
        Command::Add(new) => (MemberChange::Add(voter(new)), new.expected),
        Command::Promote(node) => (MemberChange::Promote(id(node)), node.expected),
        Command::Demote(node) => (MemberChange::Demote(id(node)), node.expected),
        Command::Remove(node) => (MemberChange::Remove(id(node)), node.expected),
        Command::Replace { old, new } => {
            let old = NodeId(*old);
            let change = MemberChange::Replace {
                old,
                new: learner(new),
            };
            (change, new.expected)
        }
        Command::Move(new) => {
            let (node, addr) = (NodeId(new.id), new.addr.clone());
            (MemberChange::Move { node, addr }, new.expected)
        }
        Command::Set { members, expected } => (MemberChange::Set(members.clone()), *expected),
        Command::Priority { node, priority } => {
            let change = MemberChange::Prioritize {
                node: id(node),
                priority: priority.0,
            };
            (change, node.expected)
        }
        _ => return None,
    };
    Some((change, expected.index))
}

/// The group of the command line, or the only one that there is.
pub(crate) fn one_group(groups: &[u32], group: Option<u32>) -> Result<u32, AdminError> {
    let problem = match (group, groups) {
        (Some(group), _) if groups.contains(&group) => return Ok(group),
        (None, [group]) => return Ok(*group),
        (None, []) => "the nodes have no open group".into(),
        (Some(group), _) => {
            format!("group {group} is not open on any node that answers: they have {groups:?}")
        }
        (None, _) => {
            format!("the nodes have the groups {groups:?}: name one with --group, or use --all")
        }
    };
    Err(AdminError::Unreachable(problem))
}
