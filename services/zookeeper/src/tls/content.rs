//! The content of a key store, as the readers of all formats return it.

pub(super) const WRONG_PASSWORD: &str = "the password is wrong, or the key store is damaged";

/// The content of a key store, in DER.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Content {
    /// A private key, and the certificates from its own to that of an authority.
    pub(super) key: Option<(Vec<u8>, Vec<Vec<u8>>)>,
    pub(super) trusted: Vec<Vec<u8>>,
}
