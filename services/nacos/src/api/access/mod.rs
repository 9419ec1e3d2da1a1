//! Access control: users, their permissions, and the tokens that identify them. By default it
//! applies only to operators on other machines.

mod lists;
mod middleware;
pub(super) mod rights;
mod routes;

pub(crate) use middleware::{guard, guard_for_admins};
pub(crate) use routes::routes;
