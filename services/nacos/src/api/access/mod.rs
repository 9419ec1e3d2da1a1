//! Access control: users, their permissions, and the tokens that identify them. Off unless an
//! option turns it on, as in Nacos.

mod lists;
mod middleware;
mod rights;
mod routes;

pub(crate) use middleware::{guard, guard_for_admins};
pub(crate) use routes::routes;
