//! A spliced message: bytes of its own, around one long part that it shares with other messages.

use std::sync::Arc;

use axum::body::Bytes;
use serde::Serialize;

use super::encodings::{Content, Encoded, SHORT_BYTES};

/// Most answers are shorter. The memory of others grows.
const USUAL_BYTES: usize = 2 << 10;

#[derive(Debug)]
pub(crate) struct Spliced {
    own: Vec<u8>,
    /// The shared part, and its position in `own`.
    shared: Option<(Arc<Encoded>, usize)>,
}

/// Keeps an encoding charged until its last byte is sent.
struct Owner(Arc<Encoded>);

impl AsRef<[u8]> for Owner {
    fn as_ref(&self) -> &[u8] {
        &self.0.json
    }
}

impl Spliced {
    pub(crate) fn new(start: &str) -> Self {
        let mut own = Vec::with_capacity(USUAL_BYTES);
        own.extend_from_slice(start.as_bytes());
        Self { own, shared: None }
    }

    pub(crate) fn push(&mut self, text: &str) {
        self.own.extend_from_slice(text.as_bytes());
    }

    pub(crate) fn push_json(&mut self, value: &impl Serialize) {
        serde_json::to_writer(&mut self.own, value).expect("a vector grows, and keys are texts");
    }

    /// Ends an open JSON object with the fields of a struct. Both must have a field.
    pub(crate) fn end_with_fields(&mut self, fields: &impl Serialize) {
        let brace = self.own.len();
        self.push_json(fields);
        assert_eq!(self.own[brace], b'{');
        self.own[brace] = b',';
    }

    /// Shares a long encoding that has a charge, and copies any other.
    pub(crate) fn push_encoded(&mut self, encoded: Arc<Encoded>) {
        if encoded.charge.is_some() && encoded.json.len() > SHORT_BYTES {
            assert!(self.shared.is_none(), "a message shares only one part");
            self.shared = Some((encoded, self.own.len()));
        } else {
            // With space for the fields that follow.
            self.own.reserve(encoded.json.len() + USUAL_BYTES / 4);
            self.own.extend_from_slice(&encoded.json);
        }
    }

    pub(crate) fn push_content(&mut self, content: Content<'_>) {
        match content {
            Content::Short(text) => self.push_json(&text),
            Content::Long(encoded) => self.push_encoded(encoded),
        }
    }

    /// Puts `head` before the message.
    pub(crate) fn after(self, mut head: Vec<u8>) -> Self {
        let shared = self.shared.map(|(encoded, at)| (encoded, head.len() + at));
        head.extend_from_slice(&self.own);
        Self { own: head, shared }
    }

    pub(crate) fn own_bytes(&self) -> usize {
        self.own.len()
    }

    pub(crate) fn shared_bytes(&self) -> usize {
        self.shared
            .as_ref()
            .map_or(0, |(encoded, _)| encoded.json.len())
    }

    /// Returns the bytes before the shared part, that part, and the bytes after it.
    pub(crate) fn into_parts(mut self) -> (Vec<u8>, Bytes, Vec<u8>) {
        let Some((encoded, at)) = self.shared else {
            return (self.own, Bytes::new(), Vec::new());
        };
        let after = self.own.split_off(at);
        (self.own, Bytes::from_owner(Owner(encoded)), after)
    }

    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn into_vec(self) -> Vec<u8> {
        let (before, shared, after) = self.into_parts();
        [&before[..], &shared, &after].concat()
    }
}
