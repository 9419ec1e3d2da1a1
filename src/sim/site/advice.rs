//! Makes the simulated operator follow the nodes' advice (`src/life_cycle/advice.rs`): it reads the
//! status of any node, and takes the first step in the text whose condition holds. It knows the
//! steps by their words, so a text that names a harmful step first fails the run.

use crate::sim::invariants::{CheckResult, violation};
use crate::sim::operator;
use crate::sim::site::remedies::Applied;
use crate::sim::site::{OWN, Site, names};
use crate::sim::world::trace;
use crate::status::ExclusionCause;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Mount,
    Resume,
    StartEmpty,
    StartVoters,
    ResetMembers,
    CorrectLists,
}

const WORDS: [(&str, Step); 7] = [
    ("mount it", Step::Mount),
    ("repair --resume", Step::Resume),
    (" aside", Step::StartEmpty),
    ("as they were", Step::StartVoters),
    ("--unsafe-reset-members", Step::ResetMembers),
    ("with the same list", Step::CorrectLists),
    ("check the lists", Step::CorrectLists),
];

impl Site<'_> {
    /// `obeyed`: the steps that were taken already, each with the server that has advised it. Only
    /// a mount is repeated.
    pub(super) fn obey_first_advice(&mut self, obeyed: &mut Vec<(usize, Step)>) -> Applied {
        for at in self.shuffled(&Vec::from_iter(0..OWN)) {
            for step in self.advised_steps(at) {
                let is_exempt = self.empties_after_reset(at, step);
                let is_harmful = !is_exempt && self.is_harmful(at, step);
                if step != Step::Mount && obeyed.contains(&(at, step))
                    || !self.take_step(at, step)?
                {
                    continue;
                }
                trace!(self, "that was the advice of s{at}: {step:?}");
                obeyed.push((at, step));
                self.counts.add_occasion(names::SAFE_ADVICE, is_exempt);
                if is_harmful {
                    violation(names::SAFE_ADVICE, format!("{step:?} of s{at}"))?;
                }
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether the step gives up the directory of a node that a reset has excluded. The check of
    /// that exclusion has shown that the operator has made such a reset.
    fn empties_after_reset(&self, at: usize, step: Step) -> bool {
        let exclusion = self.status(at).and_then(|it| it.excluded);
        step == Step::StartEmpty && exclusion.is_some_and(|it| it.cause == ExclusionCause::Reset)
    }

    /// Whether the step gives up a directory that serves, or data that are on a volume which only
    /// has to be mounted.
    fn is_harmful(&self, at: usize, step: Step) -> bool {
        match step {
            Step::StartEmpty => self.served[at].is_some() || self.unmounted_volume(at).is_some(),
            Step::ResetMembers => (0..OWN).any(|at| self.unmounted_volume(at).is_some()),
            Step::Mount | Step::Resume | Step::StartVoters | Step::CorrectLists => false,
        }
    }

    /// Returns the position of the unmounted volume among the server's copies. A directory that
    /// serves is not in doubt.
    fn unmounted_volume(&self, at: usize) -> Option<usize> {
        let found = self.servers[at]
            .copies
            .iter()
            .position(|it| it.is_unmounted);
        found.filter(|_| self.wanted.contains(&at) && self.served[at].is_none())
    }

    fn advice_of(&self, at: usize) -> String {
        let Some(status) = self.status(at) else {
            return String::new();
        };
        let exclusion = status.excluded.map(|it| it.to_string());
        let refusals = status.refusals.into_iter().map(|it| it.reason);
        let texts = exclusion.into_iter().chain(status.list_problem);
        texts.chain(refusals).collect()
    }

    fn advised_steps(&self, at: usize) -> Vec<Step> {
        let text = self.advice_of(at);
        let found = |(words, step): &(&str, Step)| Some((text.find(words)?, *step));
        let mut steps = Vec::from_iter(WORDS.iter().filter_map(found));
        steps.sort_by_key(|(offset, _)| *offset);
        steps.into_iter().map(|(_, step)| step).collect()
    }

    fn take_step(&mut self, at: usize, step: Step) -> Applied {
        match step {
            Step::Mount => self.mount_volumes(),
            Step::Resume => self.resume(at),
            Step::StartEmpty => self.start_empty(at),
            Step::StartVoters => Ok(self.mount_volumes()? | self.start_voters(at)?),
            Step::ResetMembers => self.reset_members(),
            Step::CorrectLists => self.correct_lists(),
        }
    }

    fn mount_volumes(&mut self) -> Applied {
        let mut mounted = Vec::new();
        for at in self.wanted.clone() {
            if let Some(volume) = self.unmounted_volume(at) {
                self.mount(at, volume)?;
                mounted.push(at);
            }
        }
        self.restart_all(&mounted, &self.wanted_list())?;
        Ok(self.remedy("advice: volume mounted", &mounted))
    }

    /// The operator keeps a stopped group that has answered clients, if none serves, and no earlier
    /// one is left.
    fn resume(&mut self, at: usize) -> Applied {
        let history = self.servers[at].dir.history;
        let has_answered = history.is_some_and(|it| !self.histories[it].answered.is_empty());
        let has_other = self.kept().is_some_and(|(kept, _)| Some(kept) != history);
        if !has_answered || has_other || self.served[..OWN].iter().any(Option::is_some) {
            return Ok(false);
        }
        let running = (0..OWN).filter(|at| self.servers[*at].is_on());
        let (kept, others): (Vec<usize>, Vec<usize>) =
            running.partition(|at| self.servers[*at].dir.history == history);
        (0..OWN).try_for_each(|at| self.stop(at))?;
        self.remedy("advice: group resumed", &kept);
        self.resume_all(&kept)?;
        self.empty_all(&others).map(|()| true)
    }

    /// Stops these servers, and starts them again after `ringraft repair --resume`.
    pub(super) fn resume_all(&mut self, servers: &[usize]) -> CheckResult {
        servers.iter().try_for_each(|at| self.stop(*at))?;
        for &at in servers {
            operator::resume(&self.servers[at].dir.disk);
            self.restart_all(&[at], &self.servers[at].list.clone())?;
        }
        Ok(())
    }

    fn start_empty(&mut self, at: usize) -> Applied {
        if self.kept().is_none() {
            return Ok(false);
        }
        self.remedy("advice: excluded directory moved aside", &[at]);
        // A smaller group refuses the option with a list.
        let may_rejoin = self.wanted.contains(&at) && self.wanted.len() > 2;
        if !may_rejoin || !self.advice_of(at).contains("--rejoin") {
            return self.empty_all(&[at]).map(|()| true);
        }
        self.counts.add("advice: empty node rejoins");
        self.empty_directory(at)?;
        self.servers[at].dir.rejoins = true;
        self.restart_all(&[at], &self.wanted_list()).map(|()| true)
    }

    /// Starts the voters of a server's group that are down, and still have their directories.
    fn start_voters(&mut self, at: usize) -> Applied {
        let own = self.servers[at].dir.clone();
        let is_down = |other: &usize| {
            let server = &self.servers[*other];
            let member = own.members.member(server.id);
            member.is_some_and(|it| it.voter || it.outgoing)
                && !server.is_on()
                && server.dir.history == own.history
                && !self.diverged.contains(&server.dir.incarnation)
        };
        let down: Vec<usize> = (0..OWN).filter(is_down).collect();
        for &other in &down {
            self.restart_all(&[other], &self.servers[other].list.clone())?;
        }
        Ok(self.remedy("advice: voters started as they were", &down))
    }
}
