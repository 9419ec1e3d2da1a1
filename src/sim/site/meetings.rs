//! The promises for a meeting of two histories (`docs/life-cycle-rules.md`), checked by what the
//! clients were told and what the operator has done. `checks.rs` lists the checks and their
//! exemptions.

use crate::sim::invariants::{CheckResult, violation};
use crate::sim::site::Site;
use crate::sim::site::histories::{Begin, History};
use crate::sim::site::server::Server;
use crate::sim::world::trace;
use crate::status::{ExclusionCause, Role};

/// Two servers of different histories that have met. The first has a seat with the id and the
/// address of the second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Rivals {
    servers: [usize; 2],
    histories: [usize; 2],
    /// The first led when they met.
    is_led: bool,
}

impl Site<'_> {
    /// A server was excluded just now.
    pub(super) fn check_stop(&self, at: usize, cause: ExclusionCause) -> CheckResult {
        let server = &self.servers[at];
        let Some(of) = server.dir.history.map(|own| &self.histories[own]) else {
            return Ok(());
        };
        let is_ordered = cause == ExclusionCause::Reset && of.was_reset;
        // The group may have become settled since the stop, which was checked then.
        let is_new = !server
            .running
            .as_ref()
            .is_some_and(|it| it.was_excluded_before);
        if is_new && is_holder(of, server) && !is_ordered && !of.is_rolled_back {
            violation(
                "a settled group is not stopped",
                format!("s{at}: {cause:?}"),
            )?;
        }
        Ok(())
    }

    /// The site has had time without faults, and was probed.
    pub(super) fn check_settled_groups(&mut self) -> CheckResult {
        for (number, of) in self.histories.iter().enumerate() {
            let is_in_doubt = of.was_reset || of.is_rolled_back;
            let Some(voters) = of.settled_voters().filter(|_| !is_in_doubt) else {
                continue;
            };
            // `check_stop` allows an exclusion only before the group is settled.
            let holders = self.servers.iter().filter(|it| {
                it.running.as_ref().is_some_and(|it| !it.is_excluded) && is_holder(of, it)
            });
            let dials_rightly = |server: &&Server| {
                let is_wrong = |it: &crate::types::Member| {
                    voters
                        .iter()
                        .any(|one| one.id == u64::from(it.id.0) && one.address != it.addr)
                };
                !server.list.iter().any(is_wrong) && server.dir.members.index <= of.committed.index
            };
            let is_changing = holders
                .clone()
                .any(|it| it.dir.members.index > of.committed.index);
            let number_of = |server: &Server| server.running.as_ref().map(|it| it.founding());
            let skips_alike =
                holders.clone().map(number_of).min() == holders.clone().map(number_of).max();
            if is_changing
                || !skips_alike
                || 2 * holders.filter(dials_rightly).count() <= voters.len()
            {
                continue;
            }
            self.counts.add("path: settled majority checked");
            if !self.served.contains(&Some(number)) {
                violation(
                    "a settled majority serves",
                    format!("history {number} does not"),
                )?;
            }
        }
        Ok(())
    }

    /// The site has been right for so long that the connections of ended processes are closed.
    pub(super) fn check_alarms(&self) -> CheckResult {
        let runs = |id| self.servers.iter().any(|it| it.id == id && it.is_on());
        for at in 0..self.servers.len() {
            for refusal in self.status(at).into_iter().flat_map(|it| it.refusals) {
                if refusal.reason.contains("different groups") && !runs(refusal.peer) {
                    violation(
                        "an alarm ends with its meeting",
                        format!("s{at}: {refusal:?}"),
                    )?;
                }
            }
        }
        Ok(())
    }

    /// The history of a server that runs, and is not excluded.
    fn active_history(&self, at: usize) -> Option<usize> {
        let server = &self.servers[at];
        server
            .running
            .as_ref()
            .filter(|it| !it.is_excluded)
            .and(server.dir.history)
    }

    fn leads(&self, at: usize) -> bool {
        self.status(at).is_some_and(|it| it.role == Role::Leader)
    }

    /// Adds the servers that have met, and whose histories share a seat.
    pub(super) fn find_rivals(&mut self, rivals: &mut Vec<Rivals>) {
        let count = self.servers.len();
        for (a, b) in (0..count).flat_map(|a| (0..count).map(move |b| (a, b))) {
            let (Some(ours), Some(theirs)) = (self.active_history(a), self.active_history(b))
            else {
                continue;
            };
            let has_seat = seat_for(&self.servers[a], &self.servers[b]).is_some();
            if ours == theirs || !has_seat || !self.network.state().have_met(a, b) {
                continue;
            }
            let pair = Rivals {
                servers: [a, b],
                histories: [ours, theirs],
                is_led: self.leads(a),
            };
            if !rivals.contains(&pair) {
                rivals.push(pair);
                trace!(
                    self,
                    "histories {ours} and {theirs} have met: s{a} has s{b} as a member"
                );
            }
        }
    }

    /// Checks the servers that have met some time before the last probe.
    pub(super) fn check_rivals(&mut self, rivals: &[Rivals]) -> CheckResult {
        self.counts
            .add_many("path: two histories met", (!rivals.is_empty()).into());
        for pair in rivals {
            let ([a, b], [ours, theirs]) = (pair.servers, pair.histories);
            let (one, other) = (&self.servers[a], &self.servers[b]);
            let are_there =
                pair.servers.map(|at| self.active_history(at)) == pair.histories.map(Some);
            let Some(seat) = seat_for(one, other).filter(|_| are_there) else {
                continue;
            };
            let is_silent = |at| self.status(at).is_some_and(|it| it.refusals.is_empty());
            if self.network.state().have_met(a, b) && (is_silent(a) || is_silent(b)) {
                violation("a meeting is not silent", format!("s{a} and s{b}"))?;
            }
            if !(pair.is_led && self.leads(a) && self.served[a] == Some(ours)) {
                continue;
            }
            let is_serving = self.served[b] == Some(theirs);
            let (unsettled, settled, is_wrong) = match seat.incarnation {
                0 => {
                    let is_restored = self.histories[ours].begin == Begin::Restored;
                    let process = &other.running.as_ref().expect("it runs").process;
                    let has_data = process.shared.life_cycle.flags().is_written;
                    (ours, theirs, has_data && (is_serving || !is_restored))
                }
                _ => (
                    theirs,
                    ours,
                    is_serving && other.dir.members.is_only_voter(seat.id),
                ),
            };
            let mut ancestors =
                std::iter::successors(Some(unsettled), |it| self.histories[*it].parent);
            if !is_wrong || ancestors.any(|it| it == settled) {
                continue;
            }
            if [&one.cluster, &other.cluster]
                .iter()
                .all(|it| !it.is_empty())
                && one.cluster != other.cluster
            {
                self.counts.add("exempt: clusters with different names met");
            } else {
                let facts = format!("history {unsettled} does, beside {settled}");
                violation("no group serves over another one's data", facts)?;
            }
        }
        Ok(())
    }
}

/// Whether the group is settled, and the server runs the directory of one of its seats, at that
/// seat's address.
fn is_holder(of: &History, server: &Server) -> bool {
    let dir = &server.dir;
    let is_own =
        |it: &&storage::Member| it.incarnation == dir.incarnation && it.address == server.address;
    let has_seat =
        dir.members.founding == of.key.1 && dir.members.members().iter().any(|it| is_own(&it));
    has_seat
        && of
            .settled_voters()
            .is_some_and(|voters| voters.iter().any(is_own))
}

/// The voter in one server's log that has the id and the address of the other.
fn seat_for<'a>(one: &'a Server, other: &Server) -> Option<&'a storage::Member> {
    let member = one.dir.members.member(other.id.0.into());
    member.filter(|it| it.voter && it.address == other.address)
}
