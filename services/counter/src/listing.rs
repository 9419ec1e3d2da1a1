//! `SCAN` and `KEYS` in the state machine.
//!
//! Both list keys in the order of their [positions](store::position), which depend on the name
//! alone. A cursor is the next position. So a scan returns each key that exists throughout exactly
//! once, also if it continues on another server or after a restart.
//!
//! Work is counted in steps of a [`Pattern`], about two nanoseconds each. All counts are sums over
//! keys, so a listing exceeds its limits on all nodes or on none.

use crate::answer::{NAMES, PAGE, TOO_MANY_KEYS};
use crate::encoding::encode_key;
use crate::keyspace::View;
use crate::pattern::Pattern;
use crate::store::{self, SHARDS};

/// The limit for the listings of one command or transaction. It covers `KEYS *` on a million keys,
/// and ends far before an election timeout.
const MAX_COST: Cost = Cost {
    steps: 64 << 20,
    reply_bytes: 32 << 20,
};
/// A step of a scan ends after the key that reaches this cost, whatever its `COUNT`.
const MAX_SCAN_COST: Cost = Cost {
    steps: 1 << 20,
    reply_bytes: 256 << 10,
};
/// The steps for a visit of all shards, for each byte of a pattern, for each stored key, and for
/// each key that matches.
const LISTING_STEPS: usize = 4 * SHARDS;
const PATTERN_BYTE_STEPS: usize = 256;
const KEY_STEPS: usize = 16;
const MATCH_STEPS: usize = 16;
/// About the bytes that the protocol adds to a key.
const KEY_FRAME_BYTES: usize = 8;

/// The cost of listings.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    steps: usize,
    reply_bytes: usize,
}

impl Cost {
    fn exceeds(self, limit: Self) -> bool {
        self.steps > limit.steps || self.reply_bytes > limit.reply_bytes
    }

    /// Counts the start of a listing. `None` if the listing must not start.
    fn begin(&mut self, pattern: &[u8]) -> Option<Pattern> {
        self.steps = self
            .steps
            .saturating_add(LISTING_STEPS + PATTERN_BYTE_STEPS * pattern.len());
        if self.exceeds(MAX_COST) {
            None
        } else {
            Pattern::new(pattern)
        }
    }

    /// Whether a stored key belongs into the reply.
    fn selects(&mut self, key: &[u8], pattern: &Pattern, view: &mut View<'_>) -> bool {
        self.steps += KEY_STEPS;
        if !pattern.matches(key, &mut self.steps) {
            return false;
        }
        self.steps += MATCH_STEPS + hash_steps(key);
        let exists = view.has_stored(key);
        self.reply_bytes += usize::from(exists) * (key.len() + KEY_FRAME_BYTES);
        exists
    }
}

fn hash_steps(key: &[u8]) -> usize {
    key.len() / 16
}

/// Answers `KEYS`. `cost` is that of the transaction's earlier listings, and grows by this one's.
pub fn keys(view: &mut View<'_>, pattern: &[u8], cost: &mut Cost, reply: &mut Vec<u8>) {
    list(view, NAMES, 0, SHARDS, pattern, cost, reply);
}

/// Answers a step of `SCAN` in a script, with a number of shards that changes only when the stored
/// keys double or halve. So writes to other keys do not move the next cursor, which would be a
/// conflict.
pub fn scan_shards(
    view: &mut View<'_>,
    cursor: u64,
    count: u64,
    pattern: &[u8],
    cost: &mut Cost,
    reply: &mut Vec<u8>,
) {
    let shard_count = count.saturating_mul(SHARDS as u64) >> view.stored_count().max(1).ilog2();
    let shard_count = shard_count.clamp(1, SHARDS as u64) as usize;
    let end = SHARDS.min(store::shard_of(cursor) + shard_count);
    if list(view, PAGE, cursor, end, pattern, cost, reply) {
        reply.extend_from_slice(&store::first_position(end % SHARDS).to_le_bytes());
    }
}

/// Appends `tag`, and the keys from a position until a shard. Returns false if it has appended an
/// error instead.
fn list(
    view: &mut View<'_>,
    tag: u8,
    first_position: u64,
    end_shard: usize,
    pattern: &[u8],
    cost: &mut Cost,
    reply: &mut Vec<u8>,
) -> bool {
    let Some(pattern) = cost.begin(pattern) else {
        reply.push(TOO_MANY_KEYS);
        return false;
    };
    let start = reply.len();
    reply.push(tag);
    let mut found = Vec::new();
    for shard in store::shard_of(first_position)..end_shard {
        for key in view.stored_keys(shard) {
            if cost.selects(key, &pattern, view) {
                found.push((store::position(key), key));
            }
            if cost.exceeds(MAX_COST) {
                reply.truncate(start);
                reply.push(TOO_MANY_KEYS);
                return false;
            }
        }
        found.retain(|(position, _)| first_position <= *position);
        found.sort_unstable();
        found.drain(..).for_each(|(_, key)| encode_key(reply, key));
    }
    true
}

/// Answers a step of `SCAN`, with `cost` as in [`keys`]. The step examines at least `count` keys.
/// It finishes its last shard if it can, because each step has to sort a whole shard.
pub fn scan(
    view: &mut View<'_>,
    cursor: u64,
    count: u64,
    pattern: &[u8],
    cost: &mut Cost,
    reply: &mut Vec<u8>,
) {
    let Some(pattern) = cost.begin(pattern) else {
        return reply.push(TOO_MANY_KEYS);
    };
    reply.push(PAGE);
    let (mut own, mut examined, mut next) = (Cost::default(), 0, 0);
    let (mut sorted, mut sort_steps) = (Vec::new(), 0);
    'shards: for shard in store::shard_of(cursor)..SHARDS {
        let stored = view.stored_keys(shard);
        if stored.len() == 0 {
            continue;
        }
        if examined >= count.max(1) || sort_steps > MAX_SCAN_COST.steps {
            next = store::first_position(shard);
            break;
        }
        sorted.clear();
        for key in stored {
            sort_steps += KEY_STEPS + hash_steps(key);
            sorted.push((store::position(key), key));
        }
        sorted.retain(|(position, _)| cursor <= *position);
        sorted.sort_unstable();
        // No cursor separates the keys of one position.
        for alike in sorted.chunk_by(|one, other| one.0 == other.0) {
            if own.exceeds(MAX_SCAN_COST) {
                next = alike[0].0;
                break 'shards;
            }
            for (_, key) in alike {
                examined += 1;
                if own.selects(key, &pattern, view) {
                    encode_key(reply, key);
                }
            }
        }
    }
    reply.extend_from_slice(&next.to_le_bytes());
    cost.steps += own.steps + sort_steps;
    cost.reply_bytes += own.reply_bytes;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::answer::Answer;
    use crate::keyspace::Keyspace;

    fn step(keyspace: &Keyspace, cursor: u64, count: u64, pattern: &str) -> (u64, Vec<Vec<u8>>) {
        let (view, mut reply) = (&mut keyspace.view(0), Vec::new());
        scan(
            view,
            cursor,
            count,
            pattern.as_bytes(),
            &mut Cost::default(),
            &mut reply,
        );
        match Answer::decode(&reply) {
            Answer::Page { cursor, keys } => (cursor, keys.iter().map(Vec::from).collect()),
            other => panic!("{other:?}"),
        }
    }

    fn filled(names: &[Vec<u8>]) -> Keyspace {
        let mut keyspace = Keyspace::default();
        names.iter().for_each(|name| _ = keyspace.set(name, 1));
        keyspace
    }

    fn names(count: usize, width: usize) -> Vec<Vec<u8>> {
        (0..count)
            .map(|n| format!("k{n:0width$}").into_bytes())
            .collect()
    }

    #[test]
    fn a_scan_returns_each_lasting_key_once_while_keys_and_nodes_change() {
        let lasting = names(5_000, 4);
        let mut nodes = [filled(&lasting), filled(&lasting)];
        let (mut cursor, mut found) = (0, Vec::new());
        for iteration in 0.. {
            let (next, keys) = step(&nodes[iteration % 2], cursor, 50, "k*");
            found.extend(keys);
            for node in &mut nodes {
                (0..40).for_each(|n| _ = node.set(format!("{iteration}:{n}").as_bytes(), 1));
                node.remove(format!("{}:0", iteration / 2).as_bytes());
            }
            cursor = next;
            if cursor == 0 {
                break;
            }
            assert!(
                cursor < 1 << 53,
                "a cursor has to fit a number of JavaScript"
            );
        }
        found.sort();
        assert_eq!(found, lasting);
    }

    #[test]
    fn the_steps_of_a_script_list_each_key_once_and_do_not_depend_on_other_keys() {
        let steps = |keyspace: &Keyspace, mut cursor| {
            let mut steps = Vec::new();
            loop {
                let (view, cost, mut reply) =
                    (&mut keyspace.view(0), &mut Cost::default(), Vec::new());
                scan_shards(view, cursor, 50, b"k*", cost, &mut reply);
                let Answer::Page { cursor: next, keys } = Answer::decode(&reply) else {
                    panic!("{reply:?}");
                };
                steps.push(Vec::from_iter(keys.iter().map(Vec::from)));
                cursor = next;
                if cursor == 0 {
                    return steps;
                }
            }
        };
        let mut all = names(1_100, 4);
        all.sort_by_key(|key| store::position(key));
        let mut keyspace = filled(&all);
        let before = steps(&keyspace, 0);
        assert!(before.len() > 10 && before.concat() == all);
        (0..500).for_each(|n| _ = keyspace.set(format!("other:{n}").as_bytes(), 1));
        assert_eq!(steps(&keyspace, 0), before);
        assert_eq!(
            steps(&keyspace, store::position(&all[7]) + 1).concat(),
            all[8..]
        );
        assert!(steps(&keyspace, u64::MAX).concat().is_empty());
    }

    #[test]
    fn a_step_is_bounded_whatever_its_count() {
        let all = names(600, 10_000);
        let keyspace = filled(&all);
        let (mut cursor, mut found) = (0, Vec::new());
        loop {
            let (next, keys) = step(&keyspace, cursor, u64::MAX, "*");
            assert!(keys.len() <= 27, "{} keys of 10 KB", keys.len());
            found.extend(keys);
            cursor = next;
            if cursor == 0 {
                break;
            }
        }
        found.sort();
        assert!(found == all);
        let costly = "*0".repeat(500) + "x";
        assert_ne!(step(&keyspace, 0, u64::MAX, &costly).0, 0);
    }

    #[test]
    fn the_listings_of_a_transaction_share_one_limit() {
        let keyspace = filled(&names(20, 60_000));
        let mut cost = Cost::default();
        let is_answered = |_: &usize| {
            let mut reply = Vec::new();
            keys(&mut keyspace.view(0), b"*", &mut cost, &mut reply);
            reply != [TOO_MANY_KEYS]
        };
        assert_eq!(
            (0..100).take_while(is_answered).count(),
            27,
            "32 MiB in replies of 1.2 MB"
        );
    }
}
