//! The content of a configuration: a text, its digest, and its type.

use std::fmt;
use std::str;
use std::sync::Arc;

use md5::{Digest as _, Md5};
use serde::{Deserialize, Deserializer, Serialize};

use super::interning::intern;

/// A text with its MD5 digest, by which clients compare it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Content {
    #[serde(deserialize_with = "shared_text")]
    pub(crate) text: Arc<str>,
    pub(crate) md5: Digest,
}

impl Content {
    /// Computes the digest. This is done before the change is proposed, so that no server does it
    /// while it applies changes.
    pub(crate) fn new(text: impl Into<Arc<str>>) -> Self {
        let text = text.into();
        let md5 = Digest(Md5::digest(text.as_bytes()).into());
        Self { text, md5 }
    }
}

/// Reads a text into the memory where it stays. By itself, serde makes a `String` first.
pub(super) fn shared_text<'de, D: Deserializer<'de>>(from: D) -> Result<Arc<str>, D::Error> {
    <&str>::deserialize(from).map(intern)
}

/// An MD5 digest. Its text has hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Digest([u8; 16]);

impl Digest {
    fn digits(self) -> [u8; 32] {
        let mut digits = [0; 32];
        for (pair, byte) in digits.as_chunks_mut::<2>().0.iter_mut().zip(self.0) {
            pair[0] = b"0123456789abcdef"[usize::from(byte >> 4)];
            pair[1] = b"0123456789abcdef"[usize::from(byte & 15)];
        }
        digits
    }

    /// Whether a client has sent this digest.
    pub(crate) fn is(self, text: &str) -> bool {
        self.digits() == text.as_bytes()
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(str::from_utf8(&self.digits()).unwrap_or_default())
    }
}

/// The type of a content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    Properties,
    Xml,
    Json,
    Text,
    Html,
    Yaml,
    Unset,
    Toml,
}

impl Kind {
    const ALL: [Self; 8] = [
        Self::Properties,
        Self::Xml,
        Self::Json,
        Self::Text,
        Self::Html,
        Self::Yaml,
        Self::Unset,
        Self::Toml,
    ];

    /// The one with this name. Others than the known ones are texts.
    pub(crate) fn new(name: Option<&str>) -> Self {
        let known = Self::ALL.into_iter().find(|kind| Some(kind.name()) == name);
        known.unwrap_or(Self::Text)
    }

    /// The types whose names are in a list with commas.
    pub(crate) fn listed(names: &str) -> Vec<Self> {
        let is_listed = |kind: &Self| {
            names
                .split(',')
                .any(|name| name.trim().eq_ignore_ascii_case(kind.name()))
        };
        Self::ALL.into_iter().filter(is_listed).collect()
    }

    /// From the last part of the name of a configuration.
    pub(crate) fn of_file(data_id: &str) -> Self {
        match data_id.rsplit_once('.').map_or("", |(_, last)| last) {
            "yml" => Self::Yaml,
            "htm" => Self::Html,
            last => Self::new(Some(last)),
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Properties => "properties",
            Self::Xml => "xml",
            Self::Json => "json",
            Self::Text => "text",
            Self::Html => "html",
            Self::Yaml => "yaml",
            Self::Unset => "unset",
            Self::Toml => "toml",
        }
    }

    /// For the header `Content-Type`.
    pub(crate) fn content_type(self) -> &'static str {
        match self {
            Self::Xml => "application/xml;charset=UTF-8",
            Self::Json => "application/json;charset=UTF-8",
            Self::Html => "text/html;charset=UTF-8",
            Self::Properties | Self::Text | Self::Yaml | Self::Unset | Self::Toml => {
                "text/plain;charset=UTF-8"
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_send_digests_in_small_hexadecimal_digits() {
        let digest = Content::new("1").md5;
        let digits = "c4ca4238a0b923820dcc509a6f75849b";
        assert_eq!(digest.to_string(), digits);
        assert!(digest.is(digits) && !digest.is("") && !digest.is(&digits.to_uppercase()));
    }

    #[test]
    fn an_unknown_type_is_a_text() {
        for kind in Kind::ALL {
            assert_eq!(Kind::new(Some(kind.name())), kind);
        }
        assert_eq!([Kind::new(None), Kind::new(Some("ini"))], [Kind::Text; 2]);
        assert_eq!(Kind::of_file("a.b.yml"), Kind::Yaml);
        assert_eq!(Kind::of_file("json"), Kind::Text);
    }
}
