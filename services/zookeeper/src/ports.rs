//! The ports for clients and for the admin server, each with its TLS.

use common::event_loop::Listener;
use common::secrets::Secrets;
use net::TlsServer;

use crate::config::Setup;
use crate::own_address::with_ipv6;
use crate::tls::Protection;

pub(crate) struct Ports {
    clients: Vec<Port>,
    admin: Option<Port>,
}

struct Port {
    addr: String,
    tls: Option<TlsServer>,
    /// A client may do without TLS.
    is_unified: bool,
}

impl Ports {
    /// Reads the key stores, and lets `secrets` read them again.
    pub(crate) fn load(setup: &Setup, secrets: &mut Secrets) -> Result<Self, String> {
        let (config, settings) = (&setup.config, &setup.settings);
        let mut port = |addr: Option<&String>, protection: Option<&Protection>, is_unified| {
            let Some(addr) = addr.map(|addr| with_ipv6(addr, settings)) else {
                return Ok::<_, String>(None);
            };
            let tls = protection.map(|it| it.load_into(secrets)).transpose()?;
            Ok(Some(Port {
                addr,
                tls,
                is_unified,
            }))
        };
        let secure_addr = config.tls.as_ref().map(|tls| &tls.addr);
        let plain = port(
            config.client_addr.as_ref(),
            settings.tls.unified.as_ref(),
            true,
        )?;
        let secure = port(secure_addr, setup.client_protection().as_ref(), false)?;
        let admin = &settings.admin;
        Ok(Self {
            clients: plain.into_iter().chain(secure).collect(),
            admin: port(
                config.admin_addr.as_ref(),
                admin.https.as_ref(),
                !admin.is_https_forced,
            )?,
        })
    }

    pub(crate) fn client_tls(&self) -> Option<&TlsServer> {
        self.clients.iter().find_map(|port| port.tls.as_ref())
    }

    /// Returns the place of the admin server's listener too.
    pub(crate) fn listen(&self) -> Result<(Vec<Listener>, Option<usize>), String> {
        let listeners = self.clients.iter().map(Port::listen);
        let mut listeners = listeners.collect::<Result<Vec<_>, _>>()?;
        // As in ZooKeeper, where it is on by default.
        let warn = |why| tracing::warn!("admin server not started: {why}");
        let admin = self
            .admin
            .as_ref()
            .and_then(|port| port.listen().map_err(warn).ok());
        let at = admin.is_some().then_some(listeners.len());
        listeners.extend(admin);
        Ok((listeners, at))
    }
}

impl Port {
    fn listen(&self) -> Result<Listener, String> {
        let addr = &*self.addr;
        let listener = Listener::bind(addr, self.tls.clone())
            .map_err(|error| format!("listening for clients on {addr}: {error}"))?;
        tracing::info!(addr, tls = self.tls.is_some(), "ready for clients");
        Ok(if self.is_unified {
            listener.unified()
        } else {
            listener
        })
    }
}
