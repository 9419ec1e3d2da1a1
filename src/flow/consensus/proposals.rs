//! Batches of proposals: a leader appends them, a follower forwards them to the leader, and either may refuse them.

use ringbuf::{Receiver, Take};
use storage::record::{self, Header};

use crate::config::group::MAX_FRAME_BATCH;
use crate::entry::{KIND_COMMAND, KIND_QUERY, KIND_TIMER};
use crate::flow::consensus::{Engine, TURN};
use crate::flow::rings::{BulkMessage, Proposal, ProposalKind};
use crate::request::failure::Failure;
use crate::request::token::Token;
use crate::types::NodeId;
use crate::wire::forward::{self, Forwarded};

/// A batch of proposals in the making.
struct Batch {
    term: u64,
    time_us: u64,
    /// Index of the first entry, if this node leads.
    first: u64,
    count: u64,
    leads: bool,
    forward_to: Option<u64>,
    max_bytes: usize,
    /// The members were changed: indexes and leadership may not be these any more.
    is_over: bool,
}

impl Engine {
    /// Whether a proposal of this node may be taken now: none while another node is about to lead, or the seats are being written. A leader that has removed itself
    /// takes none either: it would not learn what becomes of them. Those of the others are answered there.
    pub(super) fn takes_proposals(&self) -> bool {
        let is_leader = self.core.is_leader();
        let may_append =
            || self.has_room_for_proposals() && self.core.votes() && !self.seats.holds_proposals;
        !self.core.is_paused() && (!is_leader || may_append())
    }

    /// Whether a leader may append more: not while too much is uncommitted.
    pub(super) fn has_room_for_proposals(&self) -> bool {
        self.core.uncommitted_bytes() < self.limits.uncommitted_bytes
    }

    /// Whether this node was removed from the group, and hears no more of what becomes of a request.
    pub(super) fn is_out(&self) -> bool {
        self.shared.is_removed() && !self.core.is_leader()
    }

    /// Takes as many proposals as fit into one batch, and appends, forwards or refuses them.
    pub(super) fn proposals(&mut self, now_us: u64, propose: &mut Receiver<Proposal>) -> usize {
        if !self.has_bulk_room() || !self.takes_proposals() || propose.is_empty() {
            return 0;
        }
        if self.core.is_resting() {
            self.wake(now_us);
        }
        // A draining node takes what is in the ring, too: its handles refuse new requests.
        let leads = self.core.is_leader();
        let mut batch = Batch {
            term: self.core.term(),
            time_us: if leads { self.stamp(now_us) } else { 0 },
            first: self.core.last_index() + 1,
            count: 0,
            leads,
            forward_to: self.core.leader().filter(|_| !leads && !self.is_out()),
            max_bytes: match leads {
                true => self.limits.batch_bytes,
                false => self.limits.batch_bytes.min(MAX_FRAME_BATCH),
            },
            is_over: false,
        };
        self.batch.clear();
        self.forwards.clear();
        let taken = propose.drain_while(8 * TURN, |slot| self.proposal(now_us, &mut batch, slot));
        if batch.count > 0 {
            self.append(now_us, batch.count);
        }
        if let Some(leader) = batch.forward_to.filter(|_| !self.forwards.is_empty()) {
            let mut forwards = std::mem::take(&mut self.forwards);
            let message = BulkMessage::Forward { term: batch.term };
            self.send_bulk(leader, message, |bytes| {
                std::mem::swap(bytes, &mut forwards);
            });
            self.forwards = forwards;
        }
        taken
    }

    /// Reads the payload of a request that is no command.
    pub(super) fn with_payload<T>(&self, slot: &Proposal, read: impl FnOnce(&[u8]) -> T) -> T {
        let mut large = None;
        if slot.is_large
            && let Ok(mut place) = slot.large.try_lock()
        {
            large = place.take();
        }
        let value = read(large.as_deref().unwrap_or(&slot.inline));
        if let Some(buffer) = large {
            self.shared.large_commands.give_back(buffer);
        }
        value
    }

    /// Adds one proposal to the batch, or refuses it.
    fn proposal(&mut self, now_us: u64, batch: &mut Batch, slot: &Proposal) -> Take {
        if batch.is_over {
            return Take::Stop;
        }
        if slot.kind == ProposalKind::Members {
            batch.is_over = true;
            return self.change(now_us, slot);
        }
        if slot.kind == ProposalKind::TakeBack {
            batch.is_over = true;
            return self.take_back_change(now_us, Token(slot.token));
        }
        if slot.kind == ProposalKind::Reset {
            self.begin_reset(now_us, Token(slot.token));
            return Take::Taken;
        }
        if slot.kind == ProposalKind::List {
            self.replace_list(slot);
            return Take::Taken;
        }
        if let ProposalKind::Leadership { by_request } = slot.kind {
            batch.is_over = true;
            return self.transfer_leadership(now_us, slot, by_request);
        }
        if slot.kind == ProposalKind::Timer {
            return self.timer(batch, slot.token);
        }
        let mut large = None;
        if slot.is_large
            && let Ok(mut place) = slot.large.try_lock()
        {
            large = place.take();
        }
        let command = large.as_deref().unwrap_or(&slot.inline);
        let gathered = self.batch.len() + self.forwards.len();
        let bytes = record::encoded_len(command.len());
        if gathered > 0 && gathered + bytes > batch.max_bytes {
            // It opens the next batch: put it back.
            if let Ok(mut place) = slot.large.try_lock() {
                *place = large;
            }
            return Take::Stop;
        }
        let token = Token(slot.token);
        let what = match slot.kind {
            ProposalKind::Query => Forwarded::Query,
            ProposalKind::Message => Forwarded::Message,
            _ => Forwarded::Command,
        };
        let forwards = batch.forward_to.is_some()
            && (self.limits.forward || slot.kind == ProposalKind::Setting);
        if what == Forwarded::Message && !forwards {
            if batch.leads {
                self.shared.messages.push(self.shared.id.0, command);
            }
        } else if batch.leads {
            self.shared.table.sent(token, batch.term);
            let index = batch.first + batch.count;
            if batch.count == 0 && self.shared.hops.is_free(now_us) {
                let proposed_us = self.shared.table.since_us(token);
                let hops = &self.shared.hops;
                hops.begin(slot.token, index, proposed_us, now_us);
            }
            let header = Header {
                index,
                term: batch.term,
                time_us: batch.time_us,
                origin: self.shared.origin,
                token: slot.token,
                kind: kind_of(what),
            };
            record::encode_into(&mut self.batch, &header, command);
            self.sizes.push(index, bytes as u64);
            batch.count += 1;
        } else if forwards && slot.kind != ProposalKind::LeaderCommand {
            if what != Forwarded::Message {
                self.shared.table.sent(token, batch.term);
            }
            forward::push(&mut self.forwards, slot.token, what, command);
        } else {
            self.refuse(token);
        }
        if let Some(buffer) = large {
            self.shared.large_commands.give_back(buffer);
        }
        Take::Taken
    }

    /// Adds the entry of a timer to a leader's batch.
    #[cold]
    fn timer(&mut self, batch: &mut Batch, key: u64) -> Take {
        let bytes = record::encoded_len(0);
        if !batch.leads {
            return Take::Taken;
        }
        if batch.count > 0 && self.batch.len() + bytes > batch.max_bytes {
            return Take::Stop;
        }
        let header = Header {
            index: batch.first + batch.count,
            term: batch.term,
            time_us: batch.time_us,
            origin: self.shared.origin,
            token: key,
            kind: KIND_TIMER,
        };
        record::encode_into(&mut self.batch, &header, &[]);
        self.sizes.push(header.index, bytes as u64);
        batch.count += 1;
        Take::Taken
    }

    /// Decides on the batch in `self.batch`, which is encoded for the next indexes, and hands it to the append stage.
    fn append(&mut self, now_us: u64, count: u64) {
        let first = self.core.last_index() + 1;
        let proposed = self
            .core
            .propose(now_us, count, self.batch.len() as u64, &self.sizes)
            .expect("this node leads, and no input came in between");
        assert_eq!(
            proposed.first, first,
            "the batch was encoded for this index"
        );
        self.write_batch(proposed.write, proposed.first, proposed.last);
        if !self.seats.has_commands {
            self.note_commands();
        }
        self.act(now_us, None);
    }

    /// Appends proposals that the process `origin` has forwarded.
    pub(super) fn append_forwarded(&mut self, now_us: u64, origin: u64, body: &[u8]) {
        let first = self.core.last_index() + 1;
        let (term, time_us) = (self.core.term(), self.stamp(now_us));
        self.batch.clear();
        let mut count = 0;
        for (token, what, command) in forward::commands(body) {
            if what == Forwarded::Message {
                self.shared.messages.push((origin >> 32) as u32, command);
                continue;
            }
            let header = Header {
                index: first + count,
                term,
                time_us,
                origin,
                token,
                kind: kind_of(what),
            };
            record::encode_into(&mut self.batch, &header, command);
            self.sizes
                .push(header.index, record::encoded_len(command.len()) as u64);
            count += 1;
        }
        if count > 0 {
            self.append(now_us, count);
            self.core.expedite_commit();
        }
    }

    /// Returns the tokens of forwarded proposals to their node: this one does not lead in `term`, or takes no proposals now.
    pub(super) fn refuse_forwarded(&mut self, to: u64, term: u64, body: &[u8]) {
        let mut refused = std::mem::take(&mut self.refused);
        refused.clear();
        forward::push_tokens(&mut refused, body);
        self.send_bulk(to, BulkMessage::Refused { term }, |bytes| {
            std::mem::swap(bytes, &mut refused);
        });
        self.refused = refused;
    }

    /// Answers forwarded proposals that a peer did not take. One that still leads takes none for now, unless it lets another node lead.
    /// `limit`: they are longer than that, unless it is 0.
    pub(super) fn refused(&self, by: u64, limit: u64, tokens: &[u8]) {
        let leads = self.core.leader() == Some(by) && !self.core.is_paused();
        for token in forward::tokens(tokens).map(Token) {
            match leads {
                _ if limit > 0 => {
                    let too_large = Failure::TooLarge {
                        max: limit as usize,
                    };
                    self.shared.table.complete(token, Err(too_large), &[]);
                }
                true => self.shared.table.complete(token, Err(Failure::Busy), &[]),
                false => self.refuse(token),
            }
        }
    }

    pub(super) fn refuse(&self, token: Token) {
        let leader = self.core.leader().filter(|_| !self.core.is_paused());
        let leader = leader.map(|leader| NodeId(leader as u32));
        let failure = match self.is_out() {
            true => Failure::Removed,
            false => Failure::NotLeader { leader },
        };
        self.shared.table.complete(token, Err(failure), &[]);
    }
}

fn kind_of(what: Forwarded) -> u8 {
    match what {
        Forwarded::Query => KIND_QUERY,
        _ => KIND_COMMAND,
    }
}
