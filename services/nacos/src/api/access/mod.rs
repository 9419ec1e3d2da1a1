//! Users, what they may do, and the tokens by which the servers know them. Off unless an option says otherwise, as in Nacos.

mod lists;
mod middleware;
mod rights;
mod routes;

pub(crate) use middleware::{guard, guard_for_admins};
pub(crate) use routes::routes;
