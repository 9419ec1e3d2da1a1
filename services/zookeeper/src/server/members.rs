//! As the leader, keeps `/zookeeper/config` and the members of the group the same. The later change counts:
//!
//! | the text of the node | the members | the leader |
//! |---|---|---|
//! | is from a `reconfig` | are not yet as it says | changes the members, one step at a time |
//! | is from a `reconfig` | are as it says, or were changed otherwise meanwhile | writes the same text, which ends the request |
//! | is from the servers | differ: a list or an administrator has changed them | writes the members |
//!
//! The leader writes with an ordinary `setData` of the super user, which servers of every version apply alike.

use std::sync::atomic::Ordering;

use ringraft::{ChangeError, Index, Member, MemberChange, Members};

use super::Server;
use crate::protocol::jute::Output;
use crate::protocol::reconfiguration::{self, Configured};
use crate::protocol::records::{Ids, OwnedIds, SUPER, op};
use crate::store::tree::CONFIG;

/// What the leader of a term knows.
#[derive(Debug, Default)]
pub(super) struct Leading {
    term: u64,
    /// The last entry when the server began to lead. Before that is applied, the text may be an old one.
    begins_after: Index,
    has_applied: bool,
    /// While a `reconfig` is carried out: the entry of the members that the leader has seen last.
    seen: Option<Index>,
    /// The members that it has asked for since. One for an earlier text may still be under way.
    asked: Vec<Vec<Member>>,
    /// The version of the node whose `reconfig` was given up.
    given_up: Option<i32>,
}

impl Server {
    pub(super) fn keep_configuration(&mut self, term: u64) {
        if !self.has_applied_earlier_terms(term) {
            return;
        }
        let (members, node) = (self.node.members(), self.clients.servers.clone());
        let zxid = self.shared.figures().zxid.load(Ordering::Relaxed);
        if members.changing {
            return;
        }
        if node.is_requested() {
            if !self.carry_out(&node, &members, zxid) {
                self.write_configuration(&node, &node.text);
            }
            return;
        }
        self.members.seen = None;
        let lines = reconfiguration::describe(&members.list, &node, &self.config.servers);
        if node.text.is_empty() {
            if !self.config.servers.is_empty() {
                self.update(op::FOUND, &reconfiguration::lines(&lines));
            }
        } else if lines != node.servers() {
            let text = format!("{}\nversion={zxid:x}", reconfiguration::lines(&lines));
            self.write_configuration(&node, text.as_bytes());
        }
    }

    /// True from the call after the one that finds it so: the news of those entries were taken in between.
    fn has_applied_earlier_terms(&mut self, term: u64) -> bool {
        if self.members.term == term && self.members.has_applied {
            return true;
        }
        let status = self.node.status();
        if self.members.term != term {
            self.members = Leading {
                term,
                begins_after: status.last,
                ..Leading::default()
            };
        }
        self.members.has_applied = status.applied >= self.members.begins_after;
        false
    }

    /// Makes the next step of a `reconfig`. Returns false if there is none any more.
    fn carry_out(&mut self, node: &Configured, members: &Members, zxid: i64) -> bool {
        let wanted = reconfiguration::wanted(node, &members.list);
        let leading = &mut self.members;
        let seen = leading.seen.replace(members.index);
        let has_changed = seen != Some(members.index);
        let is_overtaken = seen.is_some() && has_changed && !leading.asked.contains(&members.list);
        if has_changed {
            leading.asked.clear();
        }
        // The backup of an ensemble brings its text along.
        let is_member = |line: &Member| members.list.iter().any(|one| one.addr == line.addr);
        let is_foreign =
            members.index == 0 && node.zxid >> 32 < zxid >> 32 && !wanted.iter().any(is_member);
        let next = MemberChange::Set(wanted).next_step(&members.list, true);
        let Some(next) = next.ok().flatten() else {
            return false;
        };
        if leading.given_up == Some(node.version) {
            return false;
        }
        if is_overtaken || is_foreign {
            tracing::warn!("reconfig given up: the servers were changed otherwise since");
            leading.given_up = Some(node.version);
            return false;
        }
        if !leading.asked.contains(&next) {
            tracing::info!("changing the servers after a reconfig; new ones have to catch up");
            leading.asked.push(next.clone());
        }
        // It fails if a new server has not caught up, for example, and is tried again.
        let log = |error: ChangeError| tracing::debug!("servers not changed yet: {error}");
        match self.node.change_members(&next, members.index) {
            Ok(change) => change.on_complete(move |changed| drop(changed.map_err(log))),
            Err(error) => log(error),
        }
        true
    }

    /// Has no effect if the node has changed since.
    fn write_configuration(&mut self, node: &Configured, text: &[u8]) {
        let (mut ids, mut body) = (OwnedIds::from(Ids::NONE), Vec::new());
        ids.add(&SUPER.into());
        body.string(CONFIG);
        body.buffer(Some(text));
        body.int(node.version);
        self.update_as(ids.get(), op::SET_DATA, &body);
    }
}
