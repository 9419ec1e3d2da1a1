//! A node of the tree: its data, its rules, and its properties.

use std::ops::Deref;
use std::sync::Arc;

use triomphe::ThinArc;
use xxhash_rust::xxh3::{Xxh3, xxh3_64, xxh3_64_with_seed};

use crate::protocol::jute::{Input, Malformed, Output};
use crate::protocol::records::{Acl, Stat, WantedAcl};
use crate::protocol::update::Lifetime;
use crate::store::access_list::AccessList;

/// The data of a node. A clone shares it.
#[derive(Clone, Debug)]
pub(crate) struct Data(ThinArc<(), u8>);

impl From<&[u8]> for Data {
    fn from(bytes: &[u8]) -> Self {
        Self(ThinArc::from_header_and_slice((), bytes))
    }
}

impl Deref for Data {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0.slice
    }
}

/// The access list and the lifetime of a node. Most nodes have the rules of their parent, and share
/// them.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Rules {
    acl: Arc<AccessList>,
    /// Never `Ephemeral`: the node has an owner then.
    lifetime: Lifetime,
}

impl Rules {
    /// Creates the rules of a persistent node.
    pub(crate) fn new(acl: impl Into<Vec<Acl>>) -> Arc<Self> {
        Arc::new(Self {
            acl: Arc::new(AccessList::from(acl.into())),
            lifetime: Lifetime::Persistent,
        })
    }

    /// Reads an access list. Returns `similar`, with its lifetime, if that has the same list.
    fn read(input: &mut Input<'_>, similar: Option<&Arc<Self>>) -> Result<Arc<Self>, Malformed> {
        let mut start = *input;
        let encoded = WantedAcl::read(input)?;
        let has_same_list = |rules: &&Arc<Self>| {
            let entries = rules.acl.iter();
            entries
                .map(|it| (it.perms, &*it.id.scheme, &*it.id.id))
                .eq(encoded.iter())
        };
        match similar.filter(has_same_list) {
            Some(rules) => Ok(rules.clone()),
            None => start.list(Acl::read).map(Self::new),
        }
    }

    pub(crate) fn with_acl(self: &Arc<Self>, acl: Vec<Acl>) -> Arc<Self> {
        if **self.acl == *acl {
            self.clone()
        } else {
            Arc::new(Self {
                acl: Arc::new(acl.into()),
                lifetime: self.lifetime,
            })
        }
    }

    pub(crate) fn with_lifetime(self: &Arc<Self>, lifetime: Lifetime) -> Arc<Self> {
        let lifetime = match lifetime {
            Lifetime::Ephemeral => Lifetime::Persistent,
            other => other,
        };
        if self.lifetime == lifetime {
            self.clone()
        } else {
            Arc::new(Self {
                acl: self.acl.clone(),
                lifetime,
            })
        }
    }
}

/// There may be millions, so it has only what differs from node to node.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) data: Option<Data>,
    pub(crate) rules: Arc<Rules>,
    pub(crate) czxid: i64,
    pub(crate) mzxid: i64,
    pub(crate) pzxid: i64,
    pub(crate) ctime: i64,
    pub(crate) mtime: i64,
    pub(crate) version: i32,
    pub(crate) aversion: i32,
    /// Children that were ever created, which is also the number of the next one.
    pub(crate) created: i32,
    pub(crate) children: i32,
    /// The session of an ephemeral node, otherwise 0.
    pub(crate) owner: i64,
}

impl Node {
    /// A persistent node that a change creates.
    pub(crate) fn new(data: Option<&[u8]>, rules: Arc<Rules>, zxid: i64, time: i64) -> Self {
        Self {
            data: data.map(Data::from),
            rules,
            czxid: zxid,
            mzxid: zxid,
            pzxid: zxid,
            ctime: time,
            mtime: time,
            version: 0,
            aversion: 0,
            created: 0,
            children: 0,
            owner: 0,
        }
    }

    pub(crate) fn acl(&self) -> &Arc<AccessList> {
        &self.rules.acl
    }

    pub(crate) fn lifetime(&self) -> Lifetime {
        match self.owner {
            0 => self.rules.lifetime,
            _ => Lifetime::Ephemeral,
        }
    }

    pub(crate) fn data_len(&self) -> usize {
        self.data.as_ref().map_or(0, |data| data.len())
    }

    pub(crate) fn stat(&self) -> Stat {
        Stat {
            czxid: self.czxid,
            mzxid: self.mzxid,
            ctime: self.ctime,
            mtime: self.mtime,
            version: self.version,
            // Clients see creations and deletions.
            cversion: self.created.wrapping_mul(2).wrapping_sub(self.children),
            aversion: self.aversion,
            ephemeral_owner: self.owner,
            data_length: self.data_len() as i32,
            children: self.children,
            pzxid: self.pzxid,
        }
    }

    /// `max_unused_ms`: how long a container stays that never had a child. `None`: for ever.
    pub(crate) fn is_expired(&self, now: i64, max_unused_ms: Option<i64>) -> bool {
        let age = now.saturating_sub(self.mtime);
        self.children == 0
            && match self.lifetime() {
                Lifetime::Container => {
                    self.created > 0 || max_unused_ms.is_some_and(|max| age > max)
                }
                Lifetime::Ttl(ttl) => age > ttl,
                _ => false,
            }
    }

    /// A hash of the node with everything that is known of it. The digest of a tree is the sum of
    /// those of its nodes.
    pub(crate) fn digest(&self, key: &str) -> u64 {
        self.data_digest(key)
            .wrapping_add(self.metadata_digest(key))
    }

    /// Returns the amount that a change adds to the [`digest`](Self::digest). Data that is
    /// unchanged is not hashed, however long it is.
    pub(crate) fn digest_since(&self, before: &Self, key: &str) -> u64 {
        let address = |node: &Self| node.data.as_ref().map(|data| data.0.heap_ptr());
        if address(self) == address(before) {
            self.metadata_digest(key)
                .wrapping_sub(before.metadata_digest(key))
        } else {
            self.digest(key).wrapping_sub(before.digest(key))
        }
    }

    fn data_digest(&self, key: &str) -> u64 {
        let data = self.data.as_deref();
        data.map_or(0, |data| xxh3_64_with_seed(key.as_bytes(), xxh3_64(data)))
    }

    fn metadata_digest(&self, key: &str) -> u64 {
        let mut hash = Xxh3::new();
        hash.string(key);
        hash.long(self.acl().digest as i64);
        self.write_properties(&mut hash);
        hash.digest()
    }

    pub(crate) fn write(&self, out: &mut impl Output) {
        out.buffer(self.data.as_deref());
        out.list(self.acl().iter(), |out, acl| acl.write(out));
        self.write_properties(out);
    }

    fn write_properties(&self, out: &mut impl Output) {
        for value in [
            self.czxid, self.mzxid, self.pzxid, self.ctime, self.mtime, self.owner,
        ] {
            out.long(value);
        }
        for value in [self.version, self.aversion, self.created, self.children] {
            out.int(value);
        }
        out.long(match self.lifetime() {
            Lifetime::Persistent => 0,
            Lifetime::Ephemeral => -1,
            Lifetime::Container => -2,
            Lifetime::Ttl(ttl) => ttl,
        });
    }

    /// Reads a node, which shares the rules of `neighbour` as far as they are equal.
    pub(crate) fn read(input: &mut Input<'_>, neighbour: Option<&Self>) -> Result<Self, Malformed> {
        let mut node = Self {
            data: input.buffer()?.map(Data::from),
            rules: Rules::read(input, neighbour.map(|it| &it.rules))?,
            czxid: input.long()?,
            mzxid: input.long()?,
            pzxid: input.long()?,
            ctime: input.long()?,
            mtime: input.long()?,
            owner: input.long()?,
            version: input.int()?,
            aversion: input.int()?,
            created: input.int()?,
            children: input.int()?,
        };
        node.rules = node.rules.with_lifetime(match input.long()? {
            0 => Lifetime::Persistent,
            -1 => Lifetime::Ephemeral,
            -2 => Lifetime::Container,
            ttl => Lifetime::Ttl(ttl),
        });
        Ok(node)
    }
}
