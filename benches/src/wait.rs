//! Waits for a condition, with a time limit.

use std::time::{Duration, Instant};

use ringraft::Node;
use ringraft::status::Role;

/// Time limit of every wait, far longer than any of them should take.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(300);

/// The leader among the members of a group. Waits until there is one.
pub fn leader_of<'a>(group: impl IntoIterator<Item = &'a Node> + Clone) -> &'a Node {
    let mut leader = None;
    let waited = until("leader", || {
        let mut members = group.clone().into_iter();
        leader = members.find(|node| node.status().role == Role::Leader);
        leader.is_some()
    });
    leader.unwrap_or_else(|| panic!("{waited:?}"))
}

/// Waits until a condition holds. An error names what did not happen in time.
pub fn until(what: &str, holds: impl FnMut() -> bool) -> Result<(), String> {
    until_within(WAIT_TIMEOUT, what, holds)
}

pub(crate) fn until_within(
    limit: Duration,
    what: &str,
    mut holds: impl FnMut() -> bool,
) -> Result<(), String> {
    let deadline = Instant::now() + limit;
    while !holds() {
        if Instant::now() >= deadline {
            return Err(format!("no {what} within {limit:?}"));
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}
