//! The commands in the log. A later version must still read what an earlier one has written: new
//! variants go to the end.

use common::quota;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::checked::{ConfigIf, NamingIf};
use super::conditional::PublishIf;
use super::version::Version;
use super::{access, config, locks, login_scopes, naming, raftcore, servers};

/// A change of the state.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Change {
    Config(config::Change),
    Naming(naming::Change),
    Datum(raftcore::Change),
    Access(access::Change),
    Server(servers::Change),
    Version(Version),
    PublishIf(PublishIf),
    Lock(locks::Change),
    /// Needs version 1 of the commands, like all that follow.
    LoginScope(login_scopes::Change),
    /// An encoded [`quota::Change`].
    Quota(Vec<u8>),
    ConfigIf(ConfigIf),
    NamingIf(NamingIf),
}

impl Change {
    /// The first bytes of the changes that the servers propose by themselves.
    pub(crate) const HOUSEKEEPING: &[&[u8]] = &[&[3, 10], &[4], &[5], &[8], &[9]];

    /// Whether only a snapshot of [`Version::OVERRIDES`] holds the effect of this change.
    pub(crate) fn needs_overrides(&self) -> bool {
        match self {
            Self::Naming(change) => change.needs_overrides(),
            Self::Access(access::Change::RetireUser(_) | access::Change::AddAdmin(_)) => true,
            _ => false,
        }
    }
}

/// A change of one part of the state, with an answer of its own type.
pub(crate) trait Proposal: Into<Change> {
    type Answer: Serialize + DeserializeOwned;
}

impl From<config::Change> for Change {
    fn from(change: config::Change) -> Self {
        Self::Config(change)
    }
}

impl Proposal for config::Change {
    type Answer = config::Answer;
}

impl From<naming::Change> for Change {
    fn from(change: naming::Change) -> Self {
        Self::Naming(change)
    }
}

impl Proposal for naming::Change {
    type Answer = naming::Answer;
}

impl From<raftcore::Change> for Change {
    fn from(change: raftcore::Change) -> Self {
        Self::Datum(change)
    }
}

impl Proposal for raftcore::Change {
    type Answer = raftcore::Done;
}

impl From<access::Change> for Change {
    fn from(change: access::Change) -> Self {
        Self::Access(change)
    }
}

impl Proposal for access::Change {
    type Answer = access::Answer;
}

impl From<servers::Change> for Change {
    fn from(change: servers::Change) -> Self {
        Self::Server(change)
    }
}

impl Proposal for servers::Change {
    type Answer = raftcore::Done;
}

impl From<PublishIf> for Change {
    fn from(change: PublishIf) -> Self {
        Self::PublishIf(change)
    }
}

impl Proposal for PublishIf {
    type Answer = config::Answer;
}

impl From<ConfigIf> for Change {
    fn from(change: ConfigIf) -> Self {
        Self::ConfigIf(change)
    }
}

impl Proposal for ConfigIf {
    type Answer = config::Answer;
}

impl From<NamingIf> for Change {
    fn from(change: NamingIf) -> Self {
        Self::NamingIf(change)
    }
}

impl Proposal for NamingIf {
    type Answer = naming::Answer;
}

impl From<locks::Change> for Change {
    fn from(change: locks::Change) -> Self {
        Self::Lock(change)
    }
}

impl Proposal for locks::Change {
    type Answer = locks::Answer;
}

impl From<login_scopes::Change> for Change {
    fn from(change: login_scopes::Change) -> Self {
        Self::LoginScope(change)
    }
}

impl Proposal for login_scopes::Change {
    type Answer = raftcore::Done;
}

impl From<quota::Change> for Change {
    fn from(change: quota::Change) -> Self {
        let mut bytes = Vec::new();
        change.encode(&mut bytes);
        Self::Quota(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn housekeeping_names_the_changes_that_servers_propose_by_themselves() {
        let addresses = servers::Addresses {
            clients: "a:1".into(),
            raft: "a:2".into(),
        };
        let own = [
            access::Change::AddAdmin(access::state::Secret("hash".into())).into(),
            Change::Server(servers::Change(1, addresses)),
            Change::Version(Version::OVERRIDES),
            Change::LoginScope(login_scopes::Change {
                server: 1,
                scope: None,
            }),
            Change::Quota(Vec::new()),
        ];
        assert_eq!(own.len(), Change::HOUSEKEEPING.len());
        for (change, first_bytes) in own.iter().zip(Change::HOUSEKEEPING) {
            let command = postcard::to_stdvec(change).expect("it is small");
            assert!(command.starts_with(first_bytes), "{change:?}");
        }
    }
}
