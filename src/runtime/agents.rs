//! Agents: the adapters through which a thread runs one stage, or several stages as one.

use std::sync::Arc;

use storage::SharedDisk;

use crate::error::Fault;
use crate::flow::append::{Append, Wait};
use crate::flow::apply::Apply;
use crate::flow::consensus::Consensus;
use crate::flow::links::shared::Shared;
use crate::flow::network::Network;
use crate::flow::side::background::worker::BackgroundWorker;
use crate::flow::side::reply::ReplyStage;
use crate::flow::side::transfer::Transfer;
use crate::request::time_limits::Limits;
use crate::runtime::connections::{Connections, ConsensusPulse, HasNetwork};
use crate::runtime::flushes::Flushes;
use crate::runtime::loan::Lender;
use crate::runtime::scheduler::{Agent, LongTurns};
use crate::runtime::watchdog::{TurnStart, Watchdog};

/// So many turns of the stages that never wait take a small part of a slice (`pass.rs`).
const SHORT_TURNS: usize = 8;

/// All stages on one thread, which sleeps in the network's poll.
pub(crate) struct SharedAgent {
    pub(super) core: CoreAgent,
    pub(super) apply: Apply,
    pub(super) reply: ReplyStage,
    pub(super) shared: Arc<Shared>,
    /// User code may take long, so the watchdog does not count the time spent in user code.
    pub(super) turn_start: TurnStart,
}

impl HasNetwork for SharedAgent {
    fn network(&mut self) -> &mut Network {
        self.core.network()
    }
}

impl Agent for SharedAgent {
    const DELAYS_COMMITS: bool = true;
    const FREES_SAMPLES: bool = true;
    const RUNS_USER_CODE: bool = true;
    type Common = Connections;

    /// Polls in the order in which an entry passes the stages, so that one turn carries the entry
    /// as far as possible. Messages leave before this node's own flush begins.
    fn turn(&mut self, connections: &mut Connections, now_us: u64) -> Result<usize, Fault> {
        let mut work = self.core.decide_and_write(now_us)?;
        self.turn_start.clear();
        self.core.at = "apply";
        work += self.apply.poll(now_us)?;
        self.core.at = "reply";
        work += self.reply.poll();
        self.turn_start.set(self.shared.clock.now_us());
        Ok(work + self.network().turn(connections, now_us)?)
    }

    fn flush(&mut self, now_us: u64) -> Result<usize, Fault> {
        self.core.flush(now_us)
    }

    fn has_work(&mut self) -> bool {
        self.core.has_work() || self.apply.has_work() || self.reply.has_work()
    }

    fn deadline_us(&self) -> u64 {
        self.core.deadline_us().min(self.apply.deadline_us())
    }

    fn drained(&mut self) -> bool {
        self.core.drained() && self.apply.drained() && self.reply.drained()
    }

    fn release_memory(&mut self) {
        self.core.release_memory();
        self.apply.release_memory();
        self.reply.release_memory();
    }

    fn close(&mut self) {
        self.core.close();
        self.turn_start.clear();
        self.apply.close();
        self.reply.close();
    }

    fn has_long_close(&self) -> bool {
        self.apply.has_long_close()
    }

    fn long_close(&mut self) {
        self.apply.long_close();
    }

    fn stage(&self) -> &'static str {
        self.core.at
    }
}

/// The stages that run no user code, on one thread, which sleeps in the network's poll.
pub(super) struct CoreAgent {
    pub(super) consensus: Consensus,
    pub(super) append: Lender,
    pub(super) network: Network,
    /// The stage that is running.
    pub(super) at: &'static str,
}

impl CoreAgent {
    fn decide_and_write(&mut self, now_us: u64) -> Result<usize, Fault> {
        self.at = "append";
        let mut work = self.append.finish(now_us)?;
        self.at = "consensus";
        work += self.consensus.poll(now_us);
        self.at = "append";
        Ok(work + self.append.write_or_lend(now_us)?)
    }
}

impl HasNetwork for CoreAgent {
    fn network(&mut self) -> &mut Network {
        self.at = "network";
        &mut self.network
    }
}

impl Agent for CoreAgent {
    const DELAYS_COMMITS: bool = true;
    const FREES_SAMPLES: bool = true;
    const KNOWS_ITS_WORK: bool = true;
    const TURNS_PER_CLOCK_READING: usize = SHORT_TURNS;
    type Common = Connections;

    /// Polls in the same order as [`SharedAgent`].
    fn turn(&mut self, connections: &mut Connections, now_us: u64) -> Result<usize, Fault> {
        let work = self.decide_and_write(now_us)?;
        Ok(work + self.network().turn(connections, now_us)?)
    }

    fn flush(&mut self, now_us: u64) -> Result<usize, Fault> {
        self.at = "append";
        self.append.flush_if_quick(now_us)
    }

    fn has_work(&mut self) -> bool {
        self.consensus.has_work() || self.append.has_work() || self.network.has_work()
    }

    fn deadline_us(&self) -> u64 {
        self.consensus.deadline_us().min(self.append.deadline_us())
    }

    fn drained(&mut self) -> bool {
        self.consensus.drained() && !self.network.has_work()
    }

    fn release_memory(&mut self) {
        self.consensus.release_memory();
        self.append.release_memory();
        self.network.release_memory();
    }

    fn close(&mut self) {
        self.at = "closing";
        self.consensus.close();
    }

    fn stage(&self) -> &'static str {
        self.at
    }
}

impl Agent for Consensus {
    const DELAYS_COMMITS: bool = true;
    const FREES_SAMPLES: bool = true;
    const KNOWS_ITS_WORK: bool = true;
    const TURNS_PER_CLOCK_READING: usize = SHORT_TURNS;
    type Common = ConsensusPulse;

    fn turn(&mut self, _: &mut ConsensusPulse, now_us: u64) -> Result<usize, Fault> {
        Ok(self.poll(now_us))
    }
    fn has_work(&mut self) -> bool {
        Consensus::has_work(self)
    }
    fn deadline_us(&self) -> u64 {
        Consensus::deadline_us(self)
    }
    fn drained(&mut self) -> bool {
        self.is_drained()
    }
    fn release_memory(&mut self) {
        Consensus::release_memory(self);
    }
    fn close(&mut self) {
        Consensus::close(self);
    }
    fn stage(&self) -> &'static str {
        "consensus"
    }
}

/// The append stage on a thread of its own, which may wait for single requests of the disk.
pub(super) struct AppendAgent {
    pub(super) stage: Append<SharedDisk>,
    /// The wait that the stage's next write needs.
    pub(super) needed: Wait,
}

impl Agent for AppendAgent {
    const DELAYS_COMMITS: bool = true;
    const KNOWS_ITS_WORK: bool = true;
    const LONG_TURNS: LongTurns = LongTurns::DiskWaits;
    type Common = Flushes;

    fn turn(&mut self, _: &mut Flushes, now_us: u64) -> Result<usize, Fault> {
        let finished = self.stage.finish(now_us)?;
        let (written, needed) = self.stage.write(now_us, Wait::Disk)?;
        self.needed = needed;
        Ok(finished + written)
    }
    fn has_long_turn(&self) -> bool {
        self.needed == Wait::Flushes
    }
    fn long_turn(&mut self, now_us: u64) -> Result<(), Fault> {
        (_, self.needed) = self.stage.write(now_us, Wait::Flushes)?;
        Ok(())
    }
    fn flush(&mut self, now_us: u64) -> Result<usize, Fault> {
        self.stage.flush(now_us)
    }
    fn has_work(&mut self) -> bool {
        self.stage.has_work()
    }
    fn deadline_us(&self) -> u64 {
        self.stage.deadline_us()
    }
    fn drained(&mut self) -> bool {
        self.stage.consensus_has_ended() && !self.stage.has_work() && !self.stage.flushing()
    }
    fn release_memory(&mut self) {
        self.stage.release_memory();
    }
    fn close(&mut self) {}
    fn has_long_close(&self) -> bool {
        true
    }
    fn long_close(&mut self) {
        self.stage.close_or_fail();
    }
    fn stage(&self) -> &'static str {
        "append"
    }
}

impl HasNetwork for Network {
    fn network(&mut self) -> &mut Network {
        self
    }
}

impl Agent for Network {
    const DELAYS_COMMITS: bool = true;
    const KNOWS_ITS_WORK: bool = true;
    const TURNS_PER_CLOCK_READING: usize = SHORT_TURNS;
    type Common = Connections;

    fn turn(&mut self, connections: &mut Connections, _: u64) -> Result<usize, Fault> {
        Ok(self.send(connections) + self.finish()?)
    }
    fn has_work(&mut self) -> bool {
        Network::has_work(self)
    }
    fn deadline_us(&self) -> u64 {
        u64::MAX // The poll of the connections keeps their timers.
    }
    fn drained(&mut self) -> bool {
        self.consensus_has_ended() && !Network::has_work(self)
    }
    fn release_memory(&mut self) {
        Network::release_memory(self);
    }
    fn close(&mut self) {}
    fn stage(&self) -> &'static str {
        "network"
    }
}

impl Agent for Apply {
    const RUNS_USER_CODE: bool = true;
    type Common = ();

    fn turn(&mut self, (): &mut (), now_us: u64) -> Result<usize, Fault> {
        self.poll(now_us)
    }
    fn has_work(&mut self) -> bool {
        Apply::has_work(self)
    }
    fn deadline_us(&self) -> u64 {
        Apply::deadline_us(self)
    }
    fn release_memory(&mut self) {
        Apply::release_memory(self);
    }
    fn drained(&mut self) -> bool {
        self.caught_up() && !Apply::has_work(self) && !self.awaits_snapshot_writer()
    }
    fn close(&mut self) {
        Apply::close(self);
    }
    fn has_long_close(&self) -> bool {
        self.is_durable()
    }
    fn long_close(&mut self) {
        self.close_durable_state();
    }
    fn stage(&self) -> &'static str {
        "apply"
    }
}

impl Agent for ReplyStage {
    const RUNS_USER_CODE: bool = true;
    type Common = ();

    fn turn(&mut self, (): &mut (), _: u64) -> Result<usize, Fault> {
        Ok(self.poll())
    }
    fn has_work(&mut self) -> bool {
        ReplyStage::has_work(self)
    }
    fn deadline_us(&self) -> u64 {
        u64::MAX
    }
    fn drained(&mut self) -> bool {
        !ReplyStage::has_work(self)
    }
    fn release_memory(&mut self) {
        ReplyStage::release_memory(self);
    }
    fn close(&mut self) {
        while self.poll() > 0 {}
    }
    fn stage(&self) -> &'static str {
        "reply"
    }
}

impl Agent for Limits {
    type Common = Watchdog;

    fn turn(&mut self, _: &mut Watchdog, now_us: u64) -> Result<usize, Fault> {
        Ok(self.poll(now_us))
    }
    fn has_work(&mut self) -> bool {
        Limits::has_work(self)
    }
    fn deadline_us(&self) -> u64 {
        Limits::deadline_us(self)
    }
    fn drained(&mut self) -> bool {
        true // The thread also waits until every request is answered.
    }
    fn close(&mut self) {}
    fn stage(&self) -> &'static str {
        "limits"
    }
}

impl Agent for BackgroundWorker<SharedDisk> {
    const RUNS_USER_CODE: bool = true;
    const LONG_TURNS: LongTurns = LongTurns::Snapshots;
    type Common = ();

    fn turn(&mut self, (): &mut (), now_us: u64) -> Result<usize, Fault> {
        Ok(self.maintain(now_us))
    }
    fn has_long_turn(&self) -> bool {
        self.has_job(self.now_us())
    }
    fn long_turn(&mut self, now_us: u64) -> Result<(), Fault> {
        self.run_job(now_us);
        Ok(())
    }
    fn has_work(&mut self) -> bool {
        BackgroundWorker::has_work(self)
    }
    fn deadline_us(&self) -> u64 {
        BackgroundWorker::deadline_us(self)
    }
    fn drained(&mut self) -> bool {
        self.compare_clocks();
        // An unfinished snapshot is abandoned. The apply stage waits for the return of a state
        // machine that is being restored.
        !BackgroundWorker::has_work(self) && !self.awaits_last_snapshot()
    }
    fn close(&mut self) {}
    fn stage(&self) -> &'static str {
        "background"
    }
}

impl Agent for Transfer<SharedDisk> {
    const LONG_TURNS: LongTurns = LongTurns::DiskWaits;
    type Common = ();

    fn turn(&mut self, (): &mut (), now_us: u64) -> Result<usize, Fault> {
        if self.has_long_turn() {
            return Ok(1); // Counts as work, so that a draining group waits for the long turn.
        }
        // A transfer that finds no descriptor is repeated, and the others free theirs meanwhile.
        Ok(storage::without_waiting_for_descriptors(|| {
            self.poll(now_us)
        }))
    }
    fn has_long_turn(&self) -> bool {
        self.peer_files.has_work()
    }
    fn long_turn(&mut self, _: u64) -> Result<(), Fault> {
        self.peer_files.poll();
        Ok(())
    }
    fn has_work(&mut self) -> bool {
        Transfer::has_work(self)
    }
    fn deadline_us(&self) -> u64 {
        Transfer::deadline_us(self)
    }
    fn drained(&mut self) -> bool {
        true
    }
    fn release_memory(&mut self) {
        Transfer::release_memory(self);
    }
    fn close(&mut self) {}
    fn stage(&self) -> &'static str {
        "transfer"
    }
}
