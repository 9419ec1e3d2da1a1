//! The groups that a port serves, each with the status that its clients get.
//!
//! A status is renewed when the group's watch wakes, before a request is taken, and at each tick,
//! because a stall makes no event. So a turn costs nothing for an idle group.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use net::OwnUid;
use ringraft_session::wire::{Role, Status};

use crate::node::Node;
use crate::node::watch::Watch;
use crate::serve::control::Control;
use crate::serve::options::ServeOptions;
use crate::serve::role::RoleJudge;
use crate::state_machine::Kind;

pub(super) struct Group {
    pub(super) node: Node,
    /// The same node with a longer timeout, for commands that their client would send again.
    node_for_sessions: Node,
    /// Differs from that of every other group of the port, also of an earlier one with its number.
    pub(super) serial: u64,
    pub(super) status: Status,
    /// The slots of its streams, also of closed ones with requests in flight.
    pub(super) streams: BTreeSet<usize>,
    watch: Watch,
    waker: Waker,
    role: RoleJudge,
    /// The time of the turn that has renewed the status last.
    renewed_us: u64,
    uid: OwnUid,
}

pub(super) struct Groups {
    by_number: BTreeMap<u32, Group>,
    /// The limits, as a status has them.
    max_in_flight: usize,
    max_request_bytes: usize,
    /// A status allows no more commands in flight than its group takes.
    obeys_max_pending: bool,
    uid: OwnUid,
    last_serial: u64,
    /// The groups whose streams may lack the present status.
    pub(super) changed: Vec<u32>,
    /// The groups with streams that are expected to be healthy soon.
    warming_up: BTreeSet<u32>,
}

impl Group {
    /// A follower needs the usual timeout: a forwarded command is lost with its connection.
    pub(super) fn node_for(&self, is_in_session: bool) -> &Node {
        if is_in_session && self.status.role == Role::Leader {
            &self.node_for_sessions
        } else {
            &self.node
        }
    }

    /// Returns whether the status has changed.
    fn renew(&mut self, now_us: u64) -> bool {
        let shared = self.node.shared();
        let status = Status {
            role: self.role.judge(&self.node, shared.clock.now_us()),
            cluster: shared.network.cluster(),
            generation: shared.network.generation(),
            uid: self.uid.get().0,
            random_half: shared.network.random_half(),
            ..self.status
        };
        self.renewed_us = now_us;
        std::mem::replace(&mut self.status, status) != status
    }
}

impl Groups {
    pub(super) fn new(options: &ServeOptions, obeys_max_pending: bool, uid: OwnUid) -> Self {
        Self {
            by_number: BTreeMap::new(),
            max_in_flight: options.max_in_flight,
            max_request_bytes: options.max_request_bytes,
            obeys_max_pending,
            uid,
            last_serial: 0,
            changed: Vec::new(),
            warming_up: BTreeSet::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_number.is_empty()
    }

    pub(super) fn get(&self, number: u32) -> Option<&Group> {
        self.by_number.get(&number)
    }

    pub(super) fn get_mut(&mut self, number: u32) -> Option<&mut Group> {
        self.by_number.get_mut(&number)
    }

    /// Whether a node that arrives is served already, or has had a successor.
    pub(super) fn supersedes(&self, node: &Node) -> bool {
        self.get(node.shared().identity.group)
            .is_some_and(|present| {
                Arc::ptr_eq(present.node.shared(), node.shared()) || node.shared().is_stopping()
            })
    }

    /// Call [`follow`](Groups::follow) next.
    pub(super) fn insert(&mut self, node: Node, control: &Arc<Control>) {
        let shared = node.shared();
        let max_in_flight = if self.obeys_max_pending {
            self.max_in_flight.min(node.max_pending())
        } else {
            self.max_in_flight
        };
        let has_sessions = shared.identity.machine.kind == Kind::Sessions as u16;
        self.last_serial += 1;
        let group = Group {
            serial: self.last_serial,
            status: Status {
                cluster: shared.network.cluster(),
                group: shared.identity.group,
                node: shared.identity.id,
                max_in_flight: max_in_flight as u32,
                max_request_bytes: self.max_request_bytes as u32,
                role: Role::OutOfService,
                has_sessions,
                generation: shared.network.generation(),
                uid: self.uid.get().0,
                random_half: shared.network.random_half(),
            },
            uid: self.uid.clone(),
            streams: BTreeSet::new(),
            watch: node.watch(),
            waker: control.waker_of(shared.identity.group),
            role: RoleJudge::default(),
            renewed_us: 0,
            node_for_sessions: node.with_attempt_timeout(Duration::MAX),
            node: node.framed(),
        };
        self.by_number.insert(group.status.group, group);
    }

    pub(super) fn remove(&mut self, number: u32) -> Option<Group> {
        self.warming_up.remove(&number);
        self.by_number.remove(&number)
    }

    /// Takes the changes of a group's watch. Returns whether the group has ended.
    pub(super) fn follow(&mut self, number: u32, now_us: u64) -> bool {
        let Some(group) = self.by_number.get_mut(&number) else {
            return false;
        };
        let mut context = Context::from_waker(&group.waker);
        let has_ended = loop {
            match pin!(group.watch.changed()).poll(&mut context) {
                Poll::Ready(Some(_)) => {}
                last => break last.is_ready(),
            }
        };
        group.renewed_us = u64::MAX;
        self.current(number, now_us);
        has_ended
    }

    /// The group with a status of this turn.
    #[inline]
    pub(super) fn current(&mut self, number: u32, now_us: u64) -> Option<&mut Group> {
        let group = self.by_number.get_mut(&number)?;
        if group.renewed_us != now_us {
            if group.renew(now_us) {
                self.changed.push(number);
            }
            if group.role.is_warming_up {
                self.warming_up.insert(number);
            }
        }
        Some(group)
    }

    pub(super) fn renew_all(&mut self, now_us: u64) {
        for (number, group) in &mut self.by_number {
            if group.renew(now_us) {
                self.changed.push(*number);
            }
            if group.role.is_warming_up {
                self.warming_up.insert(*number);
            }
        }
    }

    pub(super) fn has_warming_up(&self) -> bool {
        !self.warming_up.is_empty()
    }

    pub(super) fn renew_warming_up(&mut self, now_us: u64) {
        self.warming_up.retain(|number| {
            let group = self.by_number.get_mut(number).expect("removed together");
            if group.renew(now_us) {
                self.changed.push(*number);
            }
            group.role.is_warming_up && !group.streams.is_empty()
        });
    }
}
