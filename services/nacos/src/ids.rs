//! The ids of the servers. Nacos's list has none, and a server keeps its id for life, wherever its
//! line moves. So a server asks the listed ones at its start, and gives each line the first of
//! these ids that is still free:
//!
//! 1. the one behind `?id=`; for its own line, that of its directory, if that has entries and other
//!    members
//! 2. that of the server which answers there with entries, or of the member at that address
//! 3. the one that the list of a server with entries has for it, or its own last list
//! 4. that of the empty server which answers there
//! 5. that of a member which is not listed and does not answer: it has moved, or is replaced
//! 6. its position in the list, or else the lowest
//!
//! If no server has entries, the ids are the positions. An empty server that has guessed so goes on
//! asking, and starts again if it was wrong. So does a server with entries and a changed list: if
//! all servers move at once, none may answer at the start of another.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use ringraft::Member;
use ringraft::admin::{Answer, Client, Command, GroupReport, MemberReport, Request};
use ringraft::offline::StoredNode;
use ringraft::options::Guard;
use ringraft::status::Status;

use crate::options::{Options, Server};

/// How long another server may take.
pub(crate) const PEER_TIMEOUT: Duration = Duration::from_secs(1);
/// The only group of a server.
pub(crate) const GROUP: u32 = 0;

/// An id, and the address for the other servers.
type Line = (u32, String);

/// The evidence about ids from one server's answer, or from its directory.
#[derive(Clone, Debug, Default)]
pub(crate) struct Witness {
    own: Line,
    cluster: u64,
    has_entries: bool,
    /// The entry of the members; 0 for a directory, whose members may be old.
    index: u64,
    members: Vec<Line>,
    listed: Vec<Line>,
}

/// The servers of the list with their ids.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Assigned {
    /// The ids are right, or have to stay as they are.
    Final(Vec<Server>),
    /// A listed server that answers later may show that they are wrong.
    Guessed(Vec<Server>),
}

/// Whether the data directory has a log with entries.
pub(crate) fn has_data(options: &Options) -> bool {
    StoredNode::read(&options.data_dir, GROUP).is_some_and(|it| it.has_entries)
}

/// The ids for a start.
pub(crate) fn at_start(options: &Options, own: &Server) -> Assigned {
    if options.servers.is_empty() {
        return Assigned::Final(Vec::new());
    }
    let stored = StoredNode::read(&options.data_dir, GROUP);
    let is_list_committed = stored.as_ref().is_some_and(|it| !it.is_list_pending);
    let lines = |list: &[Member]| list.iter().map(line_of).collect();
    let directory = stored.map(|stored| Witness {
        own: (stored.id.0, own.member().addr),
        cluster: stored.cluster,
        has_entries: stored.has_entries,
        index: 0,
        members: lines(&stored.members),
        listed: lines(&stored.last_list),
    });
    // The usual start asks nobody, and has the same ids as the last one: an unchanged list has to
    // stay so.
    if let Some(directory) = directory.as_ref().filter(|_| is_list_committed)
        && directory.listed.len() == options.servers.len()
        && let Some(servers) = as_known(&options.servers, &directory.listed)
    {
        return if directory.has_entries {
            Assigned::Final(servers)
        } else {
            Assigned::Guessed(servers)
        };
    }
    let witnesses = survey(options, own, directory.as_ref());
    Assigned::Guessed(assign(&options.servers, directory.as_ref(), &witnesses))
}

/// The ids that an empty server should have instead of those with which it runs, if a listed server
/// with entries shows that.
pub(crate) fn revised(listed: &Options, running: &Options) -> Option<Vec<Server>> {
    let (options, servers, own) = (listed, &running.servers, &running.own().ok()?);
    let running = Witness {
        own: line_of(&own.member()),
        ..Witness::default()
    };
    let witnesses = survey(options, own, None);
    let revised = assign(&options.servers, Some(&running), &witnesses);
    let has_evidence = witnesses.iter().any(|witness| witness.has_entries);
    (has_evidence && revised != *servers).then_some(revised)
}

/// Compares the ids with which a server with entries runs with those that the listed servers have.
/// Blocks.
pub(crate) fn checked(listed: &Options, running: &Options, status: &Status) -> Assigned {
    let servers = &running.servers;
    let lines: Vec<Line> = servers.iter().map(|it| line_of(&it.member())).collect();
    let members: Vec<Line> = status.members.list.iter().map(line_of).collect();
    let are_members = lines.iter().all(|line| members.contains(line));
    let (false, Ok(own)) = (are_members, running.own()) else {
        return Assigned::Final(servers.clone());
    };
    let directory = Witness {
        own: line_of(&own.member()),
        cluster: status.cluster,
        has_entries: true,
        index: 0,
        members,
        listed: lines,
    };
    let witnesses = survey(listed, &own, Some(&directory));
    compare(&listed.servers, servers, &directory, &witnesses)
}

/// Only a server of the same cluster that answers with entries and another id changes the `running`
/// ids, which `directory` lists.
fn compare(
    listed: &[Server],
    running: &[Server],
    directory: &Witness,
    others: &[Witness],
) -> Assigned {
    let is_peer = |it: &&Witness| it.has_entries && it.cluster == directory.cluster;
    let peers = others.iter().filter(is_peer).chain([directory]);
    let certain: Vec<&Line> = peers.map(|witness| &witness.own).collect();
    if directory.listed.iter().all(|line| certain.contains(&line)) {
        return Assigned::Final(running.to_vec());
    }
    let revised = assign(listed, Some(directory), others);
    let mut lines = revised.iter().map(|server| line_of(&server.member()));
    if lines.any(|line| certain.contains(&&line) && !directory.listed.contains(&line)) {
        Assigned::Guessed(revised)
    } else {
        Assigned::Guessed(running.to_vec())
    }
}

/// Asks the listed servers, and then the members that they know and the list lacks.
fn survey(options: &Options, own: &Server, directory: Option<&Witness>) -> Vec<Witness> {
    let ask_all = |addrs: BTreeSet<&String>| -> Vec<Witness> {
        thread::scope(|scope| {
            let ask = |addr| scope.spawn(move || Witness::at(addr, &options.guard));
            let asking: Vec<_> = addrs.into_iter().map(String::as_str).map(ask).collect();
            let answers = asking.into_iter().map(|asking| asking.join().ok()?);
            answers.flatten().collect()
        })
    };
    let listed = options.servers.iter().map(|server| server.member().addr);
    let (listed, own): (Vec<String>, _) = (listed.collect(), own.member().addr);
    let mut witnesses = ask_all(listed.iter().filter(|addr| **addr != own).collect());
    let cluster = cluster_of(&listed, directory, &witnesses);
    let known = witnesses.iter().chain(directory);
    let known = known.filter(|witness| witness.has_entries && Some(witness.cluster) == cluster);
    let members = known.flat_map(|witness| &witness.members);
    let unlisted = members.map(|(_, addr)| addr);
    let unlisted = ask_all(unlisted.filter(|addr| !listed.contains(addr)).collect());
    witnesses.extend(unlisted);
    witnesses
}

impl Witness {
    fn at(addr: &str, guard: &Guard) -> Option<Self> {
        let (client, report) = ask(addr, guard).ok()?;
        let line = |member: &MemberReport| (member.id, member.addr.clone());
        Some(Self {
            own: (client.node().0, addr.to_owned()),
            cluster: client.cluster(),
            has_entries: report.last > 0,
            index: report.members.index + 1,
            members: report.members.list.iter().map(line).collect(),
            listed: report.listed.iter().map(line).collect(),
        })
    }

    fn lines(&self) -> Vec<Line> {
        [&self.listed[..], &self.members].concat()
    }
}

/// The state of the server whose address for the other servers this is. Blocks.
pub(crate) fn ask(addr: &str, guard: &Guard) -> Result<(Client, GroupReport), String> {
    let mut client =
        Client::connect(addr, guard, PEER_TIMEOUT).map_err(|error| error.to_string())?;
    report_of(&mut client).map(|report| (client, report))
}

/// Whether a server's node can serve. One of an early release reports only its leader.
pub(crate) fn is_healthy(report: &GroupReport) -> bool {
    report.leader.is_some() && report.unfit.is_none()
}

/// The state of a connected server. Blocks.
pub(crate) fn report_of(client: &mut Client) -> Result<GroupReport, String> {
    let mut request = Request::new(Command::Status { detail: false }).of_group(GROUP);
    request.limit_ms = PEER_TIMEOUT.as_millis() as u64;
    match client.ask(&request).map_err(|error| error.to_string())? {
        Answer::Status(host) => {
            let report = host.groups.into_iter().find(|report| report.group == GROUP);
            report.ok_or_else(|| "it has not started yet".into())
        }
        answer => Err(format!("it answers {answer:?}")),
    }
}

/// The cluster that the list means: that of the directory, or the one with entries that knows most
/// of its lines.
fn cluster_of(listed: &[String], directory: Option<&Witness>, others: &[Witness]) -> Option<u64> {
    let known = |witness: &&Witness| {
        let lines = witness.lines().into_iter();
        lines.filter(|(_, addr)| listed.contains(addr)).count()
    };
    let others = others.iter().filter(|witness| witness.has_entries);
    let directory = directory.filter(|directory| directory.has_entries);
    let chosen = directory.or_else(|| others.max_by_key(known));
    chosen.map(|witness| witness.cluster)
}

/// The rules at the head of this file.
fn assign(servers: &[Server], directory: Option<&Witness>, others: &[Witness]) -> Vec<Server> {
    let mut ids = Ids::new(servers);
    let cluster = cluster_of(&ids.addrs, directory, others);
    let is_alone = |it: &Witness| it.has_entries && it.members.len() == 1;
    let last_list = directory.and_then(|directory| as_known(servers, &directory.listed));
    if cluster.is_none() || directory.is_some_and(is_alone) {
        // The others are empty, or have begun without this server. A directory without peers can
        // take any id.
        let peers = others.iter().filter(|_| cluster.is_some());
        let mut theirs = peers.filter_map(|other| as_known(servers, &other.lines()));
        if let Some(known) = theirs.next().or(last_list) {
            return known;
        }
        return ids.finish(servers, |_| true);
    }
    let (mut group, empty): (Vec<&Witness>, Vec<&Witness>) = directory
        .into_iter()
        .chain(others)
        .filter(|witness| !witness.has_entries || Some(witness.cluster) == cluster)
        .partition(|witness| witness.has_entries);
    group.iter().for_each(|witness| ids.give(&witness.own));
    group.sort_by_key(|witness| std::cmp::Reverse(witness.index));
    // A node that is being added may not have seen any members yet.
    let mut members = group.iter().map(|witness| &witness.members[..]);
    let members = members.find(|all| !all.is_empty()).unwrap_or_default();
    let has_answered = |id| group.iter().any(|witness| witness.own.0 == id);
    let is_free = |line: &&Line| !has_answered(line.0);
    members
        .iter()
        .filter(is_free)
        .for_each(|line| ids.give(line));
    let listed = group.iter().flat_map(|witness| &witness.listed);
    listed.filter(is_free).for_each(|line| ids.give(line));
    let running = empty.iter().map(|witness| &witness.own);
    running.filter(is_free).for_each(|line| ids.give(line));
    let gone: Vec<u32> = members.iter().filter(is_free).map(|line| line.0).collect();
    let is_unused = |id: &u32| !has_answered(*id) && members.iter().all(|line| line.0 != *id);
    ids.give_each(|position| Vec::from_iter(gone.contains(&position).then_some(position)));
    ids.give_each(|_| gone.clone());
    ids.finish(servers, is_unused)
}

/// The servers with the ids of these lines, if they have all of them.
fn as_known(servers: &[Server], lines: &[Line]) -> Option<Vec<Server>> {
    let mut ids = Ids::new(servers);
    lines.iter().for_each(|line| ids.give(line));
    ids.of(servers)
}

fn line_of(member: &Member) -> Line {
    (member.id.0, member.addr.clone())
}

/// The lines of the list, each with its id once it has one.
struct Ids {
    addrs: Vec<String>,
    given: Vec<Option<u32>>,
}

impl Ids {
    /// An id that is not the position of its line was written there.
    fn new(servers: &[Server]) -> Self {
        let written =
            |(position, server): (u32, &Server)| Some(server.id).filter(|id| *id != position);
        Self {
            addrs: servers.iter().map(|server| server.member().addr).collect(),
            given: (1..).zip(servers).map(written).collect(),
        }
    }

    /// Unless the line has an id, or another line has this one.
    fn give(&mut self, (id, addr): &Line) {
        if let Some(at) = self.addrs.iter().position(|listed| listed == addr) {
            self.give_at(at, *id);
        }
    }

    fn give_at(&mut self, at: usize, id: u32) {
        if !self.given.contains(&Some(id)) {
            self.given[at].get_or_insert(id);
        }
    }

    /// Gives the remaining lines their positions, or the lowest ids that no member has.
    fn finish(mut self, servers: &[Server], is_unused: impl Fn(&u32) -> bool) -> Vec<Server> {
        self.give_each(|position| Vec::from_iter(Some(position).filter(&is_unused)));
        self.give_each(|_| (1..).filter(&is_unused).take(servers.len()).collect());
        self.of(servers).expect("there were as many ids as lines")
    }

    /// The servers with their ids, if each has one.
    fn of(self, servers: &[Server]) -> Option<Vec<Server>> {
        let with_id = |(server, id): (&Server, Option<u32>)| {
            let server = server.clone();
            Some(Server { id: id?, ..server })
        };
        servers.iter().zip(self.given).map(with_id).collect()
    }

    /// Gives each line without an id the first free one of those for its position.
    fn give_each(&mut self, choice: impl Fn(u32) -> Vec<u32>) {
        for at in 0..self.given.len() {
            for id in choice(at as u32 + 1) {
                self.give_at(at, id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From `1a 2b`.
    fn lines(text: &str) -> Vec<Line> {
        let line = |one: &str| {
            (
                one[..1].parse().expect("an id"),
                format!("{}:7848", &one[1..]),
            )
        };
        text.split_whitespace().map(line).collect()
    }

    /// A server with entries, unless it has no members.
    fn witness(own: &str, members: &str, listed: &str) -> Witness {
        Witness {
            own: lines(own).remove(0),
            cluster: 7,
            has_entries: !members.is_empty(),
            index: 1,
            members: lines(members),
            listed: lines(listed),
        }
    }

    fn ids(list: &str, directory: Option<Witness>, others: &[Witness]) -> String {
        let mut options = Options::default();
        options.set_servers(list.split(' ')).expect("a list");
        let servers = assign(&options.servers, directory.as_ref(), others);
        let ids = servers.iter().map(|server| server.id.to_string());
        ids.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn members_keep_their_ids_wherever_their_lines_move() {
        let three = "1a 2b 3c";
        let [a, b, c] = ["1a", "2b", "3c"].map(|own| witness(own, three, ""));
        for (list, others, expected) in [
            ("a b c d", vec![b.clone()], "1 2 3 4"),
            ("d c e b a", vec![b.clone()], "4 3 5 2 1"),
            ("c a", vec![], "3 1"),
            // Moved or replaced. A member that still runs keeps its id.
            ("x a b", vec![b.clone()], "3 1 2"),
            ("x a b", vec![b.clone(), c.clone()], "4 1 2"),
            ("x a b", vec![witness("2b", three, "4x")], "4 1 2"),
            ("x a b", vec![witness("4x", "", "")], "4 1 2"),
            // An empty server has guessed the id of one that runs.
            ("a b x", vec![witness("3x", "", ""), c], "1 2 4"),
            ("x?id=9 a b", vec![], "9 1 2"),
        ] {
            assert_eq!(ids(list, Some(a.clone()), &others), expected, "{list}");
            let others = [others, vec![a.clone()]].concat();
            assert_eq!(ids(list, None, &others), expected, "{list}, when empty");
        }
    }

    #[test]
    fn a_single_server_and_the_new_ones_agree_in_any_order() {
        let single = witness("1b", "1default", "");
        assert_eq!(ids("a b c", None, &[]), "1 2 3");
        assert_eq!(ids("a b c", Some(single.clone()), &[]), "1 2 3");
        assert_eq!(ids("a b c", None, std::slice::from_ref(&single)), "2 1 3");
        let waits = witness("2a", "", "2a 1b 3c");
        assert_eq!(ids("a b c", Some(single), &[waits]), "2 1 3");
    }

    #[test]
    fn only_a_peer_with_entries_corrects_the_guess_of_a_server_that_has_moved() {
        let mut options = Options::default();
        options.set_servers(["z", "x", "y"]).expect("a list");
        let (listed, three) = (&options.servers, "1a 2b 3c");
        let with = |text| as_known(listed, &lines(text)).expect("all lines");
        let (wrong, right) = ("3y 1x 2z", "1x 2y 3z");
        let check = |ids, others: &[Witness]| {
            compare(listed, &with(ids), &witness("1x", three, ids), others)
        };
        let [y, z] = ["2y", "3z"].map(|own| witness(own, three, "1z 2y 3x"));
        let mut stranger = y.clone();
        stranger.cluster = 8;
        for others in [vec![], vec![stranger], vec![witness("2y", "", "")]] {
            assert_eq!(check(wrong, &others), Assigned::Guessed(with(wrong)));
        }
        let both = [y, z];
        assert_eq!(check(wrong, &both[..1]), Assigned::Guessed(with(right)));
        assert_eq!(check(right, &both[..1]), Assigned::Guessed(with(right)));
        assert_eq!(check(right, &both), Assigned::Final(with(right)));
    }

    #[test]
    fn a_server_of_another_cluster_has_no_say() {
        let mut stranger = witness("1x", "1x 2y 3c", "");
        (stranger.cluster, stranger.index) = (8, 9);
        let own = witness("2b", "1a 2b 4c", "");
        assert_eq!(
            ids("x a b c", Some(own.clone()), &[stranger.clone()]),
            "3 1 2 4"
        );
        assert_eq!(ids("x a b c", None, &[stranger, own]), "3 1 2 4");
    }
}
