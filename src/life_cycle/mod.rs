//! The life cycle of a group: how empty nodes bootstrap it, how other nodes join it, and how its
//! members follow the operator's member lists.
//!
//! Raft assumes that a node id always stands for the same disk, and that all nodes began with the
//! same membership. Operators break both assumptions: a volume is not mounted, a backup is
//! restored, or a member list has a wrong line. For example, A and B commit an entry while C is
//! down. B then restarts with an empty directory. In plain Raft, B and C could elect C, and the
//! entry would be lost. This module notices that B has another directory, and keeps B out of
//! quorums until a leader has added it again.
//!
//! # Terms
//!
//! - A *directory* holds one node's log of one group. Its *incarnation* is a random number, drawn
//!   when the directory is created. A wiped node therefore returns with a new incarnation.
//! - A node's *member list*, or *list*, is the members in its configuration. Each *line* of the
//!   list has a node id, an address and a role.
//! - The *effective* members are those in the last membership entry of the node's log, whether or
//!   not that entry is committed.
//! - In a *bootstrap*, empty nodes with the same list elect the first leader of a new group. These
//!   nodes are the *initial members*. In a *restore*, the initial members begin with a backup. By
//!   default, both wait until every initial voter has connected once.
//! - A node has *joined* if it is not an initial member. An empty node that finds an existing group
//!   *gives up the bootstrap*, and *waits to join* until a leader adds it. Such a node counts as
//!   joined while it still waits.
//! - In a *reset* of the members, an operator makes one node the only member, because the majority
//!   is permanently lost.
//! - A *history* is the log of a group since its bootstrap, restore or reset. Its *history id* has
//!   a *list half*, which stands for the initial members, and a *random half*, which the first
//!   leader draws (`storage::HistoryId`). Nodes with different histories refuse each other.
//! - A node's history is *tentative* until the node knows that the drawn id is committed. From then
//!   on the id is *final*.
//! - A history is *written* once it has a client's command or a snapshot.
//! - A *voter record* is the log's record of a voter: its node id, its address, and the incarnation
//!   of the directory that *holds* the record. An initial member that was absent at the bootstrap
//!   has an *open* record, without an incarnation. The manual and the log lines say "seat".
//! - A group is *established* if it is written, and has several voters and no open record.
//! - A *promise* is a message that can count towards a quorum, such as a vote or an
//!   acknowledgement.
//! - A node *hears* a peer if it takes the peer's messages. The peer is *up* if it is connected and
//!   admitted, and its incarnation is on this node's disk.
//! - A *member status* is a node's description of its own history, members and list
//!   (`wire/member_status.rs`). Nodes exchange it even if they refuse each other.
//! - An *excluded* node has stopped taking part in its group, to protect the data. Its process
//!   keeps running and its directory stays intact. Only the operator ends an exclusion.
//!
//! # Reading order
//!
//! | file | subject | runs on |
//! |---|---|---|
//! | `rules.rs` | whose promises count, and when a node excludes itself; pure functions | |
//! | `members.rs` | the members with their addresses and voter records | |
//! | `controller/mod.rs` | this node's state, and its next action | the consensus stage |
//! | `controller/voter_records.rs` | the steps of a bootstrap, and when a leader writes voter records | the consensus stage |
//! | `admission/peers.rs` | which peers are heard, and what is stored before they count | the network stage |
//! | `admission/frames.rs` | which frames of a peer are dropped | the network stage |
//! | `admission/decisions.rs` | how a node gives up the bootstrap, or excludes itself | the network stage |
//! | `admission/statuses.rs` | which peers get this node's member status | the network stage |
//! | `desired.rs` | when this node's list requests a membership change | the consensus stage |
//! | `reconcile.rs` | which change the leader makes, for lists and for lost directories | the consensus stage |
//! | `dialed.rs` | which addresses the node dials | both |
//! | `published.rs` | the state that the two stages share | both |
//! | `advice.rs` | the texts for the operator | |
//!
//! `docs/life-cycle-rules.md` lists the guarantees that follow from the rules.

pub(crate) mod admission;
pub(crate) mod advice;
pub(crate) mod controller;
pub(crate) mod desired;
pub(crate) mod dialed;
pub(crate) mod members;
pub(crate) mod published;
pub(crate) mod reconcile;
pub(crate) mod rules;
