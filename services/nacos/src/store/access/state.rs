//! Users, roles and rights, as a function of their changes.

use std::fmt;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use super::permission::{Action, Resource, covers};

/// The administrators' role, whose users may do anything.
pub(crate) const ADMIN: &str = "ROLE_ADMIN";
/// The first user.
pub(crate) const FIRST_USER: &str = "nacos";

/// A text that is not to be seen in logs.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Secret<T>(pub(crate) T);

impl<T> fmt::Debug for Secret<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

/// A permission that all users with a role have.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Permission {
    pub(crate) role: Arc<str>,
    /// `namespace:group:config/…` or `naming/…`, in which `*` stands for any text.
    pub(crate) resource: Arc<str>,
    /// `r`, `w` or `rw`.
    pub(crate) action: Arc<str>,
}

/// A user as a token names it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Login {
    pub(crate) name: String,
    /// The number of earlier users with this name.
    pub(crate) generation: u64,
}

/// The number of retired users with each name.
pub(crate) type Generations = OrdMap<Arc<str>, u64>;

type Hash = Secret<Arc<str>>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Change {
    /// Only if there is none yet.
    SetKey(Secret<[u8; 32]>),
    /// The first user, who gets the role of administrators. Only stored logs of releases before
    /// 0.2.0 have this change.
    AddFirstUser(Hash),
    AddUser {
        name: Arc<str>,
        password: Hash,
    },
    SetPassword {
        name: Arc<str>,
        password: Hash,
    },
    /// Servers propose `RetireUser`, which includes this change.
    RemoveUser(Arc<str>),
    AddRole {
        role: Arc<str>,
        user: Arc<str>,
    },
    /// Removes a role from one user, or from all users.
    RemoveRole {
        role: Arc<str>,
        user: Option<Arc<str>>,
    },
    AddPermission(Permission),
    RemovePermission(Permission),
    /// Removes a user, and ends its tokens permanently.
    RetireUser(Arc<str>),
    /// Makes the first administrator, also if there are users. A user who has its name is retired.
    AddAdmin(Hash),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Answer {
    Done,
    /// With the reason in Nacos's words.
    Refused(String),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct State {
    /// Signs tokens, unless the options have a key.
    pub(crate) key: Option<Secret<[u8; 32]>>,
    /// Names and hashes of passwords.
    pub(crate) users: OrdMap<Arc<str>, Hash>,
    /// Users with their roles.
    pub(crate) roles: OrdSet<(Arc<str>, Arc<str>)>,
    pub(crate) permissions: OrdSet<Permission>,
    /// A snapshot has this field among those of its version 3 (`store/machine.rs`).
    #[serde(skip)]
    pub(crate) generations: Generations,
}

impl State {
    pub(crate) fn apply(&mut self, change: Change) -> Answer {
        match self.try_apply(change) {
            Ok(()) => Answer::Done,
            Err(reason) => Answer::Refused(reason),
        }
    }

    fn try_apply(&mut self, change: Change) -> Result<(), String> {
        match change {
            Change::SetKey(key) => {
                self.key.get_or_insert(key);
            }
            Change::AddFirstUser(password) => {
                if !self.users.is_empty() {
                    return Err("have admin user cannot use it".into());
                }
                self.users.insert(FIRST_USER.into(), password);
                self.roles.insert((FIRST_USER.into(), ADMIN.into()));
            }
            Change::AddUser { name, password } => {
                if self.users.contains_key(&name) {
                    return Err(format!("user '{name}' already exist!"));
                }
                self.users.insert(name, password);
            }
            Change::SetPassword { name, password } => match self.users.get_mut(&name) {
                Some(before) => *before = password,
                None => return Err(format!("user {name} not exist!")),
            },
            Change::RemoveUser(name) => {
                if self.is_admin(&name) {
                    return Err(format!("cannot delete admin: {name}"));
                }
                self.users.remove(&name);
                // A later user with this name begins without rights.
                self.keep_roles(|user, _| *user != name);
            }
            Change::AddRole { role, user } => {
                if !self.users.contains_key(&user) {
                    return Err(format!("user '{user}' not found!"));
                }
                if *role == *ADMIN {
                    return Err(format!("role '{ADMIN}' is not permitted to create!"));
                }
                self.roles.insert((user, role));
            }
            Change::RemoveRole { role, .. } if *role == *ADMIN => {
                return Err(format!("role '{ADMIN}' is not permitted to delete!"));
            }
            Change::RemoveRole { role, user } => self
                .keep_roles(|of, is| *is != role || user.as_ref().is_some_and(|user| user != of)),
            Change::AddPermission(permission) => {
                if !self.roles.iter().any(|(_, role)| *role == permission.role) {
                    return Err(format!("role {} not found!", permission.role));
                }
                self.permissions.insert(permission);
            }
            Change::RemovePermission(permission) => drop(self.permissions.remove(&permission)),
            Change::RetireUser(name) => {
                let existed = self.users.contains_key(&name);
                self.try_apply(Change::RemoveUser(name.clone()))?;
                if existed {
                    *self.generations.entry(name).or_default() += 1;
                }
            }
            Change::AddAdmin(password) => {
                if self.has_admin() {
                    return Err("have admin user cannot use it".into());
                }
                self.try_apply(Change::RetireUser(FIRST_USER.into()))?;
                self.users.insert(FIRST_USER.into(), password);
                self.roles.insert((FIRST_USER.into(), ADMIN.into()));
            }
        }
        Ok(())
    }

    fn keep_roles(&mut self, keep: impl Fn(&Arc<str>, &Arc<str>) -> bool) {
        let kept = self.roles.iter().filter(|(user, role)| keep(user, role));
        self.roles = kept.cloned().collect();
    }

    fn roles_of<'a>(&'a self, user: &'a str) -> impl Iterator<Item = &'a Arc<str>> {
        let roles = self.roles.iter().filter(move |(of, _)| **of == *user);
        roles.map(|(_, role)| role)
    }

    pub(crate) fn generation(&self, user: &str) -> u64 {
        self.generations.get(user).copied().unwrap_or(0)
    }

    /// The login of the user who has this name now.
    pub(crate) fn login(&self, user: &str) -> Login {
        Login {
            name: user.into(),
            generation: self.generation(user),
        }
    }

    /// Whether the user of a login still exists.
    pub(crate) fn is_current(&self, login: &Login) -> bool {
        self.users.contains_key(&*login.name) && self.generation(&login.name) == login.generation
    }

    /// Whether the user of an earlier login may hear of a resource now.
    pub(crate) fn may_hear(&self, login: &Login, resource: &Resource) -> bool {
        self.is_current(login) && self.may(&login.name, Action::Read, resource)
    }

    pub(crate) fn has_admin(&self) -> bool {
        self.roles.iter().any(|(_, role)| **role == *ADMIN)
    }

    pub(crate) fn is_admin(&self, user: &str) -> bool {
        self.roles_of(user).any(|role| **role == *ADMIN)
    }

    pub(crate) fn may(&self, user: &str, action: Action, resource: &Resource) -> bool {
        let mut patterns = self.permitted(user, action);
        self.is_admin(user) || patterns.any(|pattern| covers(pattern, resource))
    }

    /// The resources of the permissions that a user has for an action.
    pub(crate) fn permitted(&self, user: &str, action: Action) -> impl Iterator<Item = &str> {
        let permissions = self.permissions.iter().filter(move |permission| {
            permission.action.contains(action.letter())
                && self.roles_of(user).any(|role| *role == permission.role)
        });
        permissions.map(|permission| &*permission.resource)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn add(state: &mut State, name: &str) {
        let password = Secret("hash".into());
        let name = name.into();
        assert_eq!(
            state.apply(Change::AddUser { name, password }),
            Answer::Done
        );
    }

    #[test]
    fn a_role_gives_its_users_what_it_permits() {
        let mut state = State::default();
        assert_eq!(
            state.apply(Change::AddFirstUser(Secret("hash".into()))),
            Answer::Done
        );
        let again = state.apply(Change::AddFirstUser(Secret("other".into())));
        assert_matches!(again, Answer::Refused(_));
        add(&mut state, "ann");
        let orders = Resource::config("dev", "g", "orders");
        assert!(state.may("nacos", Action::Write, &orders));
        assert!(!state.may("ann", Action::Read, &orders));

        let (role, user): (Arc<str>, Arc<str>) = ("readers".into(), "ann".into());
        let permission = Permission {
            role: role.clone(),
            resource: "dev:*:*".into(),
            action: "r".into(),
        };
        let early = state.apply(Change::AddPermission(permission.clone()));
        assert_eq!(early, Answer::Refused("role readers not found!".into()));
        state.apply(Change::AddRole {
            role: role.clone(),
            user: user.clone(),
        });
        state.apply(Change::AddPermission(permission));
        assert!(state.may("ann", Action::Read, &orders));
        assert!(!state.may("ann", Action::Write, &orders));

        state.apply(Change::RemoveUser(user));
        add(&mut state, "ann");
        assert!(!state.may("ann", Action::Read, &orders));
    }

    #[test]
    fn administrators_stay() {
        let mut state = State::default();
        state.apply(Change::AddFirstUser(Secret("hash".into())));
        let (role, user) = (ADMIN.into(), None);
        for change in [
            Change::RemoveUser(FIRST_USER.into()),
            Change::RemoveRole { role, user },
        ] {
            assert_matches!(state.apply(change), Answer::Refused(_));
        }
        assert!(state.is_admin(FIRST_USER));
    }

    #[test]
    fn secrets_are_not_printed() {
        let change = Change::AddFirstUser(Secret("hash".into()));
        assert_eq!(format!("{change:?}"), "AddFirstUser(…)");
    }

    #[test]
    fn a_snapshot_keeps_the_tokens_of_a_retired_user_invalid() {
        use crate::store::{machine, version::Version};

        let mut all = machine::State {
            version: Version::OVERRIDES,
            ..Default::default()
        };
        add(&mut all.access, "ann");
        let old = all.access.login("ann");
        all.access.apply(Change::RetireUser("ann".into()));
        add(&mut all.access, "ann");
        let mut bytes = Vec::new();
        all.write_to(&mut bytes).expect("in memory");
        let restored = machine::State::read_from(&bytes).expect("valid").access;
        assert!(!restored.is_current(&old) && restored.is_current(&all.access.login("ann")));
    }
}
