//! Requests that change the tree, as records.

use crate::protocol::jute::{Input, Malformed};
use crate::protocol::reconfiguration::Reconfigure;
use crate::protocol::records::{WantedAcl, op};

/// Lifetime of a node, and whether its name gets a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mode {
    pub(crate) lifetime: Lifetime,
    pub(crate) is_sequential: bool,
}

/// When a node is removed by the servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lifetime {
    Persistent,
    /// With the session that has created it.
    Ephemeral,
    /// When it has no children any more.
    Container,
    /// When it has had no children for these milliseconds.
    Ttl(i64),
}

/// The longest time limit, in milliseconds: ZooKeeper stores it in 40 bits.
pub(crate) const MAX_TTL: i64 = (1 << 40) - 1;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Create<'a> {
    pub(crate) path: &'a str,
    pub(crate) data: Option<&'a [u8]>,
    pub(crate) acl: WantedAcl<'a>,
    /// `None`: the flags mean nothing.
    pub(crate) mode: Option<Mode>,
    /// Whether the reply has the properties of the node.
    pub(crate) wants_stat: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Update<'a> {
    Create(Create<'a>),
    Delete {
        path: &'a str,
        version: i32,
    },
    SetData {
        path: &'a str,
        data: Option<&'a [u8]>,
        version: i32,
    },
    SetAcl {
        path: &'a str,
        acl: WantedAcl<'a>,
        version: i32,
    },
    Check {
        path: &'a str,
        version: i32,
    },
    /// Deletes a container, or a node whose time to live is over. Only servers ask for it.
    DeleteExpired {
        path: &'a str,
        /// How long a container stays that never had a child. Servers up to f7023cfe neither write
        /// nor read this field.
        max_unused_ms: Option<i64>,
    },
    /// Changes the servers of the ensemble.
    Reconfigure(Reconfigure<'a>),
    /// The servers with which the ensemble has begun, by the first leader. Only servers ask for it.
    Found {
        servers: &'a str,
    },
    /// All or nothing.
    Multi(Parts<'a>),
}

/// The parts of a `multi` as they are encoded. Decoded, they would take five times the memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Parts<'a> {
    encoded: &'a [u8],
    pub(crate) count: usize,
}

impl<'a> Parts<'a> {
    pub(crate) fn iter(self) -> impl Iterator<Item = Update<'a>> {
        let mut input = Input(self.encoded);
        (0..self.count).map_while(move |_| Update::read_part(&mut input).ok()?)
    }
}

impl<'a> Update<'a> {
    /// Whether requests with this operation change the tree.
    pub(crate) fn is(operation: i32) -> bool {
        matches!(
            operation,
            op::CREATE
                | op::DELETE
                | op::SET_DATA
                | op::SET_ACL
                | op::CHECK
                | op::MULTI
                | op::CREATE2
                | op::CREATE_CONTAINER
                | op::CREATE_TTL
                | op::RECONFIG
        )
    }

    pub(crate) fn read(operation: i32, input: &mut Input<'a>) -> Result<Self, Malformed> {
        if operation != op::MULTI {
            return Self::read_one(operation, false, input);
        }
        let (encoded, mut count) = (input.0, 0);
        while Self::read_part(input)?.is_some() {
            count += 1;
        }
        Ok(Self::Multi(Parts { encoded, count }))
    }

    /// Returns `None` at the end of a `multi`.
    fn read_part(input: &mut Input<'a>) -> Result<Option<Self>, Malformed> {
        let (operation, is_last, _) = (input.int()?, input.bool()?, input.int()?);
        if is_last {
            return Ok(None);
        }
        if !Self::is(operation) || [op::MULTI, op::SET_ACL, op::RECONFIG].contains(&operation) {
            return Err(Malformed);
        }
        Self::read_one(operation, true, input).map(Some)
    }

    fn read_one(operation: i32, is_part: bool, input: &mut Input<'a>) -> Result<Self, Malformed> {
        if operation == op::RECONFIG {
            return Reconfigure::read(input).map(Self::Reconfigure);
        }
        let path = input.string()?;
        Ok(match operation {
            op::CREATE | op::CREATE2 | op::CREATE_CONTAINER | op::CREATE_TTL => {
                let (data, acl, flags) = (input.buffer()?, WantedAcl::read(input)?, input.int()?);
                let ttl = match operation {
                    op::CREATE_TTL => input.long()?,
                    _ => 0,
                };
                let operation = match operation {
                    op::CREATE if is_part && flags == CONTAINER => op::CREATE_CONTAINER,
                    operation => operation,
                };
                Self::Create(Create {
                    path,
                    data,
                    acl,
                    mode: mode(operation, flags, ttl),
                    wants_stat: operation != op::CREATE,
                })
            }
            op::DELETE => Self::Delete {
                path,
                version: input.int()?,
            },
            op::SET_DATA => Self::SetData {
                path,
                data: input.buffer()?,
                version: input.int()?,
            },
            op::SET_ACL => Self::SetAcl {
                path,
                acl: WantedAcl::read(input)?,
                version: input.int()?,
            },
            op::CHECK => Self::Check {
                path,
                version: input.int()?,
            },
            op::DELETE_CONTAINER => Self::DeleteExpired {
                path,
                max_unused_ms: input.long().ok(),
            },
            op::FOUND => Self::Found { servers: path },
            _ => return Err(Malformed),
        })
    }
}

/// The flags of a container.
const CONTAINER: i32 = 4;

fn mode(operation: i32, flags: i32, ttl: i64) -> Option<Mode> {
    let lifetime = match (operation, flags) {
        (op::CREATE_TTL, 5 | 6) => Lifetime::Ttl(ttl),
        (op::CREATE_TTL, _) => return None,
        (op::CREATE_CONTAINER, 0..=4) => Lifetime::Container,
        (_, 1 | 3) => Lifetime::Ephemeral,
        // As in ZooKeeper, only the operation makes a container, or these flags in a `multi`.
        (_, 0 | 2 | CONTAINER) => Lifetime::Persistent,
        _ => return None,
    };
    Some(Mode {
        lifetime,
        is_sequential: [2, 3, 6].contains(&flags),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::jute::Output;
    use crate::store::acl;

    /// Found by comparison with ZooKeeper 3.8: `create` with these flags made a container, which
    /// vanished after its children.
    #[test]
    fn a_container_has_its_own_operation_or_is_made_by_flags_in_a_multi() {
        let mut create = Vec::new();
        create.string("/a");
        create.buffer(None);
        create.list([acl::world(acl::ALL)].iter(), |out, acl| acl.write(out));
        create.int(CONTAINER);
        let lifetime = |update: &Update<'_>| match update {
            Update::Create(create) => create.mode.map(|mode| mode.lifetime),
            _ => None,
        };
        fn read(operation: i32, body: &[u8]) -> Result<Update<'_>, Malformed> {
            Update::read(operation, &mut Input(body))
        }
        let (plain, container) = (
            read(op::CREATE, &create).expect("complete"),
            read(op::CREATE_CONTAINER, &create).expect("complete"),
        );
        assert_eq!(lifetime(&plain), Some(Lifetime::Persistent));
        assert_eq!(lifetime(&container), Some(Lifetime::Container));
        let mut multi = Vec::new();
        multi.int(op::CREATE);
        multi.bool(false);
        multi.int(-1);
        multi.extend(&create);
        multi.int(-1);
        multi.bool(true);
        multi.int(-1);
        let Ok(Update::Multi(parts)) = read(op::MULTI, &multi) else {
            panic!("a multi");
        };
        assert_eq!(Vec::from_iter(parts.iter()), [container]);
    }
}
