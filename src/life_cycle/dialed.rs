//! The addresses that a node dials: those of its members, and those of its start list. A listed
//! address takes precedence over the log's, since the node may have moved. A listed node that is no
//! member may be about to bootstrap a group, and has to hear of this one.
//!
//! A line of the list stops counting when the log says something new about its node. A node that
//! replays the history from before it joined sees old addresses being added, so only a member takes
//! an addition for news.

use std::sync::Arc;

use storage::{HistoryId, Member, Membership};

use crate::life_cycle::members::voter_record_of;
use crate::life_cycle::rules::{Relation, VoterRecord};
use crate::types::NodeId;
use crate::wire::member_status::{DialedNode, address_number};

#[derive(Clone, Debug)]
pub(crate) struct Dialed {
    members: Arc<Membership>,
    /// The lines of the list that the members lack. Usually there are none.
    listed: Vec<(NodeId, String)>,
}

impl Dialed {
    pub(crate) fn new(members: Arc<Membership>, list: &Membership) -> Self {
        let lines = list.members().iter();
        let differs = |line: &&Member| address_in(&members, line.id) != Some(&line.address);
        let listed = lines.filter(differs).map(line_of).collect();
        Self { members, listed }
    }

    /// Takes new effective members. `own` is this node's id.
    pub(crate) fn follow(&mut self, members: Arc<Membership>, own: NodeId) {
        let before = std::mem::replace(&mut self.members, members);
        if self.members.members().is_empty() {
            // The node waits to join, and knows the addresses of its group only from the former
            // members.
            for member in before.members() {
                if !self.overrides(member.id) {
                    self.listed.push(line_of(member));
                }
            }
            return;
        }
        let is_replay = before.member(own).is_none();
        self.listed.retain(|(id, address)| {
            let (was, is) = (address_in(&before, *id), address_in(&self.members, *id));
            is != Some(address) && (was == is || was.is_none() && is_replay)
        });
    }

    pub(crate) fn listed(&self) -> &[(NodeId, String)] {
        &self.listed
    }

    /// Whether the node is dialed at an address that the log does not have for it.
    fn overrides(&self, id: NodeId) -> bool {
        self.listed.iter().any(|line| line.0 == id)
    }

    /// The members and the listed nodes, each with the address to dial.
    pub(crate) fn nodes(&self) -> Arc<Membership> {
        if self.listed.is_empty() {
            return self.members.clone();
        }
        let members = self.members.members().iter();
        let members = members.filter(|one| !self.overrides(one.id)).cloned();
        let listed = self.listed.iter();
        let listed = listed.map(|(id, address)| Member::voter(*id, address));
        // The members and the listed nodes together may exceed the capacity of a membership.
        let all = Membership::new(HistoryId::NONE, 0, members.chain(listed).collect());
        all.map_or_else(|_| self.members.clone(), Arc::new)
    }

    /// The members and the listed nodes, in the form of a member status.
    pub(crate) fn dialed_nodes(&self) -> Vec<DialedNode> {
        let members = self.members.members().iter().map(|member| {
            let relation = match voter_record_of(&self.members, member.id) {
                VoterRecord::None | VoterRecord::InitialMember => Relation::Member,
                VoterRecord::Open => Relation::OpenVoterRecord,
                VoterRecord::Held(_) => Relation::VoterRecord,
            };
            (member.id, &member.address, relation)
        });
        let listed = self
            .listed
            .iter()
            .map(|(id, address)| (*id, address, Relation::Listed));
        let node = |(id, address, relation): (NodeId, &String, Relation)| DialedNode {
            id,
            address: address_number(address),
            relation,
        };
        members.chain(listed).map(node).collect()
    }
}

fn line_of(member: &Member) -> (NodeId, String) {
    (member.id, member.address.clone())
}

fn address_in(members: &Membership, id: NodeId) -> Option<&String> {
    members.member(id).map(|member| &member.address)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From `1=a 2=b`.
    fn members(text: &str) -> Arc<Membership> {
        let member = |one: &str| Member::voter(NodeId(one[..1].parse().unwrap()), &one[2..]);
        let members = text.split_whitespace().map(member).collect();
        Arc::new(Membership::new(HistoryId(7), 0, members).unwrap())
    }

    fn dials(dialed: &Dialed) -> String {
        let nodes = dialed.nodes();
        let nodes = nodes.members().iter();
        let nodes = nodes.map(|one| format!("{}={}", one.id, one.address));
        nodes.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_line_of_the_list_counts_until_the_log_says_something_new_about_its_node() {
        let mut dialed = Dialed::new(members("1=a 2=b 3=c"), &members("1=a 2=x 3=y 4=d"));
        assert_eq!(dials(&dialed), "1=a 2=x 3=y 4=d");
        for (log, expected) in [
            ("1=a 2=b 3=c 5=e", "1=a 2=x 3=y 4=d 5=e"),
            ("1=a 2=z 3=c 4=d", "1=a 2=z 3=y 4=d"),
            ("1=a 2=z", "1=a 2=z"),
        ] {
            dialed.follow(members(log), NodeId(1));
            assert_eq!(dials(&dialed), expected, "{log}");
        }
    }

    #[test]
    fn a_member_dials_a_node_where_it_was_added_and_a_joiner_where_it_is_listed() {
        for (own, expected) in [(1, "1=a 2=b"), (3, "1=a 2=x")] {
            let mut dialed = Dialed::new(members("1=a"), &members("1=a 2=x"));
            dialed.follow(members("1=a 2=b"), NodeId(own));
            assert_eq!(dials(&dialed), expected);
        }
    }

    #[test]
    fn a_node_that_gives_up_bootstrapping_still_dials_its_list() {
        let mut dialed = Dialed::new(members("1=a 2=b"), &members("1=a 2=b"));
        dialed.follow(members(""), NodeId(1));
        assert_eq!(dials(&dialed), "1=a 2=b");
    }
}
