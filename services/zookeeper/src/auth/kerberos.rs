//! The mechanism GSSAPI (RFC 4752), without a security layer. The system's library accepts the
//! tickets, and refuses a replayed one.
//!
//! ```text
//! client                     server
//! ticket          ─────────▶
//!                 ◀───────── its own proof    only if the client has asked for one
//! nothing         ─────────▶
//!                 ◀───────── offer: no security layer
//! choice          ─────────▶
//!                 ◀───────── nothing
//! ```

use std::ffi::{CString, c_char};
use std::fs::File;

use libgssapi::context::{SecurityContext, ServerCtx};
use libgssapi::credential::{Cred, CredUsage};
use libgssapi::error::Error;
use libgssapi::name::Name;
use libgssapi::oid::{GSS_MECH_KRB5, GSS_NT_KRB5_PRINCIPAL, OidSet};

use super::Step;
use super::jaas::Module;

const NO_SECURITY_LAYER: u8 = 1;

unsafe extern "C" {
    /// Names the keytab of this process. The crate has no call for that.
    fn krb5_gss_register_acceptor_identity(keytab: *const c_char) -> u32;
}

/// The keys of this server. The library reads the keytab for each ticket, so a new key needs no
/// restart.
#[derive(Clone, Debug)]
pub(super) struct Acceptor(Cred);

#[derive(Debug)]
pub(crate) struct Exchange {
    context: ServerCtx,
    has_offered: bool,
}

impl Acceptor {
    pub(super) fn new(module: &Module) -> Result<Self, String> {
        let option = |name: &str| module.options.get(name).map(String::as_str);
        let keytab = option("keyTab").map(|file| file.strip_prefix("file://").unwrap_or(file));
        if let Some(keytab) = keytab {
            File::open(keytab).map_err(|error| format!("the keytab {keytab}: {error}"))?;
            let name = CString::new(format!("FILE:{keytab}")).map_err(|error| error.to_string())?;
            // SAFETY: `name` ends with a zero and outlives the call, which copies it under a lock
            // of the library.
            if unsafe { krb5_gss_register_acceptor_identity(name.as_ptr()) } != 0 {
                return Err(format!("the keytab {keytab} cannot be used"));
            }
        }
        let principal = option("principal").filter(|name| *name != "*");
        let acquire = || {
            let name =
                principal.map(|name| Name::new(name.as_bytes(), Some(GSS_NT_KRB5_PRINCIPAL)));
            let mechanisms = OidSet::singleton(GSS_MECH_KRB5)?;
            Cred::acquire(
                name.transpose()?.as_ref(),
                None,
                CredUsage::Accept,
                Some(&mechanisms),
            )
        };
        acquire().map(Self).map_err(|error| {
            let (keytab, principal) = (
                keytab.unwrap_or("of the system"),
                principal.unwrap_or("any principal"),
            );
            format!(
                "the keytab {keytab} has no key for {principal}: {}. `klist -k` lists its keys",
                one_line(error)
            )
        })
    }

    /// Returns the default realm of `krb5.conf`; empty if it names none.
    pub(super) fn default_realm(&self) -> String {
        let name = Name::new(b"any", Some(GSS_NT_KRB5_PRINCIPAL));
        let name = name.and_then(|name| text(&name.canonicalize(Some(GSS_MECH_KRB5))?));
        let realm = name
            .ok()
            .and_then(|name| Some(name.strip_prefix("any@")?.to_owned()));
        realm.unwrap_or_default()
    }

    pub(super) fn begin(&self) -> Exchange {
        let context = ServerCtx::new(Some(self.0.clone()));
        Exchange {
            context,
            has_offered: false,
        }
    }
}

impl Exchange {
    pub(super) fn step(&mut self, token: &[u8]) -> Result<Step, String> {
        let answer = |token: &[u8]| Step {
            token: Some(token.to_vec()),
            user: None,
        };
        if !self.context.is_complete() {
            if token.is_empty() {
                return Err("it has sent no ticket, and this server takes only Kerberos".into());
            }
            if let Some(proof) = self.context.step(token, None).map_err(one_line)? {
                return Ok(answer(&proof));
            }
        } else if self.has_offered {
            return self.finish(token);
        }
        self.has_offered = true;
        let offer = self.context.wrap(false, &[NO_SECURITY_LAYER, 0, 0, 0]);
        Ok(answer(&offer.map_err(one_line)?))
    }

    /// As in ZooKeeper, the name that may follow the choice is not used.
    fn finish(&mut self, token: &[u8]) -> Result<Step, String> {
        let choice = self.context.unwrap(token).map_err(one_line)?;
        if choice.len() < 4 || choice[0] != NO_SECURITY_LAYER {
            return Err("it has chosen a security layer that was not offered".into());
        }
        let user = self.context.source_name().and_then(|name| text(&name));
        Ok(Step {
            token: None,
            user: Some(user.map_err(one_line)?),
        })
    }
}

/// Escaped if it is no text, so that two names never become one.
fn text(name: &Name) -> Result<String, Error> {
    let bytes = name.display_name()?;
    Ok(str::from_utf8(&bytes).map_or_else(|_| bytes.escape_ascii().to_string(), Into::into))
}

fn one_line(error: Error) -> String {
    error
        .to_string()
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
}
