//! The leader's half of the transfer stage: tracks which snapshot each follower gets, and how much
//! of it has arrived.
//!
//! The bytes `written .. sent` are in the window. A file that is being sent stays readable when the
//! store removes its name. An upload ends with the leadership, and with the follower's membership.
//!
//! Only a `Fetch` makes the leader send bytes again. Without progress it asks a *question*: an
//! offer, or a probe, which is a chunk without bytes. Both travel behind the chunks, so the answer
//! covers all that were sent.

use std::sync::Arc;

use storage::{Dir, SnapshotId, SnapshotSource, StorageError};

use crate::flow::links::rings::TransferEvent;
use crate::flow::side::transfer::{Tools, status};
use crate::status::{Role, TransferStatus};
use crate::types::NodeId;
use crate::util::shared_window::Share;
use crate::wire::transfer::{Refusal, TransferMessage};

/// Maximum chunks sent to one follower in one turn.
const BURST: usize = 16;
/// The bytes that all groups may have in flight to one follower, unless the window of one is
/// larger. That is four times what Linux lets a connection have in flight by default.
const SHARED_WINDOW_BYTES: u64 = 16 << 20;
/// The window of a transfer when the others have taken all of that. Its acknowledgements make it
/// look for more.
const MIN_WINDOW_BYTES: u64 = 4 << 10;

/// The snapshots in flight to followers.
pub(super) struct Sending<D: Dir> {
    uploads: Vec<Upload<D>>,
    /// At most one for each follower.
    abandoned: Vec<Abandoned>,
    /// Followers whose snapshot is being taken, because the newest one only marks a checkpoint.
    waiting: Vec<NodeId>,
    /// The leadership term that requested them; they end with it.
    term: u64,
    /// The last turn. The stage keeps looking at the commits while followers wait.
    turn_us: u64,
}

/// A snapshot in flight to one follower.
struct Upload<D: Dir> {
    to: NodeId,
    id: SnapshotId,
    source: SnapshotSource<D>,
    /// The offset that the follower requested first; `None` until it answers the offer.
    began_at: Option<u64>,
    /// The snapshot was offered, and no chunk is sent before the answer.
    awaits_fetch: bool,
    /// The questions since the last `Fetch` or progress.
    questions: u32,
    /// The questions that were in flight at the last `Fetch`. Their answers repeat it, though the
    /// bytes are on their way.
    outdated: u32,
    share: Share,
    /// The limit on the bytes in flight, as of the last turn.
    window: u64,
    sent: u64,
    /// The follower has written everything before this offset.
    written: u64,
    began_us: u64,
    /// When `written` last advanced.
    progress_us: u64,
    asked_us: u64,
    /// When the hold on the log was last renewed.
    renewed_us: u64,
}

/// An upload that has ended with questions in flight. Their answers name only the snapshot, so the
/// next upload of it has to expect them.
struct Abandoned {
    to: NodeId,
    id: SnapshotId,
    /// The questions are lost with this connection.
    connection: u32,
    questions: u32,
}

impl<D: Dir> Default for Sending<D> {
    fn default() -> Self {
        Self {
            uploads: Vec::new(),
            abandoned: Vec::new(),
            waiting: Vec::new(),
            term: 0,
            turn_us: 0,
        }
    }
}

impl<D: Dir> Sending<D> {
    /// The leader of `term` asks for a snapshot for the follower `to`.
    pub(super) fn begin(&mut self, tools: &mut Tools<D>, now_us: u64, to: NodeId, term: u64) {
        if term != self.term {
            self.abandon_all(tools);
            self.term = term;
        }
        if let Some(upload) = self.uploads.iter_mut().find(|upload| upload.to == to) {
            // After a long silence, outdated answers are arriving. One would pass for the new one.
            if upload.outdated == 0 || upload.progress_us + tools.times.repeat_us <= now_us {
                upload.offer(tools, now_us);
            }
            return;
        }
        if self.waiting.contains(&to) {
            return;
        }
        if newest_usable(tools).is_none() && tools.space.snapshots.newest().is_some() {
            tools.shared.handoff.want_state();
            return self.waiting.push(to);
        }
        self.offer_newest(tools, now_us, to);
    }

    fn offer_newest(&mut self, tools: &mut Tools<D>, now_us: u64, to: NodeId) {
        let source = newest_usable(tools).map(|id| (id, tools.space.snapshots.source(id)));
        match source {
            Some((id, Ok(source))) => {
                let (node, group) = tools.shared.ids();
                if let Some(suppressed) = tools.begun_log.allow(now_us, to.to_u64()) {
                    tracing::info!(
                        node,
                        group,
                        peer = to.0,
                        suppressed,
                        "snapshot {id} offered"
                    );
                }
                let mut upload = Upload {
                    to,
                    id,
                    source,
                    began_at: None,
                    awaits_fetch: true,
                    questions: self.take_questions(tools, to, id),
                    outdated: 0,
                    share: tools.shared.host.budgets.windows.join(to),
                    window: tools.window,
                    sent: 0,
                    written: 0,
                    began_us: now_us,
                    progress_us: now_us,
                    asked_us: now_us,
                    renewed_us: now_us,
                };
                upload.offer(tools, now_us);
                upload.renew_hold(tools, now_us);
                self.uploads.push(upload);
            }
            Some((id, Err(error))) => {
                tools.suspect(id, &error);
                tools.report(TransferEvent::Failed { to });
            }
            // The log begins after the entry that the follower needs, and there is no snapshot yet.
            None => {
                tools.shared.handoff.want_state();
                tools.report(TransferEvent::Failed { to });
            }
        }
    }

    fn abandon(&mut self, tools: &Tools<D>, at: usize) {
        let (upload, levels) = (self.uploads.swap_remove(at), &tools.shared.network.levels);
        self.abandoned.retain(|old| levels.remembers(old.to));
        self.abandoned.push(Abandoned {
            to: upload.to,
            id: upload.id,
            connection: levels.connection_of(upload.to),
            questions: upload.questions.saturating_add(upload.outdated),
        });
    }

    fn abandon_all(&mut self, tools: &Tools<D>) {
        while !self.uploads.is_empty() {
            self.abandon(tools, 0);
        }
        self.waiting.clear();
    }

    /// The questions about this snapshot that the follower may still answer from its last upload.
    fn take_questions(&mut self, tools: &Tools<D>, to: NodeId, id: SnapshotId) -> u32 {
        let at = self.abandoned.iter().position(|old| old.to == to);
        at.map(|at| self.abandoned.swap_remove(at))
            .filter(|old| {
                old.id == id && old.connection == tools.shared.network.levels.connection_of(to)
            })
            .map_or(0, |old| old.questions)
    }

    /// The follower `from` has answered.
    pub(super) fn answered(
        &mut self,
        tools: &mut Tools<D>,
        now_us: u64,
        from: NodeId,
        answer: TransferMessage,
    ) {
        let Some(at) = self.uploads.iter().position(|upload| upload.to == from) else {
            return;
        };
        let (node, group) = tools.shared.ids();
        let upload = &mut self.uploads[at];
        match answer {
            TransferMessage::Fetch { id, offset } if id == upload.id && offset <= id.bytes => {
                let is_first = upload.began_at.is_none();
                upload.fetch(now_us, offset);
                if is_first {
                    upload.progress_us = now_us;
                    upload.renew_hold(tools, now_us);
                }
            }
            TransferMessage::Written { id, offset } if id == upload.id && offset <= upload.sent => {
                if upload.written < offset && upload.renewed_us + tools.times.repeat_us <= now_us {
                    upload.renew_hold(tools, now_us);
                }
                upload.note_written(now_us, offset);
            }
            TransferMessage::Done { id } if id == upload.id => {
                self.uploads.swap_remove(at);
                tracing::info!(node, group, peer = from.0, "snapshot {id} delivered");
                tools.report(TransferEvent::Sent {
                    to: from,
                    index: id.index,
                });
            }
            // It is offered again later, unless the snapshot that the follower is receiving makes
            // it unnecessary.
            TransferMessage::Busy { id } if id == upload.id => upload.progress_us = now_us,
            TransferMessage::Refused { id, why } if id == upload.id => {
                self.uploads.swap_remove(at);
                match why {
                    Refusal::Corrupt => tools.suspect(id, &"its follower found it corrupt"),
                    Refusal::Receiver => {
                        if let Some(suppressed) = tools.failed_log.allow(now_us, from.to_u64()) {
                            tracing::warn!(
                                node,
                                group,
                                peer = from.0,
                                suppressed,
                                "snapshot refused by the follower: it could not store {id}, see its log"
                            );
                        }
                    }
                }
                tools.report(TransferEvent::Failed { to: from });
            }
            _ => {}
        }
    }

    pub(super) fn turn(&mut self, tools: &mut Tools<D>, now_us: u64) -> usize {
        if !self.is_busy() {
            return 0;
        }
        self.turn_us = now_us;
        if tools.shared.role() != Role::Leader || tools.shared.consensus.term() != self.term {
            self.abandon_all(tools);
            return 1;
        }
        let (mut work, members) = (0, tools.shared.report.members.get());
        let is_member = |id| members.member(id).is_some();
        self.waiting.retain(|to| is_member(*to));
        while self.has_waited(tools) && tools.has_capacity() {
            let to = self.waiting.remove(0);
            self.offer_newest(tools, now_us, to);
            work += 1;
        }
        let mut at = 0;
        while at < self.uploads.len() && tools.has_capacity() {
            let upload = &mut self.uploads[at];
            let turn = is_member(upload.to).then(|| upload.turn(tools, now_us));
            match turn.unwrap_or(Err(Failed)) {
                Ok(done) => {
                    work += done;
                    at += 1;
                }
                Err(Failed) => {
                    let to = upload.to;
                    self.abandon(tools, at);
                    tools.report(TransferEvent::Failed { to });
                    work += 1;
                }
            }
        }
        // The next turn begins with another follower.
        if self.uploads.len() > 1 {
            self.uploads.rotate_left(1);
        }
        work
    }

    /// The index of the oldest snapshot in flight.
    pub(super) fn oldest(&self) -> Option<u64> {
        self.uploads.iter().map(|upload| upload.id.index).min()
    }

    pub(super) fn is_busy(&self) -> bool {
        !self.uploads.is_empty() || !self.waiting.is_empty()
    }

    /// Whether the snapshot for the waiting followers was taken, or has failed.
    fn has_waited(&self, tools: &Tools<D>) -> bool {
        !self.waiting.is_empty() && !tools.shared.handoff.wants_state()
    }

    pub(super) fn has_work(&self, tools: &Tools<D>, now_us: u64) -> bool {
        let can_send = || self.uploads.iter().any(Upload::can_send);
        self.has_waited(tools) || now_us >= tools.pause_until_us && can_send()
    }

    pub(super) fn deadline_us(&self, tools: &Tools<D>) -> u64 {
        let due = |upload: &Upload<D>| {
            let next = upload.repeat_at(tools);
            if upload.can_send() {
                next.min(tools.pause_until_us)
            } else {
                next
            }
        };
        let of_waiting = (!self.waiting.is_empty()).then(|| self.turn_us + tools.times.repeat_us);
        let times = self.uploads.iter().map(due).chain(of_waiting);
        times.min().unwrap_or(u64::MAX)
    }

    pub(super) fn report(&self, into: &mut Vec<TransferStatus>, now_us: u64) {
        into.clear();
        into.extend(self.uploads.iter().map(|upload| {
            let span = (upload.began_at.unwrap_or(upload.written), upload.written);
            status(upload.to, upload.id, span, now_us - upload.began_us)
        }));
    }
}

/// The newest snapshot with a state, if the log continues from it.
fn newest_usable<D: Dir>(tools: &Tools<D>) -> Option<SnapshotId> {
    let id = tools.space.snapshots.newest_with_state()?;
    let is_newest = tools.space.snapshots.newest() == Some(id);
    (is_newest || id.index >= tools.shared.watermarks.compact.get()).then_some(id)
}

/// The transfer has ended without success.
struct Failed;

impl<D: Dir> Upload<D> {
    fn turn(&mut self, tools: &mut Tools<D>, now_us: u64) -> Result<usize, Failed> {
        let known = &tools.shared.watermarks;
        let compacted = known.first.get().saturating_sub(1);
        if self.id.index < compacted.max(known.compact_past_followers.get()) {
            return Err(Failed); // The follower could not go on from it, and the file keeps space.
        }
        let idle_us = now_us.saturating_sub(self.progress_us);
        if idle_us >= tools.times.give_up_us && self.is_heard(tools) {
            // The follower or its link is slow, or it has dropped the download. An offer fits both.
            self.progress_us = now_us;
            self.offer(tools, now_us);
        } else if idle_us >= tools.times.give_up_us {
            let (node, group) = tools.shared.ids();
            let (peer, id) = (self.to, self.id);
            if let Some(suppressed) = tools.failed_log.allow(now_us, peer.to_u64()) {
                tracing::warn!(
                    node,
                    group,
                    peer = peer.0,
                    suppressed,
                    "snapshot not delivered: {id} makes no progress"
                );
            }
            return Err(Failed);
        }
        let mut work = 0;
        if now_us >= self.repeat_at(tools) {
            self.ask(tools, now_us);
            work += 1;
        }
        let shared_bytes = SHARED_WINDOW_BYTES.max(tools.window);
        let left = shared_bytes.saturating_sub(self.share.of_others());
        self.window = left.max(MIN_WINDOW_BYTES).min(tools.window);
        let sent = self.send_chunks(tools, now_us);
        self.share.set(self.sent - self.written);
        match sent {
            Ok(sent) => Ok(work + sent),
            Err(error) => {
                tools.suspect(self.id, &error);
                Err(Failed)
            }
        }
    }

    fn renew_hold(&mut self, tools: &mut Tools<D>, now_us: u64) {
        self.renewed_us = now_us;
        let (to, index) = (self.to, self.id.index);
        let bytes = self.began_at.map(|_| self.written);
        tools.report(TransferEvent::Advanced { to, index, bytes });
    }

    /// Whether the follower answers heartbeats.
    fn is_heard(&self, tools: &Tools<D>) -> bool {
        let peers = tools.shared.report.peers();
        peers.iter().any(|peer| peer.id == self.to && peer.active)
    }

    /// Pauses the transfer until the follower has said where it continues.
    fn offer(&mut self, tools: &mut Tools<D>, now_us: u64) {
        self.awaits_fetch = true;
        self.ask(tools, now_us);
    }

    fn ask(&mut self, tools: &mut Tools<D>, now_us: u64) {
        self.asked_us = now_us;
        self.questions = self.questions.saturating_add(1);
        let (id, offset) = (self.id, self.sent);
        if self.awaits_fetch || self.written == id.bytes {
            tools.send(self.to, TransferMessage::Offer { id });
        } else {
            tools.send(self.to, TransferMessage::Chunk { id, offset });
        }
    }

    /// Continues at `offset`, because the follower lacks the bytes from there on.
    fn fetch(&mut self, now_us: u64, offset: u64) {
        if offset == self.written && self.outdated > 0 && !self.awaits_fetch {
            self.outdated -= 1;
            return;
        }
        let unanswered =
            std::mem::take(&mut self.questions).saturating_sub(self.awaits_fetch.into());
        self.note_written(now_us, offset);
        self.outdated = unanswered;
        self.awaits_fetch = false;
        self.asked_us = now_us;
        self.began_at.get_or_insert(offset);
        self.sent = offset;
        // A restarted follower may have less than before.
        self.written = offset;
    }

    fn note_written(&mut self, now_us: u64, offset: u64) {
        if offset > self.written {
            self.written = offset;
            self.progress_us = now_us;
            // Answers come in order, so none of the outdated ones is left.
            self.outdated = 0;
            if !self.awaits_fetch {
                self.questions = 0;
            }
        }
    }

    fn repeat_at(&self, tools: &Tools<D>) -> u64 {
        self.progress_us.max(self.asked_us) + tools.times.repeat_us
    }

    fn can_send(&self) -> bool {
        !self.awaits_fetch && self.sent < self.id.bytes && self.sent - self.written < self.window
    }

    /// Sends as much as window, pace and ring allow.
    fn send_chunks(&mut self, tools: &mut Tools<D>, now_us: u64) -> Result<usize, StorageError> {
        let mut chunks = 0;
        while chunks < BURST
            && now_us >= tools.pause_until_us
            && self.can_send()
            && tools.has_capacity()
        {
            let (id, offset) = (self.id, self.sent);
            let len = (id.bytes - offset).min(tools.chunk).min(self.window);
            let source = &mut self.source;
            let mut read = Ok(());
            let sent = tools.outputs.send.try_send(|slot| {
                slot.to = self.to;
                slot.message = TransferMessage::Chunk { id, offset };
                let bytes = free(&mut slot.bytes);
                bytes.resize(len as usize, 0);
                read = source.read_at(offset, bytes).map(drop);
                if read.is_err() {
                    // A claimed slot is always sent: this message has no effect.
                    slot.message = TransferMessage::Written { id, offset: 0 };
                }
            });
            assert!(sent.is_ok(), "room was checked before");
            read?;
            self.sent += len;
            if tools.keeps_rate() {
                tools.pause_until_us =
                    now_us + tools.shared.host.budgets.sending.spend(now_us, len);
            }
            chunks += 1;
        }
        Ok(chunks)
    }
}

/// The buffer to fill: a new one while the connection still writes the old one.
fn free(buffer: &mut Arc<Vec<u8>>) -> &mut Vec<u8> {
    if Arc::get_mut(buffer).is_none() {
        *buffer = Arc::default();
    }
    Arc::get_mut(buffer).expect("a new buffer has one owner")
}
