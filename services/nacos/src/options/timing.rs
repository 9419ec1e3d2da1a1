//! Reads the election timeout and the rate of snapshots, for which [`Options`] has no fields.

use std::path::Path;

use common::timing::Timing;

use super::Options;
use super::sources::{Rank, Setting, Sources, environment};

pub(super) const ELECTION_TIMEOUT: &str = "nacos.core.protocol.raft.data.election_timeout_ms";
/// This server's own option: Nacos does not limit the rate.
pub(super) const SNAPSHOT_RATE: &str = "nacos.core.protocol.raft.data.snapshot_bytes_per_second";

impl Options {
    /// As [`read`](Self::read), or without a file as [`from_variables`](Self::from_variables).
    pub(crate) fn read_with_timing(file: Option<&Path>) -> Result<(Self, Timing), String> {
        let variables = environment();
        let sources = Sources::read(file, &variables)?;
        let mut options = Self::from_settings(file, &sources)?;
        let timing = options.take_timing(&sources)?;
        Ok((options, timing))
    }

    fn take_timing(&mut self, sources: &Sources<'_>) -> Result<Timing, String> {
        let mut timing = Timing::default();
        if let Some(setting) = self.take_setting(ELECTION_TIMEOUT, sources)
            && let Err(error) = parse(setting, sources, |text| timing.set_election_timeout(text))
        {
            // Nacos starts with a value that it cannot use, so existing files may have one.
            self.ignore(&format!("{} ({error})", setting.key), true);
        }
        if let Some(setting) = self.take_setting(SNAPSHOT_RATE, sources) {
            parse(setting, sources, |text| timing.set_snapshot_rate(text))?;
        }
        Ok(timing)
    }

    /// Returns the setting that counts for an option, and takes it off the list of ignored ones.
    fn take_setting<'a>(&mut self, name: &str, sources: &'a Sources<'_>) -> Option<&'a Setting> {
        let setting = sources
            .named(name)
            .rfind(|it| it.source.0 != Rank::NearbyFile)?;
        self.ignore(&setting.key, false);
        Some(setting)
    }
}

/// Passes the value of a setting to `set`, unless it is empty.
fn parse(
    setting: &Setting,
    sources: &Sources<'_>,
    set: impl FnOnce(&str) -> Result<(), String>,
) -> Result<(), String> {
    match &*sources.value(setting)? {
        "" => Ok(()),
        text => set(text).map_err(|error| setting.error(error)),
    }
}
