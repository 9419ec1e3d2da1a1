//! The steps of a server before its node starts: it opens the port for probes, waits for its own
//! names, and reads how a new cluster begins.
//!
//! The name of a new container often resolves only some time after its start. A liveness probe has
//! to pass meanwhile.

use std::env;
use std::sync::atomic::{AtomicBool, Ordering};

use monitoring::Endpoint;

const FOUND_WITH_ALL_VARIABLE: &str = "RINGRAFT_FOUND_WITH_ALL";

/// The value for `Builder::found_with_all`: true, unless `RINGRAFT_FOUND_WITH_ALL` is `false`.
///
/// # Errors
/// The variable has another value than `true` or `false`.
pub fn bootstraps_with_all() -> Result<bool, String> {
    let Some(value) = env::var_os(FOUND_WITH_ALL_VARIABLE) else {
        return Ok(true);
    };
    let parsed = value.to_str().and_then(|text| text.parse().ok());
    parsed.ok_or_else(|| format!("{FOUND_WITH_ALL_VARIABLE} is {value:?}: set it to true or false"))
}

/// Serves `/metrics`, `/healthz` and `/readyz` at `addr`, once that name is one of this machine.
/// Call it before anything else that waits. `None`: there is no address, or `stop` was set
/// meanwhile.
///
/// # Errors
/// The address cannot be used.
pub fn open_endpoint(addr: Option<&str>, stop: &AtomicBool) -> Result<Option<Endpoint>, String> {
    let addr = addr.filter(|addr| wait_for_names([addr], stop));
    let endpoint = addr.map(Endpoint::start).transpose();
    endpoint.map_err(|error| error.to_string())
}

/// Waits until this machine can listen on each `host:port`, or until [`net::wait_for_own_address`]
/// gives up and leaves the error to the attempt to listen. Returns false if `stop` was set
/// meanwhile.
pub fn wait_for_names(addrs: impl IntoIterator<Item = impl AsRef<str>>, stop: &AtomicBool) -> bool {
    let is_stopped = || stop.load(Ordering::Relaxed);
    let mut addrs = addrs.into_iter();
    addrs.all(|addr| net::wait_for_own_address(&[addr.as_ref()], is_stopped).is_some())
}
