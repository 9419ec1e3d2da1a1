//! One group: its stages on their rings. `runtime/inboxes.rs` hands the stages to the threads.

pub(crate) mod generation;
pub(super) mod log;
pub(crate) mod member_start;
pub(super) mod migration;
pub(crate) mod restore;
pub(crate) mod rings;
pub(crate) mod service;
pub(crate) mod shutdown;
pub(crate) mod stages;
pub(crate) mod stored;

use std::sync::Arc;

use ringbuf::Receiver;
use storage::{Dir, SharedDisk};

use crate::event::event_log;
use crate::event::notifier::Changes;
use crate::flow::append::Append;
use crate::flow::apply::Apply;
use crate::flow::apply::{record, settings};
use crate::flow::consensus::{self, Consensus};
use crate::flow::links::context::{Context, StartState};
use crate::flow::links::handoff::peer_files::UpdateRequest;
use crate::flow::links::handoff::repair_request::RepairRequest;
use crate::flow::links::rings::Ingress;
use crate::flow::links::shared::role::published_role;
use crate::flow::links::shared::watermarks::watermarks;
use crate::flow::links::shared::{self, Shared};
use crate::flow::network::Network;
use crate::flow::side::background::worker::BackgroundWorker;
use crate::flow::side::reply::ReplyStage;
use crate::flow::side::space::Space;
use crate::flow::side::transfer::Transfer;
use crate::request::latency::Hops;
use crate::request::sinks::{Answered, Sinks};
use crate::request::table::Table;
use crate::request::time_limits::Limits;
use crate::runtime::group::rings::RingSizes;
use crate::runtime::group::shutdown::Ending;
use crate::runtime::group::stages::{BackgroundStages, Stages};
use crate::state_machine::{CommandFilter, SessionExpiry};
use crate::state_machine::{Kind, StateMachine};

/// The stages of a group, and the handles on it.
pub(crate) struct Group<D: Dir = SharedDisk> {
    pub(crate) handles: Handles,
    pub(crate) stages: Stages<Append<D>>,
    pub(crate) background: BackgroundStages<D>,
}

/// The handles that a [`Node`](crate::Node) needs of its group.
#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) shared: Arc<Shared>,
    pub(crate) ingress: Ingress,
    pub(crate) ending: Arc<Ending>,
    /// Whether the state machine has commands.
    pub(crate) takes_commands: bool,
    /// `StateMachine::session_expiry`
    pub(crate) session_expiry: Option<Arc<SessionExpiry>>,
    pub(crate) command_filter: Option<CommandFilter>,
}

impl<D: Dir> Group<D> {
    /// Creates the rings and cells that link the stages, and gives each stage its ends.
    pub(crate) fn new(
        context: Context<'_, D>,
        sizes: RingSizes,
        mut machine: Box<dyn StateMachine>,
        state: StartState,
    ) -> Self {
        let (config, wakers) = (context.config, &context.wakers);
        let (table, mut replied) = request_table(&context);
        let mut ends = rings::make(config, sizes, wakers);
        if sizes.is_preallocated {
            table.preallocate();
            table.sinks().preallocate(&mut replied);
            ends.preallocate();
        }
        let (watermarks, writers) = watermarks();
        let changes = Arc::new(Changes::new(wakers.limits.clone(), wakers.reply.clone()));
        let (events, event_writer) = event_log(changes.clone());
        let (role, mut role_writer) = published_role(changes.clone());
        role_writer.set_in_loss_recovery(context.recovered.data_loss.is_some());
        let peer_files = Arc::new(UpdateRequest::new(
            wakers.network.clone(),
            wakers.transfer.clone(),
        ));
        let repair = Arc::new(RepairRequest::new(
            wakers.background.clone(),
            wakers.transfer.clone(),
        ));

        let readers = shared::Readers {
            watermarks,
            role,
            changes: changes.clone(),
            events,
            rings: ends.gauges(replied.gauge()),
        };
        let is_on_disk = machine.durable().is_some();
        let settings = settings::configured(&*machine);
        // A node that starts from a snapshot never writes entry 1.
        let record = match state.meta.index {
            0 => record::for_first_entry(&*machine, config),
            _ => Vec::new(),
        };
        let (shared, cell_writers) = Shared::new(
            &context,
            &state,
            &*machine,
            settings,
            record,
            table.clone(),
            readers,
        );
        let handles = Handles {
            ending: Arc::new(Ending::new(shared.clone(), config.group.proposal_timeout)),
            shared: shared.clone(),
            ingress: ends.ingress,
            takes_commands: machine.kind() != Kind::Election,
            session_expiry: machine.session_expiry(),
            command_filter: machine.command_filter(),
        };

        let (inputs, outputs) = ends.network;
        let network = Network::new(
            &context,
            shared.clone(),
            inputs,
            outputs,
            peer_files.clone(),
            cell_writers.network,
        );
        let (inputs, outputs) = ends.consensus;
        let published = consensus::Writers {
            watermarks: writers.consensus,
            cells: cell_writers.consensus,
            role: role_writer,
            events: event_writer,
        };
        let consensus = Consensus::new(
            &context,
            shared.clone(),
            &state,
            inputs,
            outputs,
            published,
            &peer_files,
        );
        let apply = Apply::new(
            &context,
            shared.clone(),
            machine,
            state,
            ends.apply,
            &handles.ingress.propose,
            (writers.apply, cell_writers.apply),
        );
        let ((inputs, outputs), of_limits) = (ends.transfer, shared.clone());
        let free_capacity = move || of_limits.free_proposal_slots();
        let space = Space::new(&context, shared.clone(), writers.space, is_on_disk);
        let background = BackgroundStages {
            limits: Limits::new(table.clone(), changes.clone(), free_capacity, config),
            worker: BackgroundWorker::new(&context, space.clone(), repair.clone()),
            transfer: Transfer::new(
                &context,
                space,
                inputs,
                outputs,
                repair,
                peer_files,
                cell_writers.transfer,
            ),
        };
        let stages = Stages {
            consensus,
            append: Append::new(context, shared, ends.append, writers.append),
            network,
            apply,
            reply: ReplyStage {
                table,
                replied,
                changes,
            },
        };
        Self {
            handles,
            stages,
            background,
        }
    }
}

/// Makes the table of the group's requests, and ring 9, `replied`: the stage that answers a request
/// → reply. Full: the reply stage searches the table.
fn request_table<D: Dir>(context: &Context<'_, D>) -> (Arc<Table>, Receiver<Answered>) {
    let (config, wakers) = (&context.config.group, &context.wakers);
    let (sinks, replied) = Sinks::new(config.max_pending, wakers.reply.clone());
    let table = Table::new(
        context.host,
        config.max_pending,
        config.inline_bytes,
        (context.nonce >> 32) as u32,
        sinks,
        Arc::new(Hops::new(context.clock.clone())),
        wakers.limits.clone(),
    );
    (Arc::new(table), replied)
}
