//! The schemas of one release, and of two releases during a rollout.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::typed::msgpack;
use crate::typed::schema::Schema;

/// The schemas of an `App`. A query needs none: a node refuses a query that it does not
/// understand in full, and nothing stores it.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Types {
    pub(super) state: Schema,
    pub(super) command: Schema,
    pub(super) reply: Schema,
    pub(super) event: Schema,
    pub(super) query_reply: Schema,
}

/// The types of the running release, beside the earlier ones of the effective version.
#[derive(Clone)]
pub(super) struct Rollout {
    pub(super) own: Arc<Types>,
    pub(super) effective: Arc<Types>,
}

impl Rollout {
    /// Replaces the value at the end of `bytes`, from `start` on, by its form in the effective
    /// version. Returns whether the value has a part whose names no schema shows.
    #[cold]
    pub(super) fn project(
        &self,
        schema: fn(&Types) -> &Schema,
        bytes: &mut Vec<u8>,
        start: usize,
    ) -> msgpack::Result<bool> {
        let value = bytes.split_off(start);
        schema(&self.own).project(schema(&self.effective), &value, bytes)
    }
}
