//! The sender of a request, if clients have to log in.

use crate::store::access::state::{Login, State};

/// A user who has logged in, with the permissions at the time of its request.
#[derive(Debug)]
pub(crate) struct User {
    pub(crate) name: String,
    pub(crate) access: State,
}

impl User {
    pub(crate) fn login(&self) -> Login {
        self.access.login(&self.name)
    }

    pub(crate) fn is_admin(&self) -> bool {
        self.access.is_admin(&self.name)
    }
}
