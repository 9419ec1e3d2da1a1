//! The record of a run: a hash of all events and, on request, one line of text per event.

use std::collections::VecDeque;
use std::fmt;

use crate::raft::Transition;
use crate::sim::nodes::Replica;
use crate::sim::rng::mix;
use crate::sim::transitions::{self, Stamp};

/// Number of lines kept for a failure report.
const TAIL: usize = 400;

/// Receives each line of the trace.
pub(crate) type Listener<'a> = &'a mut dyn FnMut(&str);

pub(crate) struct Trace<'a> {
    hash: u64,
    /// The lines name the group: there is more than one.
    names_groups: bool,
    listener: Option<Listener<'a>>,
    /// The last lines; empty without a listener.
    tail: VecDeque<String>,
    /// Receives a line of JSON for each transition of a node.
    transitions: Option<Listener<'a>>,
    /// The number of such lines.
    transition_count: u64,
}

impl<'a> Trace<'a> {
    pub(crate) fn new(listener: Option<Listener<'a>>, groups: usize) -> Self {
        Self {
            hash: 0,
            names_groups: groups > 1,
            listener,
            tail: VecDeque::new(),
            transitions: None,
            transition_count: 0,
        }
    }

    /// Adds an event to the hash. Runs that differ in any event end with different hashes.
    pub(crate) fn note(&mut self, what: u64) {
        self.hash = mix(self.hash ^ what);
    }

    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    /// Whether lines should be formatted at all.
    pub(crate) fn listens(&self) -> bool {
        self.listener.is_some()
    }

    pub(crate) fn line(&mut self, now_us: u64, what: fmt::Arguments<'_>) {
        let Some(listener) = &mut self.listener else {
            return;
        };
        let line = format!(
            "{:>11}.{:06} {what}",
            now_us / 1_000_000,
            now_us % 1_000_000
        );
        listener(&line);
        if self.tail.len() == TAIL {
            self.tail.pop_front();
        }
        self.tail.push_back(line);
    }

    /// A line about a node.
    pub(crate) fn node_line(&mut self, now_us: u64, at: Replica, what: fmt::Arguments<'_>) {
        if self.names_groups {
            self.line(now_us, format_args!("{at} {what}"));
        } else {
            self.line(now_us, format_args!("n{} {what}", at.id()));
        }
    }

    /// Passes the transitions of the nodes to `listener` from now on.
    pub(crate) fn report_transitions(&mut self, listener: Listener<'a>) {
        self.transitions = Some(listener);
    }

    pub(crate) fn reports_transitions(&self) -> bool {
        self.transitions.is_some()
    }

    pub(crate) fn transitions(&mut self, now_us: u64, at: Replica, transitions: &[Transition]) {
        let Some(listener) = &mut self.transitions else {
            return;
        };
        for transition in transitions {
            let number = self.transition_count;
            let stamp = Stamp { now_us, number };
            if let Some(line) = transitions::line(stamp, at.group + 1, transition) {
                listener(&line);
                self.transition_count += 1;
            }
        }
    }

    pub(crate) fn into_tail(self) -> Vec<String> {
        self.tail.into()
    }
}
