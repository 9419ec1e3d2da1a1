//! The key for tokens, from its text in Nacos's settings.

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};

const MIN_KEY_BYTES: usize = 32;
/// The examples in the files and manuals of Nacos and its image, which also have them in Base64.
/// Everybody can sign tokens with them.
const PUBLISHED: [&str; 2] = [
    "SecretKey012345678901234567890123456789012345678901234567890123456789",
    "ThisIsMyCustomSecretKey012345678",
];

/// A key that signs tokens. It is not printed.
#[derive(Clone, PartialEq, Eq)]
pub struct TokenKey(Vec<Vec<u8>>);

impl TokenKey {
    /// The key that signs, and then Nacos's reading of the same text if that differs.
    pub(crate) fn readings(&self) -> &[Vec<u8>] {
        &self.0
    }

    pub(super) fn is_published(&self) -> bool {
        let mut published = PUBLISHED
            .iter()
            .flat_map(|text| [Some(text.as_bytes().into()), decode_as_nacos(text)])
            .flatten();
        // `echo` adds a line end to a text that is encoded by hand.
        published.any(|key| self.0.iter().any(|own| own.trim_ascii_end() == key))
    }
}

impl fmt::Debug for TokenKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenKey")
    }
}

impl FromStr for TokenKey {
    type Err = &'static str;

    /// From Base64, as in Nacos's files. Another text is the key itself.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let decoded = STANDARD
            .decode(text)
            .or_else(|_| STANDARD_NO_PAD.decode(text));
        let mut readings = vec![decoded.unwrap_or_else(|_| text.into())];
        readings.extend(decode_as_nacos(text));
        readings.dedup();
        readings.retain(|key| key.len() >= MIN_KEY_BYTES);
        if readings.is_empty() {
            Err("is too short: it must have 32 bytes, or more, in Base64")
        } else {
            Ok(Self(readings))
        }
    }
}

/// Nacos takes Base64 of any length, and drops other characters at both ends.
fn decode_as_nacos(text: &str) -> Option<Vec<u8>> {
    let text = text.trim_matches(|it: char| !it.is_ascii_alphanumeric() && !"+/=".contains(it));
    let padding = text.len() - text.trim_end_matches('=').len();
    let whole = text.replace('=', "A") + &"A".repeat(text.len().next_multiple_of(4) - text.len());
    let mut key = STANDARD.decode(whole).ok()?;
    key.truncate((text.len() * 6 / 8).checked_sub(padding.min(2))?);
    Some(key)
}
