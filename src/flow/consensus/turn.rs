//! A turn of the consensus stage: the steps on a command's path, which run in every turn. All other
//! work is in `duties.rs`.
//!
//! | stage | its step here | then |
//! |---|---|---|
//! | consensus | `take_proposals`, `take_bulk_messages` | the core gives the batch its indexes |
//! | append | `take_durable_writes` | `flow/append/mod.rs` has written and flushed the batch |
//! | network | `take_small_messages` | `flow/network` has sent the batch, and received the acknowledgements |
//! | apply | `publish_commit`, after either of the last two | `flow/apply` reads the committed entries |
//!
//! A turn finishes old commands before it ingests new ones, and bounds each step. So heartbeats
//! stay alive under load, and a commit leaves in one write with the next batch.

use crate::flow::consensus::{Consensus, TURN};
use crate::flow::links::rings::bit;

impl Consensus {
    /// Runs one turn. Returns the number of inputs taken.
    pub(crate) fn poll(&mut self, now_us: u64) -> usize {
        let mut work = self.publish_postponed_commit();
        work += self.run_timers(now_us);
        work += self.engine.run_early_duties(now_us);
        if self.engine.senders.has_capacity() {
            // Replicate and append: a quorum of disks commits entries, for the apply stage.
            work += self.take_small_messages(now_us);
            let reads = self.take_reads(now_us);
            work += self.take_durable_writes(now_us);
            work += self.take_transfer_events(now_us);
            // The next batch goes to the append and network stages.
            work += self.admit_batch(now_us);
            work += self.take_bulk_messages(now_us);
            let proposals = self.take_proposals(now_us);
            work += reads + proposals;
            if work > 0 {
                self.engine.publish_step(now_us, proposals, reads);
            }
        }
        work += self.engine.run_late_duties(now_us);
        work + self.engine.release_stale_reads(now_us)
    }

    /// Publishes the commit index that the last turn has postponed. Returns 1 if there was one.
    pub(crate) fn publish_postponed_commit(&mut self) -> usize {
        let is_postponed = self.engine.publisher.is_commit_postponed();
        if is_postponed {
            self.engine.publish_commit();
        }
        usize::from(is_postponed)
    }

    /// Whether a turn would do something now. The simulator's check "stages say when they have
    /// work" finds a step that is missing here, or in [`Consensus::deadline_us`].
    pub(crate) fn has_work(&mut self) -> bool {
        self.engine.publisher.is_commit_postponed()
            || self.can_end_pacing_wait()
            || self.engine.has_work_for_duties()
            || self.engine.can_release_stale_reads()
            || self.engine.senders.has_capacity() && self.has_input()
    }

    /// Each of these conditions stands beside its step.
    fn has_input(&mut self) -> bool {
        self.has_small_messages()
            || self.has_reads()
            || self.has_durable_writes()
            || self.has_transfer_events()
            || self.has_batch_to_admit()
            || self.engine.senders.has_bulk_capacity()
                && (self.has_bulk_messages() || self.has_proposals())
    }

    /// The time at which a turn is due without any input.
    pub(crate) fn deadline_us(&self) -> u64 {
        let engine = &self.engine;
        (engine.core.next_deadline())
            .min(engine.load_deadline_us())
            .min(engine.pacer.deadline_us())
            .min(engine.agenda.deadline_us())
            .min(engine.stale_reads.deadline_us())
    }

    /// Runs the timers of heartbeats and elections, of overload, and of pacing.
    fn run_timers(&mut self, now_us: u64) -> usize {
        let engine = &mut self.engine;
        engine.follow_lags();
        let is_due = engine.core.next_deadline() <= now_us;
        if is_due {
            if engine.life_cycle.awaits_successor() {
                engine.core.update(|core| core.stay_awake(now_us));
            }
            engine.step(now_us, |core, sizes| core.tick(now_us, sizes));
        }
        if engine.load_deadline_us() <= now_us {
            engine.review_load(now_us);
        }
        usize::from(is_due) + self.end_pacing_wait(now_us)
    }

    fn has_small_messages(&self) -> bool {
        let Self { inputs, engine } = self;
        inputs.rings.has_slots(bit::IN_SMALL, &inputs.small)
            && !engine.life_cycle.defers_small_ring()
    }

    /// Takes acknowledgements, heartbeats, votes and changes of the connections.
    fn take_small_messages(&mut self, now_us: u64) -> usize {
        let Self { inputs, engine } = self;
        (inputs.rings).visit(bit::IN_SMALL, &mut inputs.small, |ring| {
            ring.drain_while(TURN, |slot| engine.on_small_message(now_us, slot))
        })
    }

    fn has_reads(&self) -> bool {
        let Self { inputs, engine } = self;
        inputs.rings.has_slots(bit::READ, &inputs.read) || engine.can_repeat_reads()
    }

    /// Finds the index of new reads, and of reads that have waited for the next leader.
    fn take_reads(&mut self, now_us: u64) -> usize {
        let Self { inputs, engine } = self;
        if engine.can_repeat_reads() {
            return engine.on_reads(now_us, &mut inputs.read);
        }
        (inputs.rings).visit(bit::READ, &mut inputs.read, |ring| {
            engine.on_reads(now_us, ring)
        })
    }

    fn has_durable_writes(&self) -> bool {
        self.engine.shared.watermarks.durable_write.get() > self.engine.durable_write
    }

    /// Tells the core which writes are durable.
    fn take_durable_writes(&mut self, now_us: u64) -> usize {
        let engine = &mut self.engine;
        let durable = engine.shared.watermarks.durable_write.get();
        if durable == engine.durable_write || !engine.senders.has_capacity() {
            return 0;
        }
        engine.durable_write = durable;
        let marks = &engine.shared.watermarks;
        let flush_us = marks.flush_us.get();
        let overlaps = marks.overlap.get() != 0;
        engine.pacer.on_flush(flush_us, overlaps);
        engine.step(now_us, |core, sizes| core.persisted(now_us, durable, sizes));
        if engine.publisher.is_truncating() {
            engine.publish_commit();
        }
        1
    }

    fn has_transfer_events(&self) -> bool {
        let inputs = &self.inputs;
        inputs
            .rings
            .has_slots(bit::TRANSFER_EVENT, &inputs.transfer)
    }

    /// Takes the outcomes of snapshot transfers, and of reads from the cold log.
    fn take_transfer_events(&mut self, now_us: u64) -> usize {
        let Self { inputs, engine } = self;
        (inputs.rings).visit(bit::TRANSFER_EVENT, &mut inputs.transfer, |ring| {
            ring.drain_while(TURN, |slot| engine.on_transfer_event(now_us, slot))
        })
    }

    fn has_batch_to_admit(&mut self) -> bool {
        self.engine.has_missed_commit() || self.engine.can_raise_version()
    }

    /// Decides after the commits of this turn whether a batch may begin, and how long the batch may
    /// be. A new version comes first, so that a new group applies its first command under the
    /// version of its initial members.
    fn admit_batch(&mut self, now_us: u64) -> usize {
        let engine = &mut self.engine;
        let backlog_bytes = engine.core.uncommitted_bytes();
        if engine.overload.needs_review(now_us, backlog_bytes) || engine.has_missed_commit() {
            engine.review_load(now_us);
        }
        let mut work = self.end_pacing_wait(now_us);
        if self.engine.can_raise_version() {
            self.engine.raise_version(now_us);
            work += 1;
        }
        work
    }

    fn can_end_pacing_wait(&self) -> bool {
        let engine = &self.engine;
        engine.pacer.is_waiting()
            && (engine.shared.requests.intake.is_open() || !engine.keeps_pacing())
    }

    fn end_pacing_wait(&mut self, now_us: u64) -> usize {
        let Self { inputs, engine } = self;
        let has_ended = engine.pacer.is_waiting()
            && (engine.pacer).end_wait(
                now_us,
                !engine.keeps_pacing(),
                &engine.shared.requests.intake,
                || engine.shared.clock.is_stall_of_quota(),
            );
        if has_ended {
            inputs.rings.mark(bit::PROPOSE);
        }
        has_ended.into()
    }

    fn has_bulk_messages(&self) -> bool {
        let Self { inputs, engine } = self;
        inputs.rings.has_slots(bit::IN_BULK, &inputs.bulk) && !engine.defers_proposals()
    }

    /// Takes entries from the leader, and proposals from the followers.
    fn take_bulk_messages(&mut self, now_us: u64) -> usize {
        let Self { inputs, engine } = self;
        (inputs.rings).visit(bit::IN_BULK, &mut inputs.bulk, |ring| {
            ring.drain_while(TURN, |slot| engine.on_bulk_message(now_us, slot))
        })
    }

    fn has_proposals(&self) -> bool {
        let Self { inputs, engine } = self;
        inputs.rings.has_slots(bit::PROPOSE, &inputs.propose) && engine.takes_proposals()
            || engine.has_keep_alives()
    }

    /// Appends or forwards this node's proposals. After the last proposal, a node that shuts down
    /// transfers its leadership.
    fn take_proposals(&mut self, now_us: u64) -> usize {
        let Self { inputs, engine } = self;
        let mut work = 0;
        if engine.has_keep_alives() {
            work += engine.on_keep_alives(now_us);
        }
        work += (inputs.rings).visit(bit::PROPOSE, &mut inputs.propose, |ring| {
            engine.on_proposals(now_us, ring)
        });
        engine.end_batch(now_us);
        if engine.shared.is_stopping()
            && !engine.pacer.is_waiting()
            && !inputs.rings.has_slots(bit::PROPOSE, &inputs.propose)
        {
            work += engine.leave(now_us);
        }
        work
    }
}
