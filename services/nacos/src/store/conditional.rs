//! Publications with a condition (compare-and-set), or with the data key of an encrypted content.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::config::content::Content;
use super::config::key::Key;
use super::config::state::{Answer, Change, News, Publish, Published, State, Target};
use crate::digest::Sum;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PublishIf {
    pub(crate) publish: Box<Publish>,
    /// An existing content is replaced only if it has this MD5 digest. As in Nacos, a missing one
    /// is created.
    pub(crate) md5: Option<String>,
    /// The encrypted key with which the client has encrypted the content.
    pub(crate) data_key: Option<Arc<str>>,
}

/// The data keys of published contents: by configuration, and then by the MD5 digest of the
/// content.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Keys", into = "Keys")]
pub(crate) struct DataKeys {
    keys: Keys,
    pub(super) sum: Sum,
}

type Keys = OrdMap<Key, BTreeMap<String, Arc<str>>>;

impl From<Keys> for DataKeys {
    fn from(keys: Keys) -> Self {
        let sum = Sum::of(keys.iter());
        Self { keys, sum }
    }
}

impl From<DataKeys> for Keys {
    fn from(data_keys: DataKeys) -> Self {
        data_keys.keys
    }
}

impl PublishIf {
    /// A publication that replaces only the content that `seen` has.
    pub(crate) fn over(seen: &State, publish: Box<Publish>, data_key: Option<Arc<str>>) -> Self {
        let old = (seen.get(&publish.key)).and_then(|it| content_for(it, &publish.target));
        Self {
            publish,
            // No content has the empty digest.
            md5: Some(old.map(|old| old.md5.to_string()).unwrap_or_default()),
            data_key,
        }
    }

    /// Answers `Refused` if the condition does not hold.
    pub(super) fn apply(
        self,
        configs: &mut State,
        data_keys: &mut DataKeys,
        time_ms: u64,
    ) -> (Answer, News) {
        let key = self.publish.key.clone();
        let old = (configs.get(&key)).and_then(|it| content_for(it, &self.publish.target));
        if let (Some(old), Some(md5)) = (old, &self.md5)
            && !old.md5.is(md5)
        {
            return (Answer::Refused, News::new());
        }
        let md5 = self.publish.content.md5;
        let (answer, news) = configs.apply(Change::Publish(self.publish), time_ms);
        if let (Answer::Done, Some(data_key)) = (answer, self.data_key) {
            data_keys.edit(&key, |keys| drop(keys.insert(md5.to_string(), data_key)));
        }
        (answer, news)
    }
}

fn content_for<'a>(published: &'a Published, target: &Target) -> Option<&'a Content> {
    match target {
        Target::Everybody => Some(&published.main.as_ref()?.content),
        Target::Tag(tag) => Some(&published.tags.get(tag)?.content),
        Target::Beta(_) => Some(&published.beta.as_ref()?.variant.content),
    }
}

impl DataKeys {
    pub(crate) fn get(&self, key: &Key, content: &Content) -> Option<&Arc<str>> {
        self.keys.get(key)?.get(&content.md5.to_string())
    }

    /// Forgets the keys of contents that were replaced or removed.
    pub(super) fn follow(&mut self, news: &News) {
        for (key, published) in news {
            if !self.keys.contains_key(key) {
                continue;
            }
            let is_published = |md5: &str| {
                published.as_ref().is_some_and(|published| {
                    let main = published.main.iter().map(|main| &main.content);
                    let beta = published.beta.iter().map(|beta| &beta.variant);
                    let variants = beta.chain(published.tags.values());
                    let mut contents = main.chain(variants.map(|variant| &variant.content));
                    contents.any(|content| content.md5.is(md5))
                })
            };
            self.edit(key, |keys| keys.retain(|md5, _| is_published(md5)));
        }
    }

    fn edit(&mut self, key: &Key, edit: impl FnOnce(&mut BTreeMap<String, Arc<str>>)) {
        let old = self.keys.remove(key);
        old.iter().for_each(|old| self.sum.remove(&(key, old)));
        let mut keys = old.unwrap_or_default();
        edit(&mut keys);
        if !keys.is_empty() {
            self.sum.add(&(key, &keys));
            self.keys.insert(key.clone(), keys);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::config::content::Kind;
    use super::super::config::state::Policy;
    use super::*;

    #[derive(Default)]
    struct Store(State, DataKeys);

    impl Store {
        fn publish(&mut self, text: &str, after: Option<&str>, data_key: Option<&str>) -> Answer {
            let change = PublishIf {
                publish: Box::new(Publish {
                    key: Key::new("", "g", "a"),
                    target: Target::Everybody,
                    content: Content::new(text),
                    kind: Kind::Text,
                    description: Default::default(),
                    source: Default::default(),
                    policy: Policy::Overwrite,
                }),
                md5: after.map(|text| Content::new(text).md5.to_string()),
                data_key: data_key.map(Arc::from),
            };
            let (answer, news) = change.apply(&mut self.0, &mut self.1, 0);
            self.1.follow(&news);
            answer
        }
    }

    #[test]
    fn only_the_first_of_two_publications_after_one_content_succeeds() {
        let mut store = Store::default();
        assert_eq!(store.publish("1", Some("none"), None), Answer::Done);
        assert_eq!(store.publish("2", Some("1"), None), Answer::Done);
        assert_eq!(store.publish("3", Some("1"), None), Answer::Refused);
        let config = store.0.config(&Key::new("", "g", "a")).unwrap();
        assert_eq!(&*config.content.text, "2");
    }

    #[test]
    fn a_data_key_goes_with_its_content() {
        let (mut store, key) = (Store::default(), Key::new("", "g", "a"));
        store.publish("1", None, Some("k"));
        assert_eq!(store.1.get(&key, &Content::new("1")), Some(&"k".into()));
        store.publish("2", None, None);
        assert!(store.1.keys.is_empty());
        assert_eq!(store.1.sum, Sum::default());
    }
}
