//! The data that clients of Nacos's `RaftCore` interface write by key, as a function of their
//! changes.

use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::digest::Sum;

/// A value in JSON, with the number of times it was written since its key exists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Datum {
    pub(crate) value: Arc<str>,
    pub(crate) timestamp: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Change {
    Put { key: Arc<str>, value: Arc<str> },
    Delete { key: Arc<str> },
}

/// The answer to each change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Done {
    Done,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "OrdMap<Arc<str>, Datum>")]
pub(crate) struct State {
    pub(crate) data: OrdMap<Arc<str>, Datum>,
    #[serde(skip)]
    pub(crate) sum: Sum,
}

impl From<OrdMap<Arc<str>, Datum>> for State {
    fn from(data: OrdMap<Arc<str>, Datum>) -> Self {
        let sum = Sum::of(data.iter());
        Self { data, sum }
    }
}

impl State {
    pub(crate) fn apply(&mut self, change: Change) -> Done {
        match change {
            Change::Put { key, value } => {
                let timestamp = self.remove(&key).map_or(0, |datum| datum.timestamp) + 1;
                let datum = Datum { value, timestamp };
                self.sum.add(&(&key, &datum));
                self.data.insert(key, datum);
            }
            Change::Delete { key } => drop(self.remove(&key)),
        }
        Done::Done
    }

    fn remove(&mut self, key: &str) -> Option<Datum> {
        let datum = self.data.remove(key)?;
        self.sum.remove(&(key, &datum));
        Some(datum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_datum_counts_its_writes_and_goes_when_it_is_deleted() {
        let (mut state, key): (State, Arc<str>) = (State::default(), "k".into());
        for value in ["1", "2"] {
            let (key, value) = (key.clone(), value.into());
            state.apply(Change::Put { key, value });
        }
        let expected = Datum {
            value: "2".into(),
            timestamp: 2,
        };
        assert_eq!(state.data.get(&key), Some(&expected));
        state.apply(Change::Delete { key: key.clone() });
        assert_eq!(state.data.get(&key), None);
    }
}
