//! Finds the user of a token, for HTTP and gRPC alike.

use super::App;
use super::token::{Invalid, Moment, sign, verify};
use crate::options::LoginScope;
use crate::store::access::state::{Login, State};
use crate::store::naming::clock::now_ms;

impl App {
    /// The senders who have to log in now, by the settings of this server or of another member.
    pub(crate) fn login_scope(&self) -> LoginScope {
        self.own_login_scope
            .get()
            .max(self.shared.login_scope.get())
    }

    /// The keys that verify tokens. The first one signs. There is none before the first login.
    fn token_keys<'a>(&'a self, access: &'a State) -> impl Iterator<Item = &'a [u8]> {
        let given = self.options.token_key.as_ref();
        let agreed = access.key.as_ref().filter(|_| given.is_none());
        let given = given.into_iter().flat_map(|key| key.readings());
        given.map(Vec::as_slice).chain(agreed.map(|key| &key.0[..]))
    }

    /// The moment so many seconds from now.
    fn moment_after(&self, seconds: u64) -> Moment {
        Moment {
            wall_s: (now_ms() / 1_000).saturating_add(seconds),
            log_s: (self.node.log_time_us() / 1_000_000).saturating_add(seconds),
        }
    }

    /// A new token. `None`: the servers have yet to agree on a key.
    pub(crate) fn token_for(&self, login: &Login) -> Option<String> {
        let until = self.moment_after(self.options.token_seconds);
        let state = self.shared.state();
        let key = self.token_keys(&state.access).next()?;
        Some(sign(key, login, until))
    }

    /// The name of a token's user.
    ///
    /// # Errors
    /// The reason, in Nacos's words.
    pub(crate) fn user_of(&self, token: &str, access: &State) -> Result<String, &'static str> {
        for key in self.token_keys(access) {
            match verify(key, token, self.moment_after(0)) {
                Ok(login) if access.is_current(&login) => return Ok(login.name),
                Ok(_) => return Err("user not found!"),
                Err(Invalid::Expired) => return Err("token expired!"),
                Err(Invalid::Wrong) => {}
            }
        }
        Err("token invalid!")
    }
}
