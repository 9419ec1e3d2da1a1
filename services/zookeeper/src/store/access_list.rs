//! An access list as a node keeps it. Neither a check nor the digest of the node takes longer with
//! a long list.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::ops::Deref;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::protocol::records::{Acl, Ids};

/// The user that every entry of the scheme `sasl` is for.
pub(crate) const SASL_SUPER: &str = "super";
/// Memory of an entry beside its text, about.
pub(crate) const ENTRY_BYTES: usize = 100;
/// `maxMemory` counts what a list takes beyond this size. Most nodes share a short list with their
/// parent.
pub(crate) const UNCOUNTED_BYTES: usize = 1 << 10;
/// A longer list gets an index.
const MAX_SCANNED_ENTRIES: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct AccessList {
    entries: Box<[Acl]>,
    /// The permissions of everybody.
    world: i32,
    pub(crate) digest: u64,
    /// The size of the list for `maxMemory`.
    pub(crate) counted_bytes: u64,
    index: Option<Box<Index>>,
}

#[derive(Debug, Default)]
struct Index {
    /// For each id, the position of one of its entries and the permissions of all. Sorted by id.
    ids: Vec<(u32, i32)>,
    /// Permissions by the width of the address and the length of the prefix, and then by the
    /// prefix.
    networks: BTreeMap<(u32, u32), HashMap<u128, i32>>,
    /// The permissions of [`SASL_SUPER`].
    sasl: i32,
}

/// An address with the number of bits that count: `10.0.0.0/8`.
#[derive(Clone, Copy)]
pub(super) struct Network {
    addr: u128,
    width: u32,
    bits: u32,
}

impl From<Vec<Acl>> for AccessList {
    fn from(entries: Vec<Acl>) -> Self {
        let (mut world, mut digest, mut bytes) = (0, 0, 0);
        for Acl { perms, id } in &entries {
            world |= if &*id.scheme == "world" { *perms } else { 0 };
            for field in [&perms.to_be_bytes(), id.scheme.as_bytes(), id.id.as_bytes()] {
                digest = xxh3_64_with_seed(field, digest);
            }
            bytes += ENTRY_BYTES + id.scheme.len() + id.id.len();
        }
        Self {
            index: (entries.len() > MAX_SCANNED_ENTRIES).then(|| Index::of(&entries).into()),
            entries: entries.into(),
            world,
            digest,
            counted_bytes: bytes.saturating_sub(UNCOUNTED_BYTES) as u64,
        }
    }
}

impl Deref for AccessList {
    type Target = [Acl];

    fn deref(&self) -> &[Acl] {
        &self.entries
    }
}

impl PartialEq for AccessList {
    fn eq(&self, other: &Self) -> bool {
        self.entries == other.entries
    }
}

impl Eq for AccessList {}

impl AccessList {
    /// Whether a client with these ids has one of `perms`.
    pub(super) fn allows(&self, perms: i32, ids: Ids<'_>) -> bool {
        let is_allowed = |id: (&str, &str)| match &self.index {
            _ if id.0 == "super" => true,
            Some(index) => index.perms(self, id) & perms != 0,
            None => self
                .iter()
                .any(|it| it.perms & perms != 0 && is_for(it, id)),
        };
        self.world & perms != 0 || self.is_empty() || ids.iter().any(is_allowed)
    }
}

/// Checks one client against many lists. It looks at each list once, and a short list costs little
/// however many ids the client has.
pub(super) struct BulkCheck<'a> {
    perms: i32,
    ids: Ids<'a>,
    /// The ids that match only themselves, sorted.
    exact: Vec<(&'a str, &'a str)>,
    others: Vec<(&'a str, &'a str)>,
    is_super: bool,
    known: HashMap<*const AccessList, bool>,
    /// The bytes of ids that were looked up. A list counts at most as much as the client's ids.
    pub(super) lookups: usize,
}

impl<'a> BulkCheck<'a> {
    pub(super) fn new(perms: i32, ids: Ids<'a>) -> Self {
        let (others, mut exact): (Vec<_>, Vec<_>) = ids
            .iter()
            .partition(|id| matches!(*id, ("ip", _) | ("sasl", SASL_SUPER)));
        exact.sort_unstable();
        Self {
            perms,
            ids,
            is_super: exact.iter().any(|id| id.0 == "super"),
            exact,
            others,
            known: HashMap::new(),
            lookups: 0,
        }
    }

    /// Has the result of [`AccessList::allows`].
    pub(super) fn allows(&mut self, list: &'a AccessList) -> bool {
        if self.is_super || list.allows(self.perms, Ids::NONE) {
            return true;
        }
        *self.known.entry(list).or_insert_with(|| {
            let mut left = self.ids.size();
            for entry in list.iter() {
                let id = (&*entry.id.scheme, &*entry.id.id);
                let bytes = (2 * size_of::<i32>() + id.0.len() + id.1.len()).min(left);
                self.lookups += bytes;
                left -= bytes;
                if left == 0 {
                    // The ids are shorter than the list.
                    return list.allows(self.perms, self.ids);
                }
                if entry.perms & self.perms != 0
                    && (self.exact.binary_search(&id).is_ok()
                        || self.others.iter().any(|own| is_for(entry, *own)))
                {
                    return true;
                }
            }
            false
        })
    }
}

fn is_for(entry: &Acl, (scheme, id): (&str, &str)) -> bool {
    &*entry.id.scheme == scheme
        && match scheme {
            "ip" => {
                (Network::parse(&entry.id.id).zip(Network::parse(id))).is_some_and(|(net, own)| {
                    net.width == own.width && net.prefix(net.bits) == own.prefix(net.bits)
                })
            }
            "sasl" if id == SASL_SUPER => true,
            _ => &*entry.id.id == id,
        }
}

impl Index {
    fn of(entries: &[Acl]) -> Self {
        let mut index = Self::default();
        for (at, Acl { perms, id }) in (0..).zip(entries) {
            index.sasl |= if &*id.scheme == "sasl" { *perms } else { 0 };
            if &*id.scheme != "ip" {
                index.ids.push((at, *perms));
            } else if let Some(net) = Network::parse(&id.id) {
                let prefixes = index.networks.entry((net.width, net.bits)).or_default();
                *prefixes.entry(net.prefix(net.bits)).or_default() |= perms;
            }
        }
        let id = |at: u32| &entries[at as usize].id;
        index.ids.sort_unstable_by_key(|(at, _)| id(*at));
        index.ids.dedup_by(|(at, perms), (first, all)| {
            let is_same = id(*at) == id(*first);
            *all |= if is_same { *perms } else { 0 };
            is_same
        });
        index.ids.shrink_to_fit();
        index
    }

    fn perms(&self, entries: &[Acl], id: (&str, &str)) -> i32 {
        match id {
            ("sasl", SASL_SUPER) => self.sasl,
            ("ip", addr) => Network::parse(addr).map_or(0, |own| {
                let networks = self.networks.range((own.width, 0)..=(own.width, own.width));
                let found = networks.filter_map(|((_, bits), all)| all.get(&own.prefix(*bits)));
                found.fold(0, |all, perms| all | perms)
            }),
            _ => {
                let found = self.ids.binary_search_by_key(&id, |(at, _)| {
                    let id = &entries[*at as usize].id;
                    (&*id.scheme, &*id.id)
                });
                found.map_or(0, |at| self.ids[at].1)
            }
        }
    }
}

impl Network {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (addr, bits) = match text.split_once('/') {
            Some((addr, bits)) => (addr, Some(bits.parse().ok()?)),
            None => (text, None),
        };
        let (addr, width) = match addr.parse().ok()? {
            IpAddr::V4(addr) => (addr.to_bits().into(), 32),
            IpAddr::V6(addr) => (addr.to_bits(), 128),
        };
        let bits = bits.unwrap_or(width);
        (bits <= width).then_some(Self { addr, width, bits })
    }

    fn prefix(self, bits: u32) -> u128 {
        self.addr.checked_shr(self.width - bits).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::records::{Id, OwnedIds};

    #[test]
    fn short_and_long_lists_give_the_same_rights() {
        assert!(Network::parse("10.0.0.0/33").is_none());
        for (scheme, listed, own, is_meant) in [
            ("ip", "10.0.0.0/8", "10.1.2.3", true),
            ("ip", "10.0.0.0/8", "11.1.2.3", false),
            ("ip", "::1", "0:0:0:0:0:0:0:1", true),
            ("ip", "::/0", "ff::1", true),
            ("ip", "::/0", "127.0.0.1", false),
            ("ip", "0.0.0.1", "::1", false),
            ("digest", "a:b", "a:b", true),
            ("digest", "a:b", "a:c", false),
            ("sasl", "bob", "super", true),
            ("sasl", "bob", "eve", false),
            ("world", "anyone", "", true),
        ] {
            let mut ids = OwnedIds::from(Ids::NONE);
            ids.add(&Id::new(scheme, own));
            ids.add(&Id::new("digest", &"x".repeat(100)));
            for others in [0, 20] {
                let entry = |perms, id| Acl { perms, id };
                let others = (0..others).map(|n| entry(7, Id::new("digest", &format!("{n:x}:"))));
                let entries = others.chain([1, 4].map(|it| entry(it, Id::new(scheme, listed))));
                let list = AccessList::from(Vec::from_iter(entries));
                let found = [1, 2, 4].map(|perms| list.allows(perms, ids.get()));
                assert_eq!(found, [is_meant, false, is_meant], "{own} in {list:?}");
                let in_bulk = [1, 2, 4].map(|it| BulkCheck::new(it, ids.get()).allows(&list));
                assert_eq!(in_bulk, found, "{own} in {list:?}");
            }
        }
    }
}
