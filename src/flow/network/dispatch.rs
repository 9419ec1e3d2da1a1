//! Passes each event of the connections to the part of the stage that handles it. Frames are
//! decoded here, once admission has let them in.

use crate::flow::links::rings::PeerEvent;
use crate::flow::network::Network;
use crate::flow::network::link::LinkEvent;
use crate::raft::{Append, Message};
use crate::types::NodeId;
use crate::wire::entry_mark::MarkMessage;
use crate::wire::member_status::{MEMBER_STATUS, MemberStatus};
use crate::wire::{self, Frame};

impl Network {
    /// Takes a frame of the group, or a change of a connection.
    pub(crate) fn on(&mut self, event: LinkEvent<'_>) {
        match event {
            LinkEvent::Frame {
                peer,
                kind,
                head,
                body,
            } => {
                if kind == MEMBER_STATUS {
                    self.on_member_status(peer, head);
                } else if self.admission.admit_frame(peer, kind, head) {
                    self.on_frame(peer, kind, head, body);
                }
            }
            // The state of a link, for the consensus stage.
            LinkEvent::Silent { peer, silent_us } => {
                self.report_link(peer, PeerEvent::Silent { silent_us });
            }
            LinkEvent::Sending { peer, frame } => {
                self.report_link(peer, PeerEvent::Sending { frame });
            }
            LinkEvent::Congested { peer } => self.report_link(peer, PeerEvent::Congested),
            LinkEvent::SlowHosts => self.inbound.report(NodeId::NONE, PeerEvent::SlowHosts),
            // Nodes that come and go, for admission.
            LinkEvent::Group(event) => {
                self.with_admission(|it, tools| it.on_group_event(tools, event));
            }
            LinkEvent::Connected { peer } => {
                self.with_admission(|it, tools| it.on_connected(tools, peer));
            }
            LinkEvent::Disconnected { peer } => {
                self.with_admission(|it, tools| it.on_disconnected(tools, peer));
            }
            LinkEvent::Refused {
                peer,
                by_peer,
                refusal,
            } => {
                self.with_admission(|it, tools| it.on_host_refusal(tools, peer, by_peer, refusal));
            }
            LinkEvent::Foreign { from, introduction } => {
                self.with_admission(|it, tools| it.on_introduction(tools, from, introduction));
            }
            LinkEvent::Namesake { peer, refusal } => self.admission.report_non_peer(peer, refusal),
            LinkEvent::Misdial { peer, refusal } => self.admission.on_misdial(peer, refusal),
        }
    }

    fn on_frame(&mut self, peer: NodeId, kind: u8, head: &[u8], body: &[u8]) {
        let (shared, writer) = (&self.shared, &self.writer);
        match wire::decode(kind, head) {
            // A command's path.
            Ok(Frame::Message { message, attached }) => match message {
                Message::Append(_) | Message::Heartbeat { .. }
                    if !self.admission.may_follow(peer) => {}
                Message::Append(append) => self.on_append(peer, append, body),
                Message::Paused { .. } => self.inbound.on_paused(peer, message),
                _ => self.inbound.on_small_message(peer, message, attached),
            },
            Ok(Frame::Forward { term, proposer }) => {
                self.inbound.on_forward(peer, term, proposer, body)
            }
            Ok(Frame::Refused { limit }) => self.inbound.on_refused(peer, limit, body),
            // Other work.
            Ok(Frame::Transfer(message)) => self.inbound.on_transfer(peer, message, body),
            Ok(Frame::Delays(delays)) => self.inbound.report(peer, PeerEvent::Delays(delays)),
            Ok(Frame::Time(message)) => self.inbound.report(peer, PeerEvent::Time(message)),
            Ok(Frame::Digest(message)) => self.comparisons.on_digest(shared, writer, peer, message),
            Ok(Frame::Outputs(message)) => {
                self.comparisons.on_outputs(shared, writer, peer, message)
            }
            Ok(Frame::EntryMark(message)) => self.on_entry_mark(peer, message),
            Ok(Frame::Ready(message)) => {
                let is_ready = |index| shared.is_ready_to_lead(index);
                shared.readiness.receive(peer, message, is_ready);
            }
            Ok(Frame::MemberMessage) => shared.messages.push(peer, body),
            Err(error) => self.inbound.reject(peer, &error),
        }
    }

    #[inline]
    fn on_append(&mut self, leader: NodeId, append: Append, body: &[u8]) {
        let log = self.outbound.reader();
        if self.admission.is_tentative()
            && !self
                .comparisons
                .shares_first_entry(&self.shared.watermarks, leader, log)
        {
            return; // The leader's probe detects the dropped append.
        }
        self.comparisons.on_append(leader, &append, log);
        self.inbound.on_append(leader, append, body);
    }

    #[cold]
    fn on_entry_mark(&mut self, peer: NodeId, message: MarkMessage) {
        let (shared, log) = (&self.shared, self.outbound.reader());
        if let Some(index) = self
            .comparisons
            .on_entry_mark(&shared.consensus, peer, message, log)
        {
            self.with_admission(|it, tools| it.diverge(tools, peer, index));
        }
    }

    #[cold]
    fn on_member_status(&mut self, peer: NodeId, head: &[u8]) {
        match MemberStatus::decode(head) {
            Ok(theirs) => self.with_admission(|it, tools| it.on_member_status(tools, peer, theirs)),
            Err(error) => self.inbound.reject(peer, &error),
        }
    }

    /// Tells the consensus stage the state of the link to a peer that counts.
    fn report_link(&mut self, peer: NodeId, event: PeerEvent) {
        if self.admission.is_up(peer) {
            self.inbound.report(peer, event);
        }
    }
}
