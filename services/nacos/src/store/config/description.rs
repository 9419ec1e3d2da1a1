//! The description of a configuration, which the state and its history share.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The metadata of a configuration. A field that is `None` keeps its earlier value.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Description {
    pub(crate) app_name: Option<Arc<str>>,
    pub(crate) desc: Option<String>,
    pub(crate) usage: Option<String>,
    pub(crate) effect: Option<String>,
    pub(crate) schema: Option<String>,
    /// Separated by commas.
    pub(crate) tags: Option<String>,
}

impl Description {
    /// Makes a publication erase the description, use, effect and schema that it leaves out, as in
    /// Nacos. `None` cannot mean that, because stored logs rely on its keeping the value.
    pub(crate) fn erasing(mut self) -> Self {
        for text in [
            &mut self.desc,
            &mut self.usage,
            &mut self.effect,
            &mut self.schema,
        ] {
            text.get_or_insert_default();
        }
        self
    }

    /// Whether a publication with this description leaves `old` as it is.
    pub(crate) fn leaves(&self, old: &Self) -> bool {
        let texts = [
            (&self.desc, &old.desc),
            (&self.usage, &old.usage),
            (&self.effect, &old.effect),
            (&self.schema, &old.schema),
            (&self.tags, &old.tags),
        ];
        (self.app_name.is_none() || self.app_name == old.app_name)
            && (texts.iter())
                .all(|(new, old)| new.is_none() || unless_erased(new) == unless_erased(old))
    }
}

/// The value of a field that [`Description::erasing`] erases. An empty text stands for none.
pub(crate) fn unless_erased(text: &Option<String>) -> Option<&str> {
    text.as_deref().filter(|text| !text.is_empty())
}
