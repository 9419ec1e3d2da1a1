//! Compares what clients saw of a key with the order in which its changes were made.
//!
//! The places in that order are numbered from 1; 0 is the time before the first change. A client's
//! operation has a place too: that of its change, or of the value that it read. No operation may
//! have an earlier place than what was certain when it began:
//!
//! - for a change, what any server had acknowledged
//! - for a read, what its server had shown or acknowledged

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

/// Orders the begins and ends of all operations.
static EVENTS: AtomicU64 = AtomicU64::new(1);

pub(crate) fn event() -> u64 {
    EVENTS.fetch_add(1, Ordering::SeqCst)
}

#[derive(Clone, Debug)]
pub(crate) struct Operation {
    /// No other operation has it. It is also the value that a client writes.
    pub(crate) id: String,
    pub(crate) key: String,
    /// `None` for a read that has to see what any server has acknowledged.
    pub(crate) server: Option<usize>,
    pub(crate) begin: u64,
    /// `u64::MAX` if the outcome is unknown.
    pub(crate) end: u64,
    pub(crate) what: What,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum What {
    Put,
    Remove,
    /// A change that the server has refused.
    Refused,
    /// The id of the put that has written the value; `None` if there was no value.
    Read(Option<String>),
}

/// A change as it was made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) id: String,
    pub(crate) removes: bool,
}

/// Checks the operations on one key.
pub(crate) fn check(order: &[Change], operations: &[Operation]) -> Result<(), String> {
    let by_id = operations.iter().map(|it| (it.id.as_str(), it));
    let by_id: HashMap<&str, &Operation> = by_id.collect();
    let mut places = HashMap::new();
    // Of all changes up to each place, the latest begin.
    let mut begins = vec![0];
    for (place, change) in (1..).zip(order) {
        let operation = by_id
            .get(change.id.as_str())
            .filter(|operation| matches!(operation.what, What::Put | What::Remove))
            .ok_or_else(|| format!("{change:?} was made, and refused or never asked for"))?;
        if places.insert(operation.id.as_str(), place).is_some() {
            return Err(format!("{operation:?} was made twice"));
        }
        begins.push(operation.begin.max(begins[place - 1]));
    }
    let is_absent = |place: usize| place == 0 || order[place - 1].removes;

    let begin = |at: usize| (operations[at].begin, false, at);
    let end = |at: usize| (operations[at].end, true, at);
    let mut events: Vec<_> = (0..operations.len())
        .flat_map(|at| [begin(at), end(at)])
        .collect();
    events.sort_unstable();
    let (mut acknowledged, mut seen) = (0, HashMap::new());
    let mut certain = vec![0; operations.len()];
    for (_, is_end, at) in events {
        let operation = &operations[at];
        let (is_known, server) = (operation.end != u64::MAX, operation.server);
        if !is_end {
            certain[at] = match (&operation.what, server) {
                (What::Read(_), Some(_)) => seen.get(&server).copied().unwrap_or(0),
                _ => acknowledged,
            };
            continue;
        }
        let own = places.get(operation.id.as_str()).copied();
        let place = match (&operation.what, own) {
            (What::Put | What::Remove, Some(place)) => place,
            (What::Put, None) if is_known => {
                return Err(format!("{operation:?} was acknowledged, and is lost"));
            }
            // There was nothing to remove.
            (What::Remove, None) | (What::Read(None), _) if is_known => {
                let mut later = certain[at]..=order.len();
                let place = later.find(|at| is_absent(*at) && begins[*at] < operation.end);
                place.ok_or_else(|| format!("{operation:?}: there was a value all the time"))?
            }
            (What::Read(Some(id)), _) => *places
                .get(id.as_str())
                .ok_or_else(|| format!("{operation:?}: nobody has written it"))?,
            _ => continue,
        };
        if place < certain[at] {
            let certain = &order[certain[at] - 1];
            return Err(format!("{operation:?} is older than {certain:?}"));
        }
        if begins[place] > operation.end {
            return Err(format!("{operation:?} is newer than its answer"));
        }
        if is_known {
            let seen = seen.entry(server).or_default();
            *seen = place.max(*seen);
            if !matches!(operation.what, What::Read(_)) {
                acknowledged = place.max(acknowledged);
            }
        }
    }
    Ok(())
}
