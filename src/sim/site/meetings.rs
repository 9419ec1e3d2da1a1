//! The promises for a meeting of two histories (`docs/life-cycle-rules.md`), checked by what the
//! clients were told and what the operator has done. `checks.rs` lists the checks and their
//! exemptions.

use std::collections::BTreeMap;

use storage::Incarnation;

use crate::sim::invariants::{CheckResult, Violation, violation};
use crate::sim::site::histories::{Begin, History};
use crate::sim::site::server::Server;
use crate::sim::site::{Site, names};
use crate::sim::world::trace;
use crate::status::{ExclusionCause, Role, Status};

/// Two servers of different histories that have met. The first has a voter record with the id and
/// the address of the second.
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
        // The group may have become established since the stop, which was checked then.
        let is_new = !server
            .running
            .as_ref()
            .is_some_and(|it| it.was_excluded_before);
        if is_new && is_holder(of, server) && !is_ordered && !of.is_rolled_back {
            violation(names::GROUP_NOT_STOPPED, format!("s{at}: {cause:?}"))?;
        }
        Ok(())
    }

    /// Counts the running directories of voter records, and those whose exclusion
    /// [`check_stop`](Self::check_stop) would excuse.
    pub(super) fn count_holders(&mut self) {
        for of in &self.histories {
            let voters = of.held_voters().unwrap_or_default();
            for server in self
                .servers
                .iter()
                .filter(|it| runs_voter_record(&voters, it))
            {
                let is_exempt = of.was_reset || of.is_rolled_back || !is_holder(of, server);
                self.counts
                    .add_occasion(names::GROUP_NOT_STOPPED, is_exempt);
            }
        }
    }

    /// The site has had time without faults, and was probed.
    pub(super) fn check_established_groups(&mut self) -> CheckResult {
        for (number, of) in self.histories.iter().enumerate() {
            let Some(voters) = of.held_voters() else {
                continue;
            };
            let lists_rightly = |server: &&Server| {
                let is_wrong = |it: &crate::types::Member| {
                    voters
                        .iter()
                        .any(|one| one.id == it.id && one.address != it.addr)
                };
                !server.list.iter().any(is_wrong)
            };
            let running = self
                .servers
                .iter()
                .filter(|it| runs_voter_record(&voters, it));
            if 2 * running.clone().filter(lists_rightly).count() <= voters.len() {
                continue;
            }
            // `check_stop` allows an exclusion only before the group is established.
            let holders = running.filter(|it| {
                it.running.as_ref().is_some_and(|it| !it.is_excluded) && is_holder(of, it)
            });
            let is_changing = holders
                .clone()
                .any(|it| it.dir.members.index > of.committed.index);
            let number_of = |server: &Server| server.running.as_ref().map(|it| it.history_id());
            let skips_alike =
                holders.clone().map(number_of).min() == holders.clone().map(number_of).max();
            let is_exempt = of.was_reset
                || of.is_rolled_back
                || is_changing
                || !skips_alike
                || 2 * holders.filter(lists_rightly).count() <= voters.len();
            self.counts.add_occasion(names::MAJORITY_SERVES, is_exempt);
            if is_exempt {
                continue;
            }
            self.counts.add("path: settled majority checked");
            if !self.served.contains(&Some(number)) {
                violation(names::MAJORITY_SERVES, format!("history {number} does not"))?;
            }
        }
        Ok(())
    }

    /// The site has been right for so long that the connections of ended processes are closed.
    pub(super) fn check_alarms(&mut self) -> CheckResult {
        for at in 0..self.servers.len() {
            let Some(Status { mut refusals, .. }) = self.status(at) else {
                continue;
            };
            refusals.retain(|it| it.reason.contains("different groups"));
            let runs = |id| self.servers.iter().any(|it| it.id == id && it.is_on());
            if let Some(refusal) = refusals.iter().find(|it| !runs(it.peer)) {
                violation(names::ALARM_ENDS, format!("s{at}: {refusal:?}"))?;
            }
            self.counts
                .add_occasion(names::ALARM_ENDS, !refusals.is_empty());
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

    /// Adds the servers that have met, and whose histories share a voter record.
    pub(super) fn find_rivals(&mut self, rivals: &mut Vec<Rivals>) {
        let count = self.servers.len();
        for (a, b) in (0..count).flat_map(|a| (0..count).map(move |b| (a, b))) {
            let (Some(ours), Some(theirs)) = (self.active_history(a), self.active_history(b))
            else {
                continue;
            };
            let has_voter_record = voter_record_for(&self.servers[a], &self.servers[b]).is_some();
            if ours == theirs || !has_voter_record || !self.network.state().have_met(a, b) {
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
        if !rivals.is_empty() && !rivals.iter().any(|pair| pair.is_led) {
            self.counts.add("exempt: only followers met");
        }
        // By the two histories: whether any meeting of their leaders was judged.
        let mut judged = BTreeMap::<[usize; 2], bool>::new();
        for pair in rivals {
            let [a, b] = pair.servers;
            let are_there =
                pair.servers.map(|at| self.active_history(at)) == pair.histories.map(Some);
            let are_rivals =
                are_there && voter_record_for(&self.servers[a], &self.servers[b]).is_some();
            let must_show = are_rivals && self.network.state().have_met(a, b);
            self.counts.add_occasion(names::MEETING_SHOWN, !must_show);
            let is_silent = |at| self.status(at).is_some_and(|it| it.refusals.is_empty());
            if must_show && (is_silent(a) || is_silent(b)) {
                violation(names::MEETING_SHOWN, format!("s{a} and s{b}"))?;
            }
            if !pair.is_led {
                continue;
            }
            let is_judged = !are_rivals || self.check_leader_of(pair)?;
            let [ours, theirs] = pair.histories;
            *judged
                .entry([ours.min(theirs), ours.max(theirs)])
                .or_default() |= is_judged;
        }
        for is_judged in judged.into_values() {
            self.counts
                .add_occasion(names::NO_SERVICE_OVER_DATA, !is_judged);
        }
        Ok(())
    }

    /// A leader has met a node of another history, and both still run. Returns false if an
    /// exemption lets one group serve over the data of the other.
    fn check_leader_of(&mut self, pair: &Rivals) -> Result<bool, Violation> {
        let ([a, b], [ours, theirs]) = (pair.servers, pair.histories);
        if !self.leads(a) || self.served[a] != Some(ours) {
            return Ok(true);
        }
        let (one, other) = (&self.servers[a], &self.servers[b]);
        let voter_record = voter_record_for(one, other).expect("the servers are rivals");
        let is_serving = self.served[b] == Some(theirs);
        let (unestablished, established) = match voter_record.incarnation {
            Incarnation::NONE if !self.has_data(other, theirs) => return Ok(true),
            Incarnation::NONE if !is_serving && self.histories[ours].begin == Begin::Restored => {
                return Ok(false);
            }
            Incarnation::NONE => (ours, theirs),
            _ if is_serving && other.dir.members.is_only_voter(voter_record.id) => (theirs, ours),
            _ => return Ok(true),
        };
        let mut ancestors =
            std::iter::successors(Some(unestablished), |it| self.histories[*it].parent);
        if ancestors.any(|it| it == established) {
            return Ok(false);
        }
        if !one.cluster.is_empty() && !other.cluster.is_empty() && one.cluster != other.cluster {
            self.counts.add("exempt: clusters with different names met");
            return Ok(false);
        }
        let facts = format!("history {unestablished} does, beside {established}");
        violation(names::NO_SERVICE_OVER_DATA, facts).map(|()| true)
    }

    /// Whether a running server has a client's command: it has applied one that was acknowledged. A
    /// server that claims to have a command is held to that too.
    fn has_data(&self, server: &Server, history: usize) -> bool {
        let of = &self.histories[history];
        !of.is_rolled_back && of.written_count <= server.state.count
            || server.process().shared.life_cycle.flags().is_written
    }
}

/// Whether the server runs the directory of one of these voter records, at its recorded address.
fn runs_voter_record(voters: &[&storage::Member], server: &Server) -> bool {
    let is_own = |it: &&storage::Member| {
        it.incarnation == server.dir.incarnation && it.address == server.address
    };
    server.running.is_some() && voters.iter().any(is_own)
}

/// Whether the group is established, and the server runs the directory of one of its voter records,
/// at its recorded address.
fn is_holder(of: &History, server: &Server) -> bool {
    let dir = &server.dir;
    let is_own =
        |it: &&storage::Member| it.incarnation == dir.incarnation && it.address == server.address;
    let has_voter_record =
        dir.members.history == of.key.1 && dir.members.members().iter().any(|it| is_own(&it));
    has_voter_record
        && of
            .established_voters()
            .is_some_and(|voters| voters.iter().any(is_own))
}

/// The voter in one server's log that has the id and the address of the other.
fn voter_record_for<'a>(one: &'a Server, other: &Server) -> Option<&'a storage::Member> {
    let member = one.dir.members.member(other.id);
    member.filter(|it| it.voter && it.address == other.address)
}
