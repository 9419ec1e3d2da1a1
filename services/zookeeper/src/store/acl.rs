//! Who may do what with a node.

use std::net::IpAddr;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use sha1::{Digest, Sha1};

use crate::protocol::records::{Acl, Code, Id, Ids};

pub(crate) const READ: i32 = 1;
pub(crate) const WRITE: i32 = 2;
pub(crate) const CREATE: i32 = 4;
pub(crate) const DELETE: i32 = 8;
pub(crate) const ADMIN: i32 = 16;
pub(crate) const ALL: i32 = 31;

/// Everybody may do this.
pub(crate) fn world(perms: i32) -> Acl {
    let id = Id::new("world", "anyone");
    Acl { perms, id }
}

/// Whether someone with these ids may do one of `perms`.
pub(crate) fn check(acl: &[Acl], perms: i32, ids: Ids<'_>) -> Result<(), Code> {
    let is_allowed = acl.is_empty()
        || acl.iter().any(|acl| {
            let is_meant = || ids.iter().any(|id| matches(&acl.id, id));
            acl.perms & perms != 0 && (&*acl.id.scheme == "world" || is_meant())
        })
        || ids.iter().any(|(scheme, _)| scheme == "super");
    is_allowed.then_some(()).ok_or(Code::NO_AUTH)
}

fn matches(wanted: &Id, (scheme, id): (&str, &str)) -> bool {
    &*wanted.scheme == scheme
        && match scheme {
            "ip" => is_in_network(id, &wanted.id),
            _ => &*wanted.id == id,
        }
}

/// An address with the number of bits that count: `10.0.0.0/8`.
fn network(text: &str) -> Option<(IpAddr, u32)> {
    let (addr, bits) = match text.split_once('/') {
        Some((addr, bits)) => (addr.parse().ok()?, Some(bits.parse().ok()?)),
        None => (text.parse().ok()?, None),
    };
    let most = if matches!(addr, IpAddr::V4(_)) {
        32
    } else {
        128
    };
    let bits = bits.unwrap_or(most);
    (bits <= most).then_some((addr, bits))
}

fn is_in_network(addr: &str, wanted: &str) -> bool {
    let (Some((addr, _)), Some((wanted, bits))) = (network(addr), network(wanted)) else {
        return false;
    };
    let differing = match (addr, wanted) {
        (IpAddr::V4(one), IpAddr::V4(other)) => (one.to_bits() ^ other.to_bits()).leading_zeros(),
        (IpAddr::V6(one), IpAddr::V6(other)) => (one.to_bits() ^ other.to_bits()).leading_zeros(),
        _ => return false,
    };
    differing >= bits
}

/// The list as it is stored: without duplicates, and with the ids of the caller in place of the scheme `auth`.
pub(crate) fn stored(wanted: &[Acl], ids: Ids<'_>) -> Result<Vec<Acl>, Code> {
    let mut list: Vec<Acl> = Vec::with_capacity(wanted.len());
    let mut add = |acl: Acl| {
        if !list.contains(&acl) {
            list.push(acl);
        }
    };
    for acl in wanted {
        let Acl { perms, id } = acl;
        let is_valid = match &*id.scheme {
            "world" => &*id.id == "anyone",
            "auth" => {
                let mut own = ids.iter().filter(|(scheme, _)| *scheme != "ip").peekable();
                let has_any = own.peek().is_some();
                for (scheme, id) in own {
                    let (perms, id) = (*perms, Id::new(scheme, id));
                    add(Acl { perms, id });
                }
                match has_any {
                    true => continue,
                    false => false,
                }
            }
            "digest" => id.id.matches(':').count() == 1,
            "ip" => network(&id.id).is_some(),
            "x509" => id.id.contains('='),
            _ => false,
        };
        if !is_valid {
            return Err(Code::INVALID_ACL);
        }
        add(acl.clone());
    }
    match list.is_empty() {
        true => Err(Code::INVALID_ACL),
        false => Ok(list),
    }
}

/// The id that `user:password` proves in the scheme `digest`.
pub(crate) fn digest(credentials: &str) -> Option<Id> {
    let (user, _) = credentials.split_once(':')?;
    let hash = BASE64_STANDARD.encode(Sha1::digest(credentials));
    Some(Id::new("digest", &format!("{user}:{hash}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::records::OwnedIds;

    #[test]
    fn a_digest_is_that_of_zookeeper() {
        let id = digest("super:test").expect("credentials");
        assert_eq!(&*id.id, "super:D/InIHSb7yEEbrWz8b9l71RjZJU=");
    }

    #[test]
    fn networks_are_compared_by_their_bits() {
        assert!(is_in_network("10.1.2.3", "10.0.0.0/8"));
        assert!(!is_in_network("11.1.2.3", "10.0.0.0/8"));
        assert!(is_in_network("::1", "::1"));
        assert!(!is_in_network("::1", "127.0.0.1"));
        assert!(network("10.0.0.0/33").is_none());
    }

    #[test]
    fn a_list_is_checked_and_expanded() {
        let auth = Acl {
            perms: READ,
            id: Id::new("auth", ""),
        };
        assert_eq!(stored(&[], Ids::NONE), Err(Code::INVALID_ACL));
        assert_eq!(
            stored(std::slice::from_ref(&auth), Ids::NONE),
            Err(Code::INVALID_ACL)
        );
        let ids = |id: &Id| {
            let mut ids = OwnedIds::from(Ids::NONE);
            ids.add(id);
            ids.add(id);
            assert_eq!(ids.get().iter().count(), 1, "the second is the same");
            ids
        };
        let own = Id::new("digest", "a:b");
        let list = stored(&[auth.clone(), auth, world(ALL)], ids(&own).get()).expect("valid");
        assert_eq!(list.len(), 2);
        assert_eq!(list[0].id, own);
        assert_eq!(check(&list[..1], READ, Ids::NONE), Err(Code::NO_AUTH));
        assert_eq!(check(&list[..1], READ, ids(&own).get()), Ok(()));
        let of_super = ids(&Id::new("super", ""));
        assert_eq!(check(&list[..1], ALL, of_super.get()), Ok(()));
    }
}
