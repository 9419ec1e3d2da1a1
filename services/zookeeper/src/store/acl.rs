//! Who may do what with a node.

use std::net::IpAddr;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use sha1::{Digest, Sha1};

use crate::protocol::records::{Acl, Code, Edition, Id, Ids};
use crate::store::command::Policy;

pub(crate) const READ: i32 = 1;
pub(crate) const WRITE: i32 = 2;
pub(crate) const CREATE: i32 = 4;
pub(crate) const DELETE: i32 = 8;
pub(crate) const ADMIN: i32 = 16;
pub(crate) const ALL: i32 = 31;

/// The user that every entry of the scheme `sasl` is for.
pub(crate) const SASL_SUPER: &str = "super";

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
            "sasl" if id == SASL_SUPER => true,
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
pub(crate) fn stored(wanted: &[Acl], ids: Ids<'_>, policy: Policy) -> Result<Vec<Acl>, Code> {
    let is_first = policy.edition == Edition::First;
    let mut list: Vec<Acl> = Vec::with_capacity(wanted.len());
    // ZooKeeper keeps an entry that `auth` repeats.
    let mut add = |acl: Acl| {
        if !is_first || !list.contains(&acl) {
            list.push(acl);
        }
    };
    for (at, acl) in wanted.iter().enumerate() {
        if wanted[..at].contains(acl) {
            continue;
        }
        if &*acl.id.scheme != "auth" {
            is_valid(&acl.id, policy)
                .then(|| add(acl.clone()))
                .ok_or(Code::INVALID_ACL)?;
            continue;
        }
        let is_proven =
            |(scheme, _): &(&str, &str)| *scheme != "ip" && (is_first || *scheme != "super");
        let mut own = ids.iter().filter(is_proven).peekable();
        own.peek().ok_or(Code::INVALID_ACL)?;
        own.for_each(|id| {
            add(Acl {
                perms: acl.perms,
                id: id.into(),
            })
        });
    }
    match list.is_empty() {
        true => Err(Code::INVALID_ACL),
        false => Ok(list),
    }
}

fn is_valid(Id { scheme, id }: &Id, policy: Policy) -> bool {
    let count = |text: &str, sign| text.matches(sign).count();
    match (&**scheme, policy.edition) {
        ("world", _) => &**id == "anyone",
        ("digest", Edition::First) => count(id, ':') == 1,
        ("digest", Edition::Second) => count(id.trim_end_matches(':'), ':') == 1,
        ("ip", _) => network(id).is_some(),
        ("x509", _) => id.contains('='),
        // A name without a realm, or `name[/host]@realm`.
        ("sasl", Edition::Second) if policy.accepts_sasl => {
            let parts = id.split_once('@');
            parts.is_none_or(|(name, realm)| count(name, '/') <= 1 && !realm.contains(['@', '/']))
        }
        _ => false,
    }
}

/// The id that `user:password` proves in the scheme `digest`. As in ZooKeeper, any bytes prove one.
pub(crate) fn digest(credentials: &[u8]) -> Id {
    let credentials = String::from_utf8_lossy(credentials);
    let hash = BASE64_STANDARD.encode(Sha1::digest(credentials.as_bytes()));
    Id::new(
        "digest",
        &format!("{}:{hash}", user("digest", &credentials)),
    )
}

/// Who has an id, without what proves it.
pub(crate) fn user<'a>(scheme: &str, id: &'a str) -> &'a str {
    match scheme {
        "digest" => id.split(':').next().unwrap_or_default(),
        _ => id,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::records::OwnedIds;

    #[test]
    fn a_digest_is_that_of_zookeeper() {
        let id = digest(b"super:test");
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
        assert_eq!(
            stored(&[], Ids::NONE, Policy::default()),
            Err(Code::INVALID_ACL)
        );
        assert_eq!(
            stored(std::slice::from_ref(&auth), Ids::NONE, Policy::default()),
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
        let list = stored(
            &[auth.clone(), auth, world(ALL)],
            ids(&own).get(),
            Policy::default(),
        )
        .expect("valid");
        assert_eq!(list.len(), 2);
        assert_eq!(list[0].id, own);
        assert_eq!(check(&list[..1], READ, Ids::NONE), Err(Code::NO_AUTH));
        assert_eq!(check(&list[..1], READ, ids(&own).get()), Ok(()));
        let of_super = ids(&Id::new("super", ""));
        assert_eq!(check(&list[..1], ALL, of_super.get()), Ok(()));
    }

    /// Entries of the first edition are in released logs.
    #[test]
    fn each_edition_keeps_its_own_results() {
        let mut ids = OwnedIds::from(Ids::NONE);
        ids.add(&Id::new("super", ""));
        ids.add(&Id::new("digest", "a:b"));
        for (wanted, first, second) in [
            ("auth ", "super ,digest a:b", "digest a:b"),
            (
                "digest a:b,auth ,auth ",
                "digest a:b,super ",
                "digest a:b,digest a:b",
            ),
            ("digest a:", "digest a:", ""),
            ("digest a:b:", "", "digest a:b:"),
            ("sasl a/h@R", "", "sasl a/h@R"),
            ("sasl a@R@S", "", ""),
        ] {
            let list = |text: &str| -> Vec<Acl> {
                let ids = text.split(',').filter_map(|id| id.split_once(' '));
                ids.map(|id| Acl {
                    perms: ALL,
                    id: id.into(),
                })
                .collect()
            };
            for (edition, expected) in [(Edition::First, first), (Edition::Second, second)] {
                let policy = Policy {
                    edition,
                    accepts_sasl: true,
                    ..Policy::default()
                };
                let found = stored(&list(wanted), ids.get(), policy).unwrap_or_default();
                assert_eq!(found, list(expected), "{wanted} {edition:?}");
            }
        }
    }
}
