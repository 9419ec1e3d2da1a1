//! The configurations and namespaces, as a function of their changes.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use imbl::{HashMap, OrdMap};
use serde::{Deserialize, Serialize};

use super::content::{Content, Kind};
use super::description::Description;
use super::history::{Details, History, NumberedDetails, Operation, Record};
use super::index::Index;
use super::key::Key;
use super::source::{Source, in_order};
use crate::digest::{Sum, hash};

/// A configuration with its content for everybody.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Config {
    pub(crate) id: u64,
    pub(crate) content: Content,
    pub(crate) kind: Kind,
    pub(crate) description: Description,
    pub(crate) created_by: Source,
    pub(crate) created_ms: u64,
    pub(crate) modified_ms: u64,
}

impl Config {
    /// Publishes another content, and returns the old one. What the new description leaves out
    /// stays.
    fn replace(
        &mut self,
        content: Content,
        kind: Kind,
        description: Description,
        time_ms: u64,
    ) -> Content {
        let Description {
            app_name,
            desc,
            usage,
            effect,
            schema,
            tags,
        } = description;
        let is = &mut self.description;
        if app_name.is_some() {
            is.app_name = app_name;
        }
        for (is, new) in [
            (&mut is.desc, desc),
            (&mut is.usage, usage),
            (&mut is.effect, effect),
            (&mut is.schema, schema),
            (&mut is.tags, tags),
        ] {
            if new.is_some() {
                *is = new;
            }
        }
        self.kind = kind;
        self.modified_ms = time_ms;
        mem::replace(&mut self.content, content)
    }
}

/// A content for some clients.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Variant {
    pub(crate) content: Content,
    pub(crate) modified_ms: u64,
}

/// All that is published under one name.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Published {
    pub(crate) main: Option<Config>,
    /// For clients that name this tag.
    pub(crate) tags: BTreeMap<String, Variant>,
    pub(crate) beta: Option<Box<Beta>>,
    /// The number of its last change in the history; 0 without one.
    pub(super) last_change: u64,
}

/// A content that is tried on some clients first.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Beta {
    /// The addresses of the clients, separated by commas.
    pub(crate) ips: String,
    pub(crate) variant: Variant,
    pub(crate) app_name: Option<Arc<str>>,
}

/// The content that a client gets, of those under one name.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Selected<'a> {
    Main(&'a Config),
    Tag(&'a str, &'a Variant),
    Beta(&'a Variant),
}

impl<'a> Selected<'a> {
    pub(crate) fn content(self) -> &'a Content {
        match self {
            Self::Main(config) => &config.content,
            Self::Tag(_, variant) | Self::Beta(variant) => &variant.content,
        }
    }

    pub(crate) fn modified_ms(self) -> u64 {
        match self {
            Self::Main(config) => config.modified_ms,
            Self::Tag(_, variant) | Self::Beta(variant) => variant.modified_ms,
        }
    }
}

impl Published {
    /// The content for a client at this address, which names this tag.
    pub(crate) fn select(&self, ip: &str, tag: Option<&str>) -> Option<Selected<'_>> {
        let beta = self.beta.as_ref();
        if let Some(beta) = beta.filter(|beta| beta.ips.split(',').any(|is| is.trim() == ip)) {
            return Some(Selected::Beta(&beta.variant));
        }
        let tagged = tag.and_then(|tag| self.tags.get_key_value(tag));
        match tagged {
            Some((tag, variant)) => Some(Selected::Tag(tag, variant)),
            None => self.main.as_ref().map(Selected::Main),
        }
    }

    fn is_empty(&self) -> bool {
        self.main.is_none() && self.tags.is_empty() && self.beta.is_none()
    }

    fn publish(&mut self, publish: Publish, time_ms: u64, ids: &mut Ids, history: &mut History) {
        let Publish {
            key,
            target,
            content,
            kind,
            description,
            source,
            policy: _,
        } = publish;
        let variant = |content| Variant {
            content,
            modified_ms: time_ms,
        };
        match target {
            Target::Everybody => {
                let (operation, config, content, app_name) = match &mut self.main {
                    Some(config) => {
                        let app_name = config.description.app_name.clone();
                        let old = config.replace(content, kind, description, time_ms);
                        (Operation::Update, config.id, old, app_name)
                    }
                    None => {
                        let config = self.main.insert(Config {
                            id: ids.next(&key),
                            content,
                            kind,
                            description,
                            created_by: source.clone(),
                            created_ms: time_ms,
                            modified_ms: time_ms,
                        });
                        // Its first content.
                        let app_name = config.description.app_name.clone();
                        (Operation::Insert, 0, config.content.clone(), app_name)
                    }
                };
                self.last_change = history.add(Record {
                    key,
                    config,
                    operation,
                    content,
                    app_name,
                    source,
                    time_ms,
                    before: self.last_change,
                    details: None,
                });
            }
            Target::Tag(tag) => {
                self.tags.insert(tag, variant(content));
            }
            Target::Beta(ips) => {
                self.beta = Some(Box::new(Beta {
                    ips,
                    variant: variant(content),
                    app_name: description.app_name,
                }));
            }
        }
    }
}

/// The clients whose content a change concerns.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Target {
    Everybody,
    Tag(String),
    /// The addresses, when it is published.
    Beta(String),
}

/// An import's policy for a configuration that exists already.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Policy {
    Abort,
    Skip,
    Overwrite,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Publish {
    pub(crate) key: Key,
    pub(crate) target: Target,
    pub(crate) content: Content,
    pub(crate) kind: Kind,
    pub(crate) description: Description,
    pub(crate) source: Source,
    pub(crate) policy: Policy,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Change {
    Publish(Box<Publish>),
    Remove {
        key: Key,
        target: Target,
        source: Source,
    },
    RemoveIds {
        ids: Vec<u64>,
        source: Source,
    },
    AddNamespace {
        id: Arc<str>,
        namespace: Namespace,
    },
    EditNamespace {
        id: Arc<str>,
        namespace: Namespace,
    },
    RemoveNamespace {
        id: Arc<str>,
    },
}

/// Whether the change was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Answer {
    Done,
    /// The target of the change exists already, or does not exist.
    Refused,
    /// The condition at this position of a checked change does not hold.
    Conflict(u32),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Namespace {
    pub(crate) name: String,
    pub(crate) description: Option<String>,
}

/// A name under which something was published or removed, with what is there now.
pub(crate) type News = Vec<(Key, Option<Arc<Published>>)>;

/// A name is found by its hash. Only a configuration that is created or removed is looked for in
/// the ordered index.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Stored")]
pub(crate) struct State {
    #[serde(serialize_with = "in_order")]
    published: HashMap<Key, Arc<Published>>,
    ids: Ids,
    history: History,
    namespaces: OrdMap<Arc<str>, Namespace>,
    /// The sum of the hashes of `published`.
    #[serde(skip)]
    sum: Sum,
}

/// The state as a snapshot stores it.
#[derive(Deserialize)]
struct Stored {
    published: HashMap<Key, Arc<Published>>,
    ids: Ids,
    history: History,
    namespaces: OrdMap<Arc<str>, Namespace>,
}

impl From<Stored> for State {
    fn from(mut stored: Stored) -> Self {
        for key in stored.ids.keys.values() {
            stored.ids.index.insert(key);
        }
        Self {
            sum: Sum::of(stored.published.iter()),
            published: stored.published,
            ids: stored.ids,
            history: stored.history,
            namespaces: stored.namespaces,
        }
    }
}

/// The ids of all configurations.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Ids {
    keys: OrdMap<u64, Key>,
    last: u64,
    /// The values of `keys`, sorted by tenant and name for lists.
    #[serde(skip)]
    index: Index,
}

impl Ids {
    fn next(&mut self, key: &Key) -> u64 {
        self.last += 1;
        self.keys.insert(self.last, key.clone());
        self.index.insert(key);
        self.last
    }
}

impl State {
    pub(crate) fn get(&self, key: &Key) -> Option<&Arc<Published>> {
        self.published.get(key)
    }

    /// The configuration under this name for everybody.
    pub(crate) fn config(&self, key: &Key) -> Option<&Config> {
        self.get(key)?.main.as_ref()
    }

    pub(crate) fn beta(&self, key: &Key) -> Option<&Beta> {
        self.get(key)?.beta.as_deref()
    }

    #[cfg(test)]
    pub(super) fn id_count(&self) -> usize {
        self.ids.keys.len()
    }

    /// Returns the number of the last change of each published name.
    #[cfg(test)]
    pub(super) fn last_changes(&self) -> impl Iterator<Item = u64> {
        self.published.values().map(|it| it.last_change)
    }

    pub(crate) fn by_id(&self, id: u64) -> Option<(&Key, &Config)> {
        let key = self.ids.keys.get(&id)?;
        Some((key, self.config(key)?))
    }

    /// All configurations, in no order.
    #[cfg(test)]
    pub(crate) fn configs(&self) -> impl Iterator<Item = (&Key, &Config)> {
        let all = self.published.iter();
        all.filter_map(|(key, published)| Some((key, published.main.as_ref()?)))
    }

    /// The names of all configurations, in order.
    pub(crate) fn index(&self) -> &Index {
        &self.ids.index
    }

    /// Whether there is a configuration, or ever was one for everybody.
    pub(crate) fn has_been_used(&self) -> bool {
        self.history.last() > 0 || !self.published.is_empty()
    }

    /// The size of all that is published.
    pub(crate) fn bytes(&self) -> u64 {
        self.sum.bytes()
    }

    pub(crate) fn limit_history(&mut self, max_bytes: u64) {
        self.history.limit(max_bytes);
    }

    /// See [`History::keep_details`].
    pub(crate) fn keep_details(&mut self, stored: NumberedDetails) {
        self.history.keep_details(stored);
    }

    pub(crate) fn history(&self) -> &History {
        &self.history
    }

    /// The changes of a configuration, the newest first.
    pub(crate) fn changes_of(&self, key: &Key) -> impl Iterator<Item = (u64, &Arc<Record>)> {
        self.history.back_from(self.last_change(key))
    }

    /// The number of the last change of a configuration in the history; 0 without one.
    pub(crate) fn last_change(&self, key: &Key) -> u64 {
        match self.get(key) {
            Some(published) => published.last_change,
            None => self.history.last_of_removed(key),
        }
    }

    /// The source of the last publication of a configuration. `None` if the history has forgotten
    /// it.
    pub(crate) fn last_publisher<'a>(
        &'a self,
        key: &Key,
        config: &'a Config,
    ) -> Option<&'a Source> {
        match self.history.get(self.get(key)?.last_change) {
            Some(record) => Some(&record.source),
            None => (config.modified_ms == config.created_ms).then_some(&config.created_by),
        }
    }

    pub(crate) fn namespaces(&self) -> &OrdMap<Arc<str>, Namespace> {
        &self.namespaces
    }

    /// Differs if the state does. Ids and history count by their numbers: they follow from what was
    /// published.
    pub(crate) fn digest(&self) -> u64 {
        let numbers = (self.ids.last, self.ids.keys.len(), self.history.last());
        hash(&(self.sum, numbers, &self.namespaces))
    }

    /// Makes a change at this time.
    pub(crate) fn apply(&mut self, change: Change, time_ms: u64) -> (Answer, News) {
        match change {
            Change::Publish(publish) => self.publish(*publish, time_ms),
            Change::Remove {
                key,
                target,
                source,
            } => (Answer::Done, self.remove(key, &target, source, time_ms)),
            Change::RemoveIds { ids, source } => {
                let mut news = News::new();
                for id in ids {
                    if let Some(key) = self.ids.keys.get(&id).cloned() {
                        let removed = self.remove(key, &Target::Everybody, source.clone(), time_ms);
                        news.extend(removed);
                    }
                }
                (Answer::Done, news)
            }
            Change::AddNamespace { id, .. } if self.namespaces.contains_key(&id) => {
                (Answer::Refused, News::new())
            }
            Change::EditNamespace { id, .. } if !self.namespaces.contains_key(&id) => {
                (Answer::Refused, News::new())
            }
            Change::AddNamespace { id, namespace } | Change::EditNamespace { id, namespace } => {
                self.namespaces.insert(id, namespace);
                (Answer::Done, News::new())
            }
            // As in Nacos, the configurations stay.
            Change::RemoveNamespace { id } => {
                self.namespaces.remove(&id);
                (Answer::Done, News::new())
            }
        }
    }

    fn publish(&mut self, publish: Publish, time_ms: u64) -> (Answer, News) {
        let (key, ids, history) = (publish.key.clone(), &mut self.ids, &mut self.history);
        let published = match self.published.get_mut(&key) {
            Some(published) => {
                let replaces =
                    published.main.is_some() && matches!(publish.target, Target::Everybody);
                if replaces && publish.policy != Policy::Overwrite {
                    return (Answer::Refused, News::new());
                }
                self.sum.remove(&(&key, &*published));
                Arc::make_mut(published).publish(publish, time_ms, ids, history);
                published.clone()
            }
            None => {
                let mut published = Published {
                    last_change: history.take_last_of_removed(&key),
                    ..Published::default()
                };
                published.publish(publish, time_ms, ids, history);
                let published = Arc::new(published);
                self.published.insert(key.clone(), published.clone());
                published
            }
        };
        self.sum.add(&(&key, &published));
        (Answer::Done, vec![(key, Some(published))])
    }

    fn remove(&mut self, key: Key, target: &Target, source: Source, time_ms: u64) -> News {
        let Some(published) = self.get(&key) else {
            return News::new();
        };
        let mut published = (**published).clone();
        self.sum.remove(&(&key, &published));
        match target {
            Target::Everybody => {
                if let Some(config) = published.main.take() {
                    self.ids.keys.remove(&config.id);
                    self.ids.index.remove(&key);
                    published.last_change = self.history.add(Record {
                        key: key.clone(),
                        config: config.id,
                        operation: Operation::Delete,
                        app_name: config.description.app_name.clone(),
                        content: config.content,
                        source,
                        time_ms,
                        before: published.last_change,
                        details: Some(Arc::new(Details {
                            kind: config.kind,
                            description: config.description,
                        })),
                    });
                }
            }
            Target::Tag(tag) => drop(published.tags.remove(tag)),
            Target::Beta { .. } => published.beta = None,
        }
        if published.is_empty() {
            self.published.remove(&key);
            self.history
                .keep_last_of_removed(&key, published.last_change);
            return vec![(key, None)];
        }
        self.sum.add(&(&key, &published));
        let published = Arc::new(published);
        self.published.insert(key.clone(), published.clone());
        vec![(key, Some(published))]
    }
}

#[cfg(test)]
mod tests {
    use super::super::description::unless_erased;
    use super::*;

    fn key(name: &str) -> Key {
        Key::new("", "g", name)
    }

    fn publish(state: &mut State, name: &str, user: &str, description: Description, time_ms: u64) {
        let publish = Publish {
            key: key(name),
            target: Target::Everybody,
            content: Content::new("x"),
            kind: Kind::Text,
            description,
            source: Source {
                ip: Arc::default(),
                user: Some(user.into()),
            },
            policy: Policy::Overwrite,
        };
        state.apply(Change::Publish(Box::new(publish)), time_ms);
    }

    #[test]
    fn a_stored_publication_keeps_the_description_that_a_new_one_erases() {
        let mut state = State::default();
        let described = Description {
            desc: Some("why".into()),
            ..Description::default()
        };
        for (description, expected) in [
            (described.erasing(), Some("why")),
            (Description::default(), Some("why")),
            (Description::default().erasing(), None),
        ] {
            publish(&mut state, "a", "ann", description, 1);
            let config = state.config(&key("a")).expect("published");
            assert_eq!(unless_erased(&config.description.desc), expected);
        }
    }

    #[test]
    fn the_creator_is_never_taken_for_a_forgotten_publisher() {
        let publisher = |state: &State, name| {
            let config = state.config(&key(name)).expect("published");
            state.last_publisher(&key(name), config)?.user.clone()
        };
        let mut state = State::default();
        for (name, user, time_ms) in [
            ("kept", "ann", 1),
            ("changed", "ann", 2),
            ("changed", "bob", 3),
        ] {
            publish(&mut state, name, user, Description::default(), time_ms);
        }
        assert_eq!(publisher(&state, "changed").as_deref(), Some("bob"));
        // The history forgets all other changes.
        publish(&mut state, "later", "eve", Description::default(), 1 << 40);
        assert_eq!(publisher(&state, "changed"), None);
        assert_eq!(publisher(&state, "kept").as_deref(), Some("ann"));
    }
}
