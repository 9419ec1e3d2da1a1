//! An operator's view of a cluster: finds the reachable hosts and the leader of each group, and
//! sends them requests.
//!
//! A *survey* collects the status reports of all hosts. It begins with the *named* addresses, which
//! the operator has given. Each report lists members and a roster, which lead to further hosts. The
//! survey asks those too, until no new address appears. A host that does not answer is *silent*.
//!
//! A survey never mixes two clusters. The first host that answers decides which cluster is meant,
//! and a host of any other cluster is *foreign* (`identity.rs`):
//!
//! - A foreign host at a named address fails the survey, since the operator's list is wrong.
//! - A foreign host at a discovered address counts as silent, and so does any foreign host in a
//!   survey with a focus (`focus.rs`).
//!
//! For example, A, B and C form a cluster, and a restored copy of it now runs at C's address. With
//! only A named, the survey has A and B, and lists C as silent. With A and C named, it fails.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::thread;
use std::time::{Duration, Instant};

use net::{ClusterUid, Guard, UsedUids};

use crate::admin::client::Client;
use crate::admin::focus::{ANSWER_TIMEOUT, SilentHosts};
use crate::admin::identity;
use crate::admin::member_change::MemberChangeError;
use crate::admin::message::{Answer, Command, Request};
use crate::admin::report::{GroupReport, HostReport, MemberReport};
use crate::admin::roster::Roster;

/// The first pause before a request is retried.
pub(super) const PAUSE: Duration = Duration::from_millis(50);
/// The longest pause of [`Hosts::retry`]. The pauses double, because each attempt may connect to
/// all hosts.
const MAX_PAUSE: Duration = Duration::from_millis(400);

/// Why an operator's request was not executed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AdminError {
    /// The change does not fit the members. Nothing has changed.
    Unfit(MemberChangeError),
    /// The request was refused, for this reason. Nothing has changed.
    Refused(String),
    /// No host answers, or none has the group.
    Unreachable(String),
    /// The request may have been executed, or may still be.
    Unknown(String),
    /// The request was not executed within the timeout, for this reason. A membership change may
    /// have made some of its steps.
    TimedOut(String),
}

impl fmt::Display for AdminError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unfit(error) => error.fmt(f),
            Self::Refused(text) | Self::Unreachable(text) => f.write_str(text),
            Self::Unknown(text) => write!(f, "outcome unknown: {text}"),
            Self::TimedOut(text) => write!(f, "not done within the time limit: {text}"),
        }
    }
}

impl std::error::Error for AdminError {}

impl AdminError {
    /// The error that an answer stands for; `None` if the command was executed. An answer that a
    /// retry may cure becomes `TimedOut`, which is the outcome if the retries run out.
    pub(super) fn of(answer: &Answer) -> Option<Self> {
        match answer {
            Answer::Status(_) | Answer::Groups { .. } | Answer::Done { .. } => None,
            Answer::NotLeader { .. } => Some(Self::TimedOut("the leader has changed".into())),
            Answer::NotCaughtUp { node } => {
                Some(Self::TimedOut(format!("node {node} has not caught up")))
            }
            Answer::TryAgain { why } => Some(Self::TimedOut(why.clone())),
            Answer::Refused { why } => Some(Self::Refused(why.clone())),
            Answer::Unknown { why } => Some(Self::Unknown(why.clone())),
        }
    }
}

/// The hosts of a cluster. One address is enough: the other hosts are found in the groups' member
/// lists, and in the list of hosts that the tool has stored on each [`Host`](crate::Host).
#[derive(Debug)]
pub struct Hosts {
    /// The addresses with which each survey begins.
    named: Vec<String>,
    /// The addresses of all members in the last survey. A survey falls back on them if no named
    /// host answers with a group.
    found: Vec<String>,
    guard: Guard,
    /// Connections by node id.
    pub(super) open: BTreeMap<u32, Client>,
    /// The leader that was found last, and the history of its group. [`Hosts::leader`] asks that
    /// host first.
    leader: Option<(u32, String)>,
    /// The last survey has failed for a reason that no retry cures, such as a wrong key.
    is_hopeless: bool,
    /// The node whose backup broke off last. It is asked after the other sources.
    pub(super) failed_source: Option<u32>,
    /// The node that is asked for a backup first, if it can give one.
    pub(super) preferred_source: Option<u32>,
    /// The last backup was made without a leader.
    pub(super) was_backup_stale: bool,
    /// The uids of the hosts that surveys have accepted. A host whose uid conflicts with one of
    /// them is foreign in every later survey too.
    uids: UsedUids,
    /// The only group about which surveys ask (`focus.rs`).
    pub(super) focus: Option<u32>,
    /// The node that has answered at each address.
    nodes: BTreeMap<String, u32>,
    silent: SilentHosts,
    /// How long a command is retried without progress.
    pub(super) timeout: Duration,
}

/// The reports of the hosts, from [`Hosts::survey`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Survey {
    /// Reports by node id.
    pub hosts: BTreeMap<u32, HostReport>,
    /// Why each of the other hosts did not answer, by address.
    pub silent: BTreeMap<String, String>,
    /// The nodes that have answered, in the order in which they were asked: named hosts first.
    order: Vec<u32>,
    /// The address at which each node in `hosts` has answered.
    addrs: BTreeMap<u32, String>,
    /// The rosters of the hosts, merged.
    roster: Roster,
    /// The uid of the surveyed cluster.
    uid: ClusterUid,
    /// The node id of each host that has this cluster's name but belongs to another cluster, by
    /// address.
    foreign: BTreeMap<String, u32>,
}

impl Survey {
    /// Returns each node that has this group open, with its report of the group.
    pub fn group(&self, group: u32) -> impl Iterator<Item = (u32, &GroupReport)> {
        let hosts = self.hosts.iter();
        hosts.filter_map(move |(node, host)| Some((*node, host.group(group)?)))
    }

    /// Returns the leader of a group, with its report. Of several nodes that claim to lead, the one
    /// with the highest term counts.
    ///
    /// A group has two histories if its members were reset on one node while the old members went
    /// on. The result is then the leader of the history that the first named host has.
    pub fn leader(&self, group: u32) -> Option<(u32, &GroupReport)> {
        let history = self.history(group)?;
        let leaders = self.group(group).filter(|(_, report)| report.leads());
        let leaders = leaders.filter(|(_, report)| report.founding == history);
        leaders.max_by_key(|(_, report)| report.term)
    }

    /// The history that the operator means: the history of the first asked host that has joined the
    /// group.
    fn history(&self, group: u32) -> Option<&str> {
        let reports = self
            .order
            .iter()
            .filter_map(|node| self.hosts.get(node)?.group(group));
        let mut joined = reports.filter(|report| report.has_joined());
        joined.next().map(|report| report.founding.as_str())
    }

    /// Returns the nodes of each history of this group. A group has more than one history if its
    /// members were reset on one node while the old members went on.
    pub fn foundings(&self, group: u32) -> BTreeMap<&str, Vec<u32>> {
        let mut histories = BTreeMap::<&str, Vec<u32>>::new();
        for (node, report) in self.group(group).filter(|(_, report)| report.has_joined()) {
            histories.entry(&report.founding).or_default().push(node);
        }
        histories
    }

    /// The groups that any host has open.
    pub fn groups(&self) -> Vec<u32> {
        let groups = self.hosts.values().flat_map(|host| &host.groups);
        let mut groups: Vec<u32> = groups.map(|report| report.group).collect();
        groups.sort_unstable();
        groups.dedup();
        groups
    }

    /// The zone of a host. The zone that the host's [program](crate::Builder::zone) sets takes
    /// precedence over the zone that the tool has stored.
    pub fn zone(&self, node: u32) -> Option<&str> {
        let own = self.hosts.get(&node).and_then(|host| host.zone.as_deref());
        own.or(self.roster.zone(node))
    }

    /// The rosters of the hosts, merged. Empty in a survey with a focus.
    #[doc(hidden)]
    pub fn roster(&self) -> &Roster {
        &self.roster
    }

    /// The uid of the cluster.
    #[doc(hidden)]
    pub fn uid(&self) -> ClusterUid {
        self.uid
    }

    /// Returns the nodes of each live history of a group. A history is live if one of its nodes has
    /// committed the voter records (entry 2), and has not excluded itself from the group. Only an
    /// operator can choose between two live histories.
    #[doc(hidden)]
    pub fn histories(&self, group: u32) -> Vec<Vec<u32>> {
        let is_live = |node: &u32| {
            let report = self.hosts[node].group(group);
            report.is_some_and(|it| it.committed >= 2 && !it.is_excluded)
        };
        let histories = self.foundings(group).into_values();
        histories.filter(|it| it.iter().any(is_live)).collect()
    }

    /// Says why the surveyed cluster may be the wrong one: a host of another cluster has the same
    /// id and address as a host of this cluster.
    ///
    /// This follows a split brain of the lowest group, from which the uid is derived. For example,
    /// host C has lost its disk and bootstrapped that group again, while A and B go on. C now has
    /// another uid, but A and B still list C as a member.
    #[doc(hidden)]
    pub fn why_contested(&self) -> Option<String> {
        let is_member =
            |(addr, node): &(&String, &u32)| self.addresses(|id| id == **node).contains(addr);
        let (addr, node) = self.foreign.iter().find(is_member)?;
        Some(format!(
            "node {node} at {addr} has different histories, of another cluster with this name: name the node whose history is right"
        ))
    }

    /// The address at which a node has answered.
    #[doc(hidden)]
    pub fn addr(&self, node: u32) -> Option<&str> {
        self.addrs.get(&node).map(String::as_str)
    }

    /// Splits the survey into one survey for each group. Each part has the hosts that have the
    /// group open or are its members. Use this for many groups: the other methods search all
    /// reports of a host on each call.
    #[doc(hidden)]
    pub fn by_group(&self) -> BTreeMap<u32, Survey> {
        let mut parts = BTreeMap::<u32, Survey>::new();
        for (node, host) in &self.hosts {
            for report in &host.groups {
                let part = parts.entry(report.group).or_default();
                part.add_host(*node, host).groups.push(report.clone());
                for member in &report.members.list {
                    if let Some(host) = self.hosts.get(&member.id) {
                        part.add_host(member.id, host);
                    } else if let Some(why) = self.silent.get(&member.addr) {
                        part.silent.insert(member.addr.clone(), why.clone());
                    }
                }
            }
        }
        for part in parts.values_mut() {
            for node in self.order.iter().filter(|it| part.hosts.contains_key(it)) {
                part.order.push(*node);
                part.addrs.insert(*node, self.addrs[node].clone());
            }
        }
        parts
    }

    /// Whether the host at `addr` runs a single group, and so has no uid, and is a peer of a host
    /// in this survey: one of the two lists the other as a member.
    ///
    /// Such a host is never foreign. If it has another history, the group has a split brain, and
    /// the survey has to show both sides to the operator.
    fn is_peer_without_uid(&self, host: &HostReport, addr: &str) -> bool {
        let mut members = host.groups.iter().flat_map(|it| &it.members.list);
        host.roster.is_none()
            && host.uid().anchor().is_none()
            && (members.any(|it| self.addr(it.id) == Some(&it.addr))
                || (self.addresses(|id| id == host.node).iter()).any(|it| it == addr))
    }

    /// Adds a copy of `host` without its groups, unless the survey has that node already.
    fn add_host(&mut self, node: u32, host: &HostReport) -> &mut HostReport {
        self.hosts.entry(node).or_insert_with(|| HostReport {
            node: host.node,
            version: host.version.clone(),
            accepts_replicas: host.accepts_replicas,
            ..HostReport::default()
        })
    }

    /// Addresses of members that have not reported: those in the log and in the roster, and then
    /// those in the lists of the nodes.
    fn missing(&self) -> Vec<String> {
        let mut addrs = self.addresses(|id| !self.hosts.contains_key(&id));
        addrs.retain(|addr| !self.silent.contains_key(addr));
        if addrs.is_empty() {
            let moved = self
                .moved()
                .filter(|line| !self.hosts.contains_key(&line.id));
            let moved = moved.map(|line| line.addr.clone());
            addrs.extend(moved.filter(|addr| !self.silent.contains_key(addr)));
            addrs.sort_unstable();
            addrs.dedup();
        }
        addrs
    }

    /// The lines of the nodes' lists that give a member another address than the log does. A line
    /// is left out if the reporting node has a refusal for that id, since a refused node is no
    /// member.
    fn moved(&self) -> impl Iterator<Item = &MemberReport> {
        let groups = self.hosts.values().flat_map(|host| &host.groups);
        groups.flat_map(|group| {
            group.listed.iter().filter(|line| {
                group.members.list.iter().any(|member| member.id == line.id)
                    && group.refusals.iter().all(|refusal| refusal.peer != line.id)
            })
        })
    }

    /// The addresses of the wanted node ids, from the members of every group and from the roster.
    fn addresses(&self, is_wanted: impl Fn(u32) -> bool) -> Vec<String> {
        let groups = self.hosts.values().flat_map(|host| &host.groups);
        let members = groups.flat_map(|group| &group.members.list);
        let mut all = BTreeSet::from_iter(members.map(|it| (it.id, it.addr.as_str())));
        all.extend(self.roster.hosts());
        let wanted = all.into_iter().filter(|(id, _)| is_wanted(*id));
        let addrs = BTreeSet::from_iter(wanted.map(|(_, addr)| addr));
        addrs.into_iter().map(String::from).collect()
    }

    /// Lists the silent addresses with their errors, for a message.
    pub(super) fn why_silent(&self) -> String {
        let silent = self.silent.iter();
        let silent: Vec<String> = silent.map(|(addr, why)| format!("{addr}: {why}")).collect();
        silent.join("; ")
    }
}

impl Hosts {
    /// Creates a view of the hosts at these addresses (`host:port`), and of the hosts that they
    /// know. `guard` has to match the hosts' guard. `timeout` is how long a command is retried
    /// without progress.
    pub fn new(addrs: &[String], guard: Guard, timeout: Duration) -> Self {
        Self {
            named: addrs.to_vec(),
            found: Vec::new(),
            guard,
            open: BTreeMap::new(),
            leader: None,
            is_hopeless: false,
            failed_source: None,
            preferred_source: None,
            was_backup_stale: false,
            uids: UsedUids::default(),
            focus: None,
            nodes: BTreeMap::new(),
            silent: SilentHosts::default(),
            timeout,
        }
    }

    /// Returns a copy for another thread. The copy has connections of its own, and shares the list
    /// of silent hosts.
    #[doc(hidden)]
    pub fn fork(&self) -> Self {
        Self {
            silent: self.silent.clone(),
            uids: self.uids.clone(),
            ..Self::new(&self.named, self.guard.clone(), self.timeout)
        }
    }

    /// Makes later surveys ask only about `group`, without details. They begin with the hosts of
    /// `known`, which is the group's part of an earlier survey ([`Survey::by_group`]).
    #[doc(hidden)]
    pub fn focus(&mut self, group: u32, known: &Survey) {
        let addrs = known.order.iter().map(|node| known.addrs[node].clone());
        self.named = addrs.collect();
        self.found.clone_from(&self.named);
        self.focus = Some(group);
        let leader = known.leader(group);
        self.leader = leader.map(|(node, report)| (node, report.founding.clone()));
    }

    /// Lets surveys ask the host at `addr` too, until the next [`focus`](Hosts::focus).
    #[doc(hidden)]
    pub fn include(&mut self, addr: &str) {
        if !self.named.iter().any(|named| named == addr) {
            self.named.push(addr.into());
        }
    }

    /// Whether a request can be sent to `node` without another survey.
    #[doc(hidden)]
    pub fn is_connected(&self, node: u32) -> bool {
        self.open.contains_key(&node)
    }

    /// Asks only the host at `addr` for its status.
    ///
    /// # Errors
    /// As [`Client::connect`] and [`Client::ask`].
    #[doc(hidden)]
    pub fn host_at(&self, addr: &str) -> io::Result<HostReport> {
        ask_one(addr, &self.guard, false).map(|(_, report)| report)
    }

    /// The id of the node at `addr`, from the handshake. This also works for a node that answers no
    /// request yet.
    #[doc(hidden)]
    pub fn node_at(&self, addr: &str) -> io::Result<u32> {
        Client::connect(addr, &self.guard, ANSWER_TIMEOUT).map(|client| client.node().0)
    }

    /// Whether the same process answers at both addresses, as it does behind two names of one
    /// machine.
    #[doc(hidden)]
    pub fn is_same_process(&self, addr: &str, other: &str) -> io::Result<bool> {
        let nonce = |addr| {
            Client::connect(addr, &self.guard, ANSWER_TIMEOUT).map(|client| client.greeting.nonce)
        };
        Ok(nonce(addr)? == nonce(other)?)
    }

    /// Says why a host cannot join the cluster of the `survey`; `None` if it can. A
    /// [free](HostReport::is_free) host can join any cluster.
    #[doc(hidden)]
    pub fn why_foreign(&self, host: &HostReport, survey: &Survey) -> Option<String> {
        identity::why_foreign(host, &self.uids, &survey.hosts).filter(|_| !host.is_free())
    }

    /// Asks all hosts for their status in parallel, and blocks until each has answered or timed
    /// out. With `detail`, the reports also have rings, latencies and events. If no named host
    /// answers with a group, the members that the last survey found are asked too.
    ///
    /// # Errors
    /// `Unreachable` if no host answers, if the named hosts belong to several clusters, or if an
    /// empty host has the id of another host.
    pub fn survey(&mut self, detail: bool) -> Result<Survey, AdminError> {
        let mut survey = Survey::default();
        let mut addrs = self.named.clone();
        let mut asked = Vec::new();
        // Only a first survey can be hopeless because of refusals: a host that is stopping may seem
        // to refuse a tool that it has served before. `ask_all` clears the flag at the first error
        // that may be temporary.
        self.is_hopeless = self.found.is_empty();
        while !addrs.is_empty() {
            self.ask_all(&addrs, detail, &mut survey)?;
            asked.append(&mut addrs);
            addrs = survey.missing();
            // A named host may have come back with an empty disk, and then knows no other host.
            if addrs.is_empty() && survey.hosts.values().all(|host| host.groups.is_empty()) {
                addrs.clone_from(&self.found);
            }
            // Ask each address once. If another node answers at a missing member's address, that
            // member stays missing, and the loop would never end.
            addrs.retain(|addr| !asked.contains(addr));
        }
        if survey.hosts.is_empty() {
            let why = survey.why_silent();
            return Err(AdminError::Unreachable(format!("no node answers: {why}")));
        }
        debug_assert!(
            survey.hosts.keys().eq(survey.addrs.keys()),
            "the reports and the addresses are of different nodes: {:?}",
            survey.addrs
        );
        self.check_empty_hosts(&survey)?;
        self.is_hopeless = false;
        survey.uid = self.uids.joined();
        if self.focus.is_some() {
            // The group's replicas may move away from all hosts with which the focus began, so
            // later surveys also begin with the hosts that this survey has found.
            survey.addrs.values().for_each(|addr| self.include(addr));
        }
        self.found = survey.addresses(|_| true);
        self.found
            .extend(survey.moved().map(|line| line.addr.clone()));
        // A member that has moved is not missed at its old address.
        let missed = survey.addresses(|id| !survey.hosts.contains_key(&id));
        let is_missed = |addr: &String| missed.contains(addr) || self.named.contains(addr);
        survey.silent.retain(|addr, _| is_missed(addr));
        Ok(survey)
    }

    /// Fails if an empty host has the id of a host that the cluster knows at another address.
    ///
    /// For example, the cluster has host 3 at address C, and an operator starts a new machine at
    /// address D with id 3 by mistake. The tool would take D for host 3 with a new disk, and would
    /// copy the replicas of host 3 to it.
    fn check_empty_hosts(&mut self, survey: &Survey) -> Result<(), AdminError> {
        for host in survey.hosts.values().filter(|it| it.is_free()) {
            let (node, addr) = (host.node, &survey.addrs[&host.node]);
            let known = survey.addresses(|id| id == node);
            let is_same = |other: &String| self.is_same_process(addr, other).unwrap_or(false);
            if !known.is_empty() && !known.contains(addr) && !known.iter().any(is_same) {
                self.is_hopeless = true;
                return Err(AdminError::Unreachable(format!(
                    "the empty host at {addr} has the id of node {node} at {}. Give it an id of its own; if node {node} \
                     has moved there, leave it out of --peers, and run `--all move {node} {addr}`",
                    known.join(", ")
                )));
            }
        }
        Ok(())
    }

    /// Asks these addresses in parallel, and adds each report or error to the survey.
    fn ask_all(
        &mut self,
        addrs: &[String],
        detail: bool,
        survey: &mut Survey,
    ) -> Result<(), AdminError> {
        let (guard, silent, focus) = (&self.guard, &self.silent, self.focus);
        let answers: Vec<_> = thread::scope(|scope| {
            let ask = |addr| {
                let addr: &String = addr;
                let Some(group) = focus else {
                    return scope.spawn(move || {
                        let answer = ask_one(addr, guard, detail);
                        silent.record(addr, &answer);
                        answer
                    });
                };
                let node = self.nodes.get(addr);
                let node = node.filter(|node| !survey.hosts.contains_key(node));
                let open = node.and_then(|node| self.open.remove(node));
                scope.spawn(move || silent.ask(addr, guard, group, open))
            };
            let asking: Vec<_> = addrs.iter().map(ask).collect();
            let answers = asking.into_iter().map(|asking| asking.join());
            answers.map(|answer| answer.expect("no panic")).collect()
        });
        for (addr, answer) in addrs.iter().zip(answers) {
            match answer {
                Ok((client, report)) => self.add_report(addr, client, report, survey)?,
                Err(error) => {
                    self.is_hopeless &= is_lasting(&error);
                    survey.silent.insert(addr.clone(), error.to_string());
                }
            }
        }
        Ok(())
    }

    /// Adds a host's report to the survey, unless the host belongs to another cluster than the
    /// first host. Fails if that foreign host was named, or if two processes have the same node id.
    fn add_report(
        &mut self,
        addr: &str,
        client: Client,
        report: HostReport,
        survey: &mut Survey,
    ) -> Result<(), AdminError> {
        let (node, theirs) = (report.node, client.cluster());
        let first = survey.order.first().and_then(|node| self.open.get(node));
        let why = match first.map(Client::cluster).filter(|ours| *ours != theirs) {
            Some(ours) => Some(format!(
                "node {node} there belongs to cluster {theirs:#x}, not to {ours:#x}"
            )),
            None if survey.is_peer_without_uid(&report, addr) => None,
            None => self.why_foreign(&report, survey).inspect(|_| {
                survey.foreign.insert(addr.into(), node);
            }),
        };
        if let Some(why) = why {
            let why = format!("{why}; ask it alone, with --peers {addr}");
            if self.named.iter().any(|it| it == addr) && self.focus.is_none() {
                self.is_hopeless = true;
                return Err(AdminError::Unreachable(format!(
                    "the addresses lead to nodes of different clusters: {addr}: {why}"
                )));
            }
            survey.silent.insert(addr.into(), why);
            return Ok(());
        }
        let earlier = survey.addrs.get(&node).filter(|_| report.roster.is_some());
        if let Some(other) = earlier
            && self
                .is_same_process(addr, other)
                .is_ok_and(|is_same| !is_same)
        {
            self.is_hopeless = true;
            return Err(AdminError::Unreachable(format!(
                "two hosts have the id {node}, at {other} and at {addr}: stop one, or give it an id of its own"
            )));
        }
        // A drained host still stores the uid and the roster of its former cluster, but may have
        // been meant for another cluster since. So both count only if it is the first host of the
        // survey, and does not conflict with the uids of earlier surveys.
        let is_first = survey.hosts.is_empty() && self.uids.conflict(report.uid()).is_none();
        if !report.is_free() || is_first {
            self.uids.add(report.uid());
            report.roster.iter().for_each(|it| survey.roster.merge(it));
        }
        survey.order.push(node);
        survey.addrs.insert(node, addr.into());
        self.nodes.insert(addr.into(), node);
        survey.hosts.insert(node, report);
        self.open.insert(node, client);
        Ok(())
    }

    /// Sends a request to a host that has answered a survey, and blocks until the host answers.
    ///
    /// # Errors
    /// `Unknown`: the connection is lost.
    pub fn ask(&mut self, node: u32, group: u32, command: Command) -> Result<Answer, AdminError> {
        self.request(node, Request::new(command).of_group(group))
    }

    /// Like [`ask`](Hosts::ask), for a request with further fields. The request's timeout is
    /// replaced by the `timeout` given to `new`.
    ///
    /// # Errors
    /// As [`ask`](Hosts::ask).
    pub fn request(&mut self, node: u32, mut request: Request) -> Result<Answer, AdminError> {
        self.complete(&mut request);
        self.send(node, &request)
    }

    /// Sets the request's timeout, and the uid of the surveyed cluster. A host of another cluster
    /// refuses a change with that uid.
    pub(super) fn complete(&self, request: &mut Request) {
        request.limit_ms = self.timeout.as_millis() as u64;
        request.uid = Some(self.uids.joined().0).filter(|uid| *uid != 0);
    }

    /// Sends a request over the open connection to `node`, and drops the connection if that fails.
    fn send(&mut self, node: u32, request: &Request) -> Result<Answer, AdminError> {
        let client = self.open.get_mut(&node);
        let answer = client.map_or(Err(io::ErrorKind::NotConnected.into()), |client| {
            client.ask(request)
        });
        answer.map_err(|error| {
            self.open.remove(&node);
            AdminError::Unknown(format!("node {node} did not answer: {error}"))
        })
    }

    /// Returns the leader of a group, with its report. `None`: no host that answers leads the
    /// group. Blocks like [`survey`](Hosts::survey).
    ///
    /// # Errors
    /// As [`survey`](Hosts::survey).
    pub fn leader(&mut self, group: u32) -> Result<Option<(u32, GroupReport)>, AdminError> {
        // Try the likely leader first: a survey takes two seconds if any host hangs.
        if let Some(leader) = self.leader.clone().or_else(|| self.hint(group))
            && let Some(report) = self.report(leader.0, group)
            && report.leads()
            && report.founding == leader.1
        {
            self.leader = Some(leader.clone());
            return Ok(Some((leader.0, report)));
        }
        let survey = self.survey(false)?;
        let leader = survey.leader(group);
        let leader = leader.map(|(node, report)| (node, report.clone()));
        let known = leader.as_ref();
        self.leader = known.map(|(node, report)| (*node, report.founding.clone()));
        Ok(leader)
    }

    /// Returns the leader that the first named host follows, with the group's history, and connects
    /// to that leader.
    fn hint(&mut self, group: u32) -> Option<(u32, String)> {
        // A hint asks for the status of all groups. With a focus, a survey is cheaper.
        let addr = self.named.first().filter(|_| self.focus.is_none())?.clone();
        let (client, host) = ask_one(&addr, &self.guard, false).ok()?;
        self.open.insert(host.node, client);
        let report = host.group(group).filter(|report| report.has_joined())?;
        let leader = report.leader?;
        if leader != host.node {
            let mut members = report.members.list.iter();
            let member = members.find(|member| member.id == leader)?;
            let (client, _) = ask_one(&member.addr, &self.guard, false).ok()?;
            self.open.insert(client.node().0, client);
        }
        Some((leader, report.founding.clone()))
    }

    /// Fetches the report of `group` from a host that has answered before.
    pub(super) fn report(&mut self, node: u32, group: u32) -> Option<GroupReport> {
        let mut request = Request::new(Command::Status { detail: false }).of_group(group);
        request.limit_ms = ANSWER_TIMEOUT.as_millis() as u64;
        match self.send(node, &request) {
            Ok(Answer::Status(host)) => host.group(group).cloned(),
            _ => None,
        }
    }

    /// Sends a request to the leader of a group, and repeats it until it is executed or refused.
    /// Blocks meanwhile.
    ///
    /// # Errors
    /// `Refused` and `Unknown` as the leader says. `TimedOut` if the group has no leader, or the
    /// leader cannot execute the request yet.
    pub fn ask_leader(&mut self, group: u32, command: &Command) -> Result<Answer, AdminError> {
        self.retry(|hosts| {
            let Some((leader, _)) = hosts.leader(group)? else {
                return Err(AdminError::TimedOut(format!("group {group} has no leader")));
            };
            let answer = hosts.ask(leader, group, command.clone())?;
            AdminError::of(&answer).map_or(Ok(answer), Err)
        })
    }

    /// Repeats `attempt` while its error is temporary, within the `timeout` given to `new`.
    /// `TimedOut` is temporary, and so is `Unreachable` unless the addresses or the guard are
    /// wrong. `Unknown` is never retried, since the request may have been executed.
    ///
    /// # Errors
    /// The error of the last attempt.
    #[doc(hidden)]
    pub fn retry<T>(
        &mut self,
        mut attempt: impl FnMut(&mut Self) -> Result<T, AdminError>,
    ) -> Result<T, AdminError> {
        let (begin, mut pause) = (Instant::now(), PAUSE);
        loop {
            match attempt(self) {
                Err(error) if self.may_pass(&error) && begin.elapsed() < self.timeout => {}
                outcome => return outcome,
            }
            thread::sleep(pause);
            pause = MAX_PAUSE.min(2 * pause);
        }
    }

    /// Whether the error is temporary, so that a retry may succeed.
    pub(super) fn may_pass(&self, error: &AdminError) -> bool {
        match error {
            AdminError::TimedOut(_) => true,
            AdminError::Unreachable(_) => !self.is_hopeless,
            AdminError::Unfit(_) | AdminError::Refused(_) | AdminError::Unknown(_) => false,
        }
    }
}

/// Whether no retry cures this error: the address is malformed, or the program at the address has
/// refused the tool, is too old, or is not a host. An error of the operating system, such as a
/// closed port, is temporary.
fn is_lasting(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionRefused, InvalidData, InvalidInput, Other, Unsupported};
    error.raw_os_error().is_none()
        && matches!(
            error.kind(),
            ConnectionRefused | InvalidData | InvalidInput | Other | Unsupported
        )
}

/// Connects to one host, and asks for the status of all its groups.
fn ask_one(addr: &str, guard: &Guard, detail: bool) -> io::Result<(Client, HostReport)> {
    let mut request = Request::new(Command::Status { detail });
    request.limit_ms = ANSWER_TIMEOUT.as_millis() as u64;
    let mut client = Client::connect(addr, guard, ANSWER_TIMEOUT)?;
    match client.ask(&request)? {
        Answer::Status(report) => Ok((client, report)),
        Answer::Refused { why } => Err(io::Error::other(format!("refused: {why}"))),
        other => Err(io::Error::other(format!("unexpected answer: {other:?}"))),
    }
}
