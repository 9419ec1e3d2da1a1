//! Access control: the permissions of clients on a node.

use std::collections::HashSet;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use sha1::{Digest, Sha1};

use crate::protocol::records::{Acl, Code, Edition, Id, Ids, WantedAcl};
use crate::store::access_list::{AccessList, Network};
use crate::store::command::Policy;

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
pub(crate) fn check(acl: &AccessList, perms: i32, ids: Ids<'_>) -> Result<(), Code> {
    acl.allows(perms, ids).then_some(()).ok_or(Code::NO_AUTH)
}

/// Checks the list of a request, without an allocation.
pub(crate) fn validate(wanted: WantedAcl<'_>, ids: Ids<'_>, policy: Policy) -> Result<(), Code> {
    let mut has_login = None;
    let are_valid = wanted.iter().all(|(_, scheme, id)| match scheme {
        "auth" => *has_login.get_or_insert_with(|| proven(ids, policy.edition).next().is_some()),
        _ => is_valid(scheme, id, policy),
    });
    (are_valid && wanted.count > 0)
        .then_some(())
        .ok_or(Code::INVALID_ACL)
}

/// A valid list as it is stored: without duplicates, and with the ids of the caller in place of the
/// scheme `auth`.
pub(crate) fn stored(wanted: WantedAcl<'_>, ids: Ids<'_>, edition: Edition) -> Vec<Acl> {
    let (mut list, mut seen) = (Vec::with_capacity(wanted.count), HashSet::new());
    let mut own: Option<Vec<Id>> = None;
    for (perms, scheme, id) in wanted.iter() {
        if wanted.count > 1 && !seen.insert((perms, scheme, id)) {
            continue;
        }
        let entry = |id| Acl { perms, id };
        if scheme == "auth" {
            let own = own.get_or_insert_with(|| proven(ids, edition).map(Id::from).collect());
            list.extend(own.iter().cloned().map(entry));
        } else {
            list.push(entry(Id::new(scheme, id)));
        }
    }
    // ZooKeeper keeps an entry that `auth` repeats.
    if edition == Edition::First && own.is_some() {
        let mut seen = HashSet::new();
        list.retain(|entry| seen.insert(entry.clone()));
    }
    list
}

/// The ids that the scheme `auth` stands for.
pub(super) fn proven(ids: Ids<'_>, edition: Edition) -> impl Iterator<Item = (&str, &str)> {
    let is_first = edition == Edition::First;
    ids.iter()
        .filter(move |(scheme, _)| *scheme != "ip" && (is_first || *scheme != "super"))
}

fn is_valid(scheme: &str, id: &str, policy: Policy) -> bool {
    let count = |text: &str, sign| text.matches(sign).count();
    match (scheme, policy.edition) {
        ("world", _) => id == "anyone",
        ("digest", Edition::First) => count(id, ':') == 1,
        ("digest", Edition::Second) => count(id.trim_end_matches(':'), ':') == 1,
        ("ip", _) => Network::parse(id).is_some(),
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

/// Returns the user name in an id, without the hash of the password.
pub(crate) fn user<'a>(scheme: &str, id: &'a str) -> &'a str {
    match scheme {
        "digest" => id.split(':').next().unwrap_or_default(),
        _ => id,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::jute::{Input, Output};
    use crate::protocol::records::OwnedIds;

    fn stored(wanted: &[Acl], ids: Ids<'_>, policy: Policy) -> Result<Vec<Acl>, Code> {
        let mut encoded = Vec::new();
        encoded.list(wanted.iter(), |out, entry| entry.write(out));
        let wanted = WantedAcl::read(&mut Input(&encoded))?;
        validate(wanted, ids, policy).map(|()| super::stored(wanted, ids, policy.edition))
    }

    #[test]
    fn a_digest_is_that_of_zookeeper() {
        let id = digest(b"super:test");
        assert_eq!(&*id.id, "super:D/InIHSb7yEEbrWz8b9l71RjZJU=");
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
        let first = list[..1].to_vec().into();
        assert_eq!(check(&first, READ, Ids::NONE), Err(Code::NO_AUTH));
        assert_eq!(check(&first, READ, ids(&own).get()), Ok(()));
        let of_super = ids(&Id::new("super", ""));
        assert_eq!(check(&first, ALL, of_super.get()), Ok(()));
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
