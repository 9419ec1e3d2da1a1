//! Applies the entry that puts a version of the commands in force (`consensus/version.rs`).

use crate::entry::KIND_VERSION;
use crate::error::Fault;
use crate::flow::apply::{Apply, here, machine_fault};
use crate::state_machine::call::attempt;
use crate::state_machine::version::upgrade;
use crate::types::Index;

impl Apply {
    /// Upgrades the state machine, or stops a node whose code lacks the version.
    #[cold]
    pub(super) fn apply_version(&mut self, index: Index, payload: &[u8]) -> Result<(), Fault> {
        let Ok(version) = payload.try_into().map(u16::from_le_bytes) else {
            let kind = KIND_VERSION;
            return Err(Fault::UnknownEntry { index, kind });
        };
        let versions = &self.shared.versions;
        if version <= versions.in_force() {
            return Ok(());
        }
        if version > versions.newest {
            return Err(Fault::TooOld { index, version });
        }
        attempt(|| upgrade(here(&mut self.machine), version, index))
            .map_err(|failure| machine_fault("upgrade", index, failure))?;
        versions.set_in_force(version);
        let (node, group) = self.shared.ids();
        tracing::info!(
            node,
            group,
            index,
            version,
            "version of the commands raised"
        );
        Ok(())
    }
}
