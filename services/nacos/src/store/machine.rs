//! The state machine: applies the changes in the order of the log, and notifies the clients that
//! wait for them.

use std::io;
use std::sync::{Arc, RwLockReadGuard, RwLockWriteGuard};

use common::lock::RwLock;
use common::quota::{self, Quota, Usage};
use ringraft::machine::{Service, StateDigest};
use ringraft::{Batch, CapturedState, Entry, Index, StateMachine};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::command::Change;
use super::conditional::DataKeys;
use super::config::interning::with_interning;
use super::config::state::News;
use super::feed::Feed;
use super::naming::service::ServiceKey;
use super::version::{SHARED_SETTINGS, Version};
use super::{access, config, locks, login_scopes, naming, raftcore, servers};
use crate::digest;
use crate::options::AtomicLoginScope;

/// Begins the reply to a refused change, before the text for the client. No answer has so many
/// variants that it begins with this byte.
pub(crate) const REFUSED: u8 = 0xff;

/// All that the servers have in common. A clone costs nothing.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct State {
    pub(crate) config: config::State,
    pub(crate) naming: naming::State,
    pub(crate) data: raftcore::State,
    pub(crate) access: access::State,
    pub(crate) servers: servers::State,
    pub(crate) version: Version,
    pub(crate) data_keys: DataKeys,
    pub(crate) locks: locks::State,
    /// `Some` from the version [`SHARED_SETTINGS`] of the commands on. A snapshot then ends with
    /// it, and with the details in the history if there are any.
    #[serde(skip)]
    pub(crate) settings: Option<Settings>,
}

/// The settings that the servers share.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub(crate) login_scopes: login_scopes::State,
    #[serde(serialize_with = "write_quota", deserialize_with = "read_quota")]
    pub(super) quota: Quota,
}

fn write_quota<S: Serializer>(quota: &Quota, to: S) -> Result<S::Ok, S::Error> {
    let mut bytes = Vec::new();
    quota.encode(&mut bytes);
    bytes.serialize(to)
}

fn read_quota<'de, D: Deserializer<'de>>(from: D) -> Result<Quota, D::Error> {
    let bytes = Vec::<u8>::deserialize(from)?;
    Quota::read(&mut &bytes[..]).map_err(serde::de::Error::custom)
}

/// The state in a snapshot of version 1.
#[derive(Deserialize)]
struct Version1 {
    config: config::State,
    naming: naming::state::Version1,
    data: raftcore::State,
    access: access::State,
    servers: servers::State,
}

/// The data that a snapshot of version 3 has after the state of version 2.
#[derive(Serialize, Deserialize)]
struct Version3 {
    naming: naming::state::Version3,
    generations: access::state::Generations,
}

/// Begins a snapshot of version 3. No number of postcard is so long, so no snapshot of version 2
/// begins like this. [`Service::version`] is 2 for both.
const VERSION_3: &[u8] = b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\x03";

impl State {
    /// Writes a snapshot in the format that belongs to the state's version.
    pub(super) fn write_to(&self, mut to: impl io::Write) -> io::Result<()> {
        let written = if self.version < Version::OVERRIDES {
            postcard::to_io(self, to)
        } else {
            to.write_all(VERSION_3)?;
            let added = Version3 {
                naming: self.naming.version3(),
                generations: self.access.generations.clone(),
            };
            match &self.settings {
                Some(settings) => match &*self.config.history().details() {
                    [] => postcard::to_io(&(self, added, settings), to),
                    details => postcard::to_io(&(self, added, settings, details), to),
                },
                None => postcard::to_io(&(self, added), to),
            }
        };
        written.map_err(io::Error::other)?.flush()
    }

    /// Reads a snapshot of version 2 or 3.
    pub(super) fn read_from(bytes: &[u8]) -> postcard::Result<Self> {
        let Some(bytes) = bytes.strip_prefix(VERSION_3) else {
            return postcard::from_bytes(bytes);
        };
        let ((mut state, added), rest) = postcard::take_from_bytes::<(Self, Version3)>(bytes)?;
        if !rest.is_empty() {
            let (settings, rest) = postcard::take_from_bytes(rest)?;
            state.settings = Some(settings);
            let details = match rest {
                [] => Vec::new(),
                rest => postcard::from_bytes(rest)?,
            };
            state.config.keep_details(details);
        }
        state.naming.restore_version3(added.naming);
        state.access.generations = added.generations;
        Ok(state)
    }

    /// Differs if the state does.
    pub(crate) fn digest(&self) -> u64 {
        let Self {
            config,
            naming,
            data,
            access,
            servers,
            version,
            data_keys,
            locks,
            settings,
        } = self;
        let sums = (data.sum, data_keys.sum, locks.sum);
        // Servers of all releases compare this digest, so an empty map must add nothing to it.
        let retired = access
            .generations
            .iter()
            .fold(0, |sum, it| sum ^ digest::hash(&it));
        retired
            ^ settings.as_ref().map_or(0, digest::hash)
            ^ digest::hash(&(
                config.digest(),
                naming.digest(),
                sums,
                access,
                servers,
                version,
            ))
    }
}

/// The state as this server has applied it, and those who wait for changes of it.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    state: RwLock<State>,
    pub(crate) listeners: config::Listeners,
    pub(crate) feed: Feed,
    /// The widest scope in the state.
    pub(crate) login_scope: AtomicLoginScope,
    pub(crate) usage: Usage,
}

impl Shared {
    /// The state now. Changes wait meanwhile: clone what takes long to read.
    pub(crate) fn state(&self) -> RwLockReadGuard<'_, State> {
        // A panic in `apply` stops the node.
        self.state.read()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Machine {
    shared: Arc<Shared>,
}

impl Machine {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self { shared }
    }

    #[cfg(test)]
    pub(crate) fn state(&self) -> RwLockReadGuard<'_, State> {
        self.shared.state()
    }

    fn execute(&self, entry: &Entry<'_>, reply: &mut Vec<u8>) -> io::Result<()> {
        // An unreadable change has no answer, which its proposer reports.
        let Ok(change) = postcard::from_bytes::<Change>(entry.command) else {
            return Ok(());
        };
        let time_ms = entry.time_us / 1_000;
        // Readers see a change before its answer is sent.
        let mut state = self.shared.state.write();
        if let Err(exceeded) = state.check_quota(&change, time_ms) {
            reply.push(REFUSED);
            reply.extend_from_slice(exceeded.to_string().as_bytes());
            return Ok(());
        }
        // The version decides whether a snapshot has the effect of this change.
        if change.needs_overrides() {
            state.version = state.version.max(Version::OVERRIDES);
        }
        match change {
            // An earlier release cannot read these changes, and gives no answer either.
            Change::ConfigIf(_) | Change::NamingIf(_) if state.settings.is_none() => Ok(()),
            Change::Config(change) => {
                self.change_configs(state, reply, |configs, _| configs.apply(change, time_ms))
            }
            Change::PublishIf(change) => self.change_configs(state, reply, |configs, data_keys| {
                change.apply(configs, data_keys, time_ms)
            }),
            Change::ConfigIf(change) => self.change_configs(state, reply, |configs, data_keys| {
                change.apply(configs, data_keys, time_ms)
            }),
            Change::Naming(change) => self.change_naming(state, reply, |naming| {
                naming.apply_and_list(change, time_ms)
            }),
            Change::NamingIf(change) => {
                self.change_naming(state, reply, |naming| change.apply(naming, time_ms))
            }
            Change::Datum(change) => {
                let answer = state.data.apply(change);
                write(&answer, reply)
            }
            Change::Access(change) => write(&state.access.apply(change), reply),
            Change::Server(change) => {
                state.servers.apply(change);
                write(&raftcore::Done::Done, reply)
            }
            Change::Version(version) => {
                state.version = state.version.max(version);
                Ok(())
            }
            Change::Lock(change) => write(&state.locks.apply(change, time_ms), reply),
            Change::Quota(change) => {
                let (bytes, change) = (state.bytes(), quota::Change::decode(&change));
                if let Some((settings, change)) = state.settings.as_mut().zip(change) {
                    settings.quota.apply(change, bytes);
                    self.shared.usage.set_quota(&settings.quota);
                }
                Ok(())
            }
            Change::LoginScope(change) => {
                // An earlier release cannot read this change, and gives no answer either.
                let Some(settings) = &mut state.settings else {
                    return Ok(());
                };
                settings.login_scopes.apply(change);
                self.shared.login_scope.set(settings.login_scopes.widest());
                write(&raftcore::Done::Done, reply)
            }
        }
    }

    fn change_configs(
        &self,
        mut state: RwLockWriteGuard<'_, State>,
        reply: &mut Vec<u8>,
        apply: impl FnOnce(&mut config::State, &mut DataKeys) -> (config::Answer, News),
    ) -> io::Result<()> {
        let State {
            config, data_keys, ..
        } = &mut *state;
        let (answer, news) = apply(config, data_keys);
        data_keys.follow(&news);
        state.limit_history();
        drop(state);
        self.shared.listeners.tell(&news);
        let keys = news.iter().map(|(key, _)| key.clone());
        self.shared.feed.add(|all| all.configs.extend(keys));
        write(&answer, reply)
    }

    fn change_naming(
        &self,
        mut state: RwLockWriteGuard<'_, State>,
        reply: &mut Vec<u8>,
        apply: impl FnOnce(&mut naming::State) -> (naming::Answer, Vec<ServiceKey>),
    ) -> io::Result<()> {
        let (answer, services) = apply(&mut state.naming);
        drop(state);
        self.shared.feed.add(|all| all.services.extend(services));
        write(&answer, reply)
    }

    fn replace(&self, state: State) {
        let shared = &self.shared;
        let settings = state.settings.clone().unwrap_or_default();
        shared.login_scope.set(settings.login_scopes.widest());
        shared.usage.set_quota(&settings.quota);
        shared.usage.set_used_bytes(state.bytes());
        *shared.state.write() = state;
        shared.listeners.compare_all(&shared.state().config);
        shared.feed.add(|all| all.is_everything = true);
    }
}

fn read<T>(
    from: &mut dyn io::Read,
    decode: impl Fn(&[u8]) -> postcard::Result<T>,
) -> io::Result<T> {
    let mut bytes = Vec::new();
    from.read_to_end(&mut bytes)?;
    with_interning(|| decode(&bytes)).map_err(io::Error::other)
}

fn write(answer: &impl Serialize, reply: &mut Vec<u8>) -> io::Result<()> {
    postcard::to_io(answer, reply)
        .map(drop)
        .map_err(io::Error::other)
}

impl StateMachine for Machine {
    fn housekeeping(&self) -> Vec<Vec<u8>> {
        Change::HOUSEKEEPING.iter().map(|it| it.to_vec()).collect()
    }

    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, reply)) = batch.next() {
            self.execute(&entry, reply)?;
        }
        self.shared
            .usage
            .set_used_bytes(self.shared.state().bytes());
        Ok(())
    }

    fn newest_version(&self) -> u16 {
        SHARED_SETTINGS
    }

    fn version_in_force(&self) -> u16 {
        match self.shared.state().settings {
            Some(_) => SHARED_SETTINGS,
            None => 0,
        }
    }

    fn upgrade(&mut self, _: u16, _: Index) -> io::Result<()> {
        let mut state = self.shared.state.write();
        // Only a snapshot of this version has the settings.
        state.version = state.version.max(Version::OVERRIDES);
        state.settings = Some(Settings::default());
        state.config.keep_details(Vec::new());
        Ok(())
    }

    /// Reads go to the shared state; this only awaits that it is new enough.
    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let state = self.shared.state().clone();
        Ok(Box::new(move |to| state.write_to(io::BufWriter::new(to))))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        self.replace(read(from, State::read_from)?);
        Ok(())
    }

    fn migrate(&mut self, _: u16, from: &mut dyn io::Read) -> io::Result<()> {
        let old: Version1 = read(from, |bytes| postcard::from_bytes(bytes))?;
        self.replace(State {
            config: old.config,
            naming: old.naming.into(),
            data: old.data,
            access: old.access,
            servers: old.servers,
            ..State::default()
        });
        Ok(())
    }

    fn digest(&self) -> io::Result<StateDigest> {
        Ok(StateDigest {
            version: digest::VERSION,
            value: self.shared.state().digest(),
        })
    }

    fn service(&self) -> Service {
        Service {
            name: "nacos",
            version: 2,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_has_the_details_of_the_removals_since_the_upgrade() {
        use crate::store::config::content::{Content, Kind};
        use crate::store::config::key::Key;
        use crate::store::config::state::{Change, Policy, Publish, Target};

        let publish_and_remove = |configs: &mut config::State| {
            let publish = Publish {
                key: Key::new("", "g", "a"),
                target: Target::Everybody,
                content: Content::new("1"),
                kind: Kind::Yaml,
                description: Default::default(),
                source: Default::default(),
                policy: Policy::Abort,
            };
            let remove = Change::Remove {
                key: publish.key.clone(),
                target: Target::Everybody,
                source: Default::default(),
            };
            configs.apply(Change::Publish(Box::new(publish)), 0);
            configs.apply(remove, 0);
        };
        let mut machine = Machine::default();
        publish_and_remove(&mut machine.shared.state.write().config);
        machine
            .upgrade(1, Index::default())
            .expect("it cannot fail");
        for expected in [&[][..], &[(4, Kind::Yaml)]] {
            let mut bytes = Vec::new();
            machine.state().write_to(&mut bytes).expect("in memory");
            machine.restore(&mut &*bytes).expect("it was written");
            let details = machine.state().config.history().details();
            let kinds = Vec::from_iter(details.iter().map(|(number, it)| (*number, it.kind)));
            assert_eq!(kinds, expected);
            publish_and_remove(&mut machine.shared.state.write().config);
        }
    }

    #[test]
    fn equal_contents_of_a_snapshot_share_their_memory() {
        use crate::store::config::content::Content;
        let written = ["a", "b", "a"].map(Content::new);
        let bytes = postcard::to_stdvec(&written).expect("memory takes it");
        let restored: [Content; 3] =
            read(&mut &*bytes, |it| postcard::from_bytes(it)).expect("valid");
        assert_eq!(restored, written);
        assert_eq!(
            restored.each_ref().map(|it| Arc::strong_count(&it.text)),
            [2, 1, 2]
        );
    }
}
