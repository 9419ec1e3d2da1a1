//! Lets equal texts of a snapshot share their memory.
//!
//! A configuration shares its name and its first content with its history. A snapshot has each copy
//! in full, so a restored state would take up to twice the memory of the original.

use std::cell::RefCell;
use std::collections::HashSet;
use std::sync::Arc;

thread_local! {
    /// The texts of the snapshot that this thread is reading.
    static TEXTS: RefCell<Option<HashSet<Arc<str>>>> = const { RefCell::new(None) };
}

/// Runs `read`, within which [`intern`] allocates each text once.
pub(crate) fn with_interning<T>(read: impl FnOnce() -> T) -> T {
    TEXTS.set(Some(HashSet::new()));
    let state = read();
    TEXTS.set(None);
    state
}

pub(super) fn intern(text: &str) -> Arc<str> {
    TEXTS.with_borrow_mut(|texts| match texts {
        None => text.into(),
        Some(texts) => texts.get(text).cloned().unwrap_or_else(|| {
            let new = Arc::<str>::from(text);
            texts.insert(new.clone());
            new
        }),
    })
}
