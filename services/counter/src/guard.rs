//! How the connections to the other servers are protected, and how their secrets are replaced.

use clap::Args;
use net::GuardOptions;
use ringraft::{Guard, GuardError};

use crate::access::Access;

#[derive(Args)]
pub struct GuardArgs {
    #[command(flatten)]
    options: GuardOptions,
    /// Accept a certificate only from the node that it names: `node-ID.NAME`, and `admin.NAME` for administrators.
    #[arg(long, value_name = "NAME", requires = "tls_cert")]
    tls_cluster: Option<String>,
}

impl GuardArgs {
    pub fn load(&self) -> Result<Guard, GuardError> {
        self.options.load(self.tls_cluster.as_deref())
    }
}

/// Reads the secrets again after each SIGHUP.
pub fn reload_on_signal(guard: Guard, access: Access) -> std::io::Result<()> {
    let mut signals = signal_hook::iterator::Signals::new([signal_hook::consts::SIGHUP])?;
    let reload = move || {
        for _ in signals.forever() {
            let guard = guard.reload().map_err(|error| error.to_string());
            match guard.and(access.reload()) {
                Ok(()) => tracing::info!("secrets read again: new connections use them"),
                Err(error) => tracing::error!("secrets not replaced: {error}"),
            }
        }
    };
    std::thread::Builder::new()
        .name("reload".into())
        .spawn(reload)?;
    Ok(())
}
