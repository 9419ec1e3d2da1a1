//! The state that the node's handles write, from any thread. The stages take the requests, and
//! answer them.

use std::sync::Arc;

use crate::config::group::GroupConfig;
use crate::flow::links::shared::ack_metadata::AckMetadata;
use crate::flow::links::shared::intake::Intake;
use crate::flow::links::shared::keep_alives::KeepAlives;
use crate::request::large::LargeCommands;
use crate::request::latency::Hops;
use crate::request::table::Table;

#[derive(Debug)]
pub(crate) struct Requests {
    pub(crate) table: Arc<Table>,
    pub(crate) hops: Arc<Hops>,
    pub(crate) intake: Intake,
    pub(crate) keep_alives: KeepAlives,
    pub(crate) large_commands: LargeCommands,
    pub(crate) ack_metadata: AckMetadata,
}

impl Requests {
    pub(super) fn new(config: &GroupConfig, table: Arc<Table>) -> Self {
        Self {
            hops: table.hops().clone(),
            table,
            intake: Intake::default(),
            keep_alives: KeepAlives::default(),
            large_commands: LargeCommands::new(config.max_queued_bytes),
            ack_metadata: AckMetadata::default(),
        }
    }
}
