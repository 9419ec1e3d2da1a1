//! Collects what a type says about itself while it reads or writes a value.
//!
//! `tag`, `untagged` and `flatten` read from a buffer of serde's, so the decoder does not see what
//! they ask for. They still make their errors by the decoder's error type, also those that
//! `untagged` drops on its way to the next variant.

use std::cell::RefCell;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::typed) enum Hint {
    /// The type has got a `Some`, and expected this, such as "u32" or "struct Job".
    Expected(String),
    /// The type has got any other value of a wrong kind.
    WrongKind,
    MissingField(&'static str),
    /// A tuple has got this number of elements, and needs another.
    WrongLength(usize),
    /// An enum has got another name than these.
    Variants(&'static [&'static str]),
    /// `skip_serializing_if` has left out this field.
    SkippedField(&'static str),
}

thread_local! {
    static HINTS: RefCell<Option<Vec<Hint>>> = const { RefCell::new(None) };
}

/// Returns the result of `run`, which must not panic, and the hints that it has caused.
pub(in crate::typed) fn observe<T>(run: impl FnOnce() -> T) -> (T, Vec<Hint>) {
    HINTS.set(Some(Vec::new()));
    (run(), HINTS.take().unwrap_or_default())
}

#[inline]
pub(super) fn note(hint: impl FnOnce() -> Hint) {
    // A thread that ends may have dropped the list.
    _ = HINTS.try_with(|hints| hints.borrow_mut().as_mut().map(|all| all.push(hint())));
}
