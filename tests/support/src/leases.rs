//! The histories of keys that expire, and their check. A *lease* is a key that a client has set,
//! if it was missing, to a unique value and with a lifetime.
//!
//! The end of each lease becomes an operation of its own, which has to take effect within the times
//! at which that lifetime can end. The history with these operations must be linearizable. So no
//! lease ends early, is found late, or returns after a client has seen it gone.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ringraft::sim::linear::register::{self, Kind, Op, Verdict};

use crate::history::MAX_SEARCH_STEPS;

/// A new leader takes log time from a peer, so log time can be off by the delay of that answer.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(50);
/// The value of a missing key. No holder has it.
const FREE: i64 = 0;

#[derive(Clone, Debug)]
pub struct Request {
    pub key: String,
    pub call: Instant,
    /// When the reply arrived, or the client gave up.
    pub ret: Instant,
    pub outcome: Outcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Acquired(Lease),
    /// An attempt to acquire the lease got no reply.
    Unknown(Lease),
    /// The holder that a read, or a failed attempt, has found.
    Found(Option<i64>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    pub holder: i64,
    pub lifetime: Duration,
}

/// Checks each key's history. Without `has_true_clocks`, a lease may end at any time.
pub fn check(requests: &[Request], has_true_clocks: bool) -> Result<(), String> {
    let mut keys: BTreeMap<&str, Vec<&Request>> = BTreeMap::new();
    for request in requests {
        keys.entry(&request.key).or_default().push(request);
    }
    for (key, requests) in keys {
        let operations = numbered(&operations(&requests, has_true_clocks));
        match register::check(&operations, MAX_SEARCH_STEPS) {
            Verdict::Linearizable => {}
            other => return Err(format!("key {key}, on which {FREE} is no lease: {other:?}")),
        }
    }
    Ok(())
}

/// An operation on a register, with the times between which it has taken effect.
struct Timed {
    call: Instant,
    ret: Instant,
    what: Kind,
}

fn operations(requests: &[&Request], has_true_clocks: bool) -> Vec<Timed> {
    let never = Instant::now() + Duration::from_secs(86_400);
    let mut all = Vec::new();
    for &&Request {
        call, ret, outcome, ..
    } in requests
    {
        let (lease, ret) = match outcome {
            Outcome::Found(holder) => {
                all.push(Timed {
                    call,
                    ret,
                    what: Kind::Read(Some(holder.unwrap_or(FREE))),
                });
                continue;
            }
            Outcome::Acquired(lease) => (lease, ret),
            Outcome::Unknown(lease) => {
                let found = requests
                    .iter()
                    .filter(|it| it.outcome == Outcome::Found(Some(lease.holder)));
                // A lease that nobody has found explains no reply.
                let Some(first_found) = found.map(|it| it.ret).min() else {
                    continue;
                };
                (lease, first_found.max(call))
            }
        };
        let swap = |old, new| Kind::CompareAndSet {
            expected: Some(old),
            new,
            done: true,
        };
        all.push(Timed {
            call,
            ret,
            what: swap(FREE, lease.holder),
        });
        let what = swap(lease.holder, FREE);
        all.push(if has_true_clocks {
            let call = call + lease.lifetime.saturating_sub(CLOCK_TOLERANCE);
            Timed {
                call,
                ret: ret + lease.lifetime + CLOCK_TOLERANCE,
                what,
            }
        } else {
            Timed {
                call,
                ret: never,
                what,
            }
        });
    }
    all
}

/// Replaces the times by distinct event numbers, and lets the key begin as missing.
fn numbered(timed: &[Timed]) -> Vec<Op> {
    let mut events = Vec::new();
    for (at, operation) in timed.iter().enumerate() {
        events.extend([(operation.call, false, at), (operation.ret, true, at)]);
    }
    events.sort_unstable();
    let mut all = Vec::from_iter(timed.iter().map(|it| Op {
        call: 0,
        ret: 0,
        what: it.what,
    }));
    for (number, (_, is_return, at)) in (3..).zip(events) {
        if is_return {
            all[at].ret = number;
        } else {
            all[at].call = number;
        }
    }
    all.push(Op {
        call: 1,
        ret: 2,
        what: Kind::Write(FREE),
    });
    all
}

/// One line per request, ordered by call.
pub fn render(requests: &[Request]) -> String {
    let mut sorted = Vec::from_iter(requests);
    sorted.sort_unstable_by_key(|request| request.call);
    let lines = sorted.iter().map(
        |Request {
             key,
             call,
             ret,
             outcome,
         }| {
            let [call, ret] = [call, ret].map(|time| (*time - sorted[0].call).as_micros());
            format!("{key} {call} {ret} {outcome:?}\n")
        },
    );
    "# key call return (in µs) outcome\n".to_owned() + &lines.collect::<String>()
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Acquired, Found, Unknown};
    use super::*;

    #[test]
    fn a_lease_lasts_for_its_lifetime_and_never_returns() {
        let [one, two] = [1, 2].map(|holder| Lease {
            holder,
            lifetime: Duration::from_secs(1),
        });
        let (held, free) = (Found(Some(1)), Found(None));
        // The outcomes with true clocks, and without.
        for (history, expected) in [
            (
                vec![(0, Acquired(one)), (900, held), (1100, Acquired(two))],
                [true, true],
            ),
            (vec![(0, Acquired(one)), (900, free)], [false, true]),
            (
                vec![(0, Acquired(one)), (500, Acquired(two))],
                [false, true],
            ),
            (vec![(0, Acquired(one)), (1100, held)], [false, true]),
            (
                vec![(0, Acquired(one)), (990, free), (1010, held)],
                [false, false],
            ),
            (
                vec![(0, Unknown(one)), (10, free), (5000, held)],
                [true, true],
            ),
            (
                vec![(0, Unknown(one)), (10, held), (5000, held)],
                [false, true],
            ),
            (vec![(0, held)], [false, false]),
        ] {
            let begin = Instant::now();
            let requests = Vec::from_iter(history.iter().map(|&(ms, outcome)| {
                let call = begin + Duration::from_millis(ms);
                Request {
                    key: "a".into(),
                    call,
                    ret: call + Duration::from_millis(1),
                    outcome,
                }
            }));
            let outcomes = [true, false].map(|clocks| check(&requests, clocks).is_ok());
            assert_eq!(outcomes, expected, "{history:?}");
        }
    }
}
