//! Reads the settings for which [`Options`] has no fields.

use std::path::Path;

use common::timing::{Timing, parse_catch_up_bytes};

use super::settings::{context_path, is_plain_path, server_ip};
use super::sources::{Setting, Sources, environment};
use super::{OWN_HOST_KEYS, Options};

pub(super) const ELECTION_TIMEOUT: &str = "nacos.core.protocol.raft.data.election_timeout_ms";
/// This server's own option: Nacos does not limit the rate.
pub(super) const SNAPSHOT_RATE: &str = "nacos.core.protocol.raft.data.snapshot_bytes_per_second";
/// This server's own option too.
pub(super) const CATCH_UP_BYTES: &str = "nacos.core.protocol.raft.data.catch_up_bytes";

const CONSOLE_PORT: &str = "nacos.console.port";
const CONSOLE_PATH: &str = "nacos.console.contextPath";
const DEFAULT_CONSOLE_PORT: u16 = 8080;
/// Nacos's chart sets these in each mode. It probes the default port of the console.
const CHART: [&str; 2] = ["NACOS_APPLICATION_PORT", "PREFER_HOST_MODE"];

/// The settings beside [`Options`].
#[derive(Debug)]
pub(crate) struct Extras {
    pub(crate) timing: Timing,
    pub(crate) server_ip: Option<String>,
    pub(crate) probes: Option<Probes>,
}

/// The place of the console of Nacos 3, where this server answers only its probes.
#[derive(Clone, Debug)]
pub(crate) struct Probes {
    pub(crate) port: u16,
    pub(crate) context_path: String,
}

impl Options {
    /// As [`read`](Self::read), or without a file as [`from_variables`](Self::from_variables).
    pub(crate) fn read_with_extras(file: Option<&Path>) -> Result<(Self, Extras), String> {
        let variables = environment();
        let sources = Sources::read(file, &variables)?;
        let mut options = Self::from_settings(file, &sources)?;
        let extras = options.take_extras(&sources)?;
        Ok((options, extras))
    }

    pub(super) fn take_extras(&mut self, sources: &Sources<'_>) -> Result<Extras, String> {
        let server_ip = server_ip(sources)?;
        for setting in OWN_HOST_KEYS.iter().flat_map(|key| sources.effective(key)) {
            if sources
                .value(setting)
                .is_ok_and(|it| !it.is_empty() && Some(it) != server_ip)
            {
                self.ignore(&setting.describe(), true);
            }
        }
        Ok(Extras {
            timing: self.take_timing(sources)?,
            server_ip,
            probes: self.take_probes(sources),
        })
    }

    /// An unusable port or path stays among the ignored options.
    fn take_probes(&mut self, sources: &Sources<'_>) -> Option<Probes> {
        let port = match sources.text(CONSOLE_PORT) {
            Some(port) => port.parse().ok()?,
            None if CHART.iter().all(|it| sources.variable(it).is_some()) => DEFAULT_CONSOLE_PORT,
            None => return None,
        };
        let context_path = context_path(&sources.text(CONSOLE_PATH).unwrap_or_default());
        is_plain_path(&context_path).then(|| {
            self.take_setting(CONSOLE_PORT, sources);
            self.take_setting(CONSOLE_PATH, sources);
            Probes { port, context_path }
        })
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
        if let Some(setting) = self.take_setting(CATCH_UP_BYTES, sources) {
            parse(setting, sources, |text| {
                timing.catch_up_bytes = Some(parse_catch_up_bytes(text)?);
                Ok(())
            })?;
        }
        Ok(timing)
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
