//! Nacos's `Payload`: the name of a type, headers, and a body in JSON.

use std::collections::BTreeMap;

use prost::bytes::Bytes;
use prost::{Message as _, encode_length_delimiter, length_delimiter_len};
use serde::de::DeserializeOwned;

use crate::app::spliced::Spliced;

/// The type, the headers and the client's address together.
const MAX_METADATA: usize = 32 << 10;

/// `metadata` is declared as bytes, which has the same encoding, so that its size is known before
/// it is decoded.
#[derive(prost::Message)]
struct Payload {
    #[prost(bytes = "bytes", tag = "2")]
    metadata: Bytes,
    #[prost(message, optional, tag = "3")]
    body: Option<Any>,
}

#[derive(prost::Message)]
struct Metadata {
    #[prost(string, tag = "3")]
    kind: String,
    #[prost(btree_map = "string, string", tag = "7")]
    headers: BTreeMap<String, String>,
    #[prost(string, tag = "8")]
    client_ip: String,
}

#[derive(prost::Message)]
struct Any {
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

/// A message of a client.
#[derive(Debug)]
pub(super) struct Message {
    /// Such as `ConfigQueryRequest`.
    pub(super) kind: String,
    headers: BTreeMap<String, String>,
    /// As the client states it.
    pub(super) client_ip: String,
    pub(super) body: Bytes,
}

impl Message {
    /// # Errors
    /// Why the bytes are no message.
    pub(super) fn decode(bytes: Bytes) -> Result<Self, String> {
        let payload = Payload::decode(bytes).map_err(|error| error.to_string())?;
        if payload.metadata.len() > MAX_METADATA {
            return Err(format!("the metadata has more than {MAX_METADATA} bytes"));
        }
        let metadata = Metadata::decode(payload.metadata).map_err(|error| error.to_string())?;
        Ok(Self {
            kind: metadata.kind,
            headers: metadata.headers,
            client_ip: metadata.client_ip,
            body: payload.body.unwrap_or_default().value,
        })
    }

    pub(super) fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.headers.iter();
        let (_, value) = headers.find(|(key, _)| key.eq_ignore_ascii_case(name))?;
        Some(value.as_str()).filter(|value| !value.is_empty())
    }

    pub(super) fn json<T: DeserializeOwned>(&self) -> serde_json::Result<T> {
        serde_json::from_slice(&self.body)
    }
}

/// A message, after the five bytes by which gRPC frames it. The JSON is the last field, so the
/// envelope is a head before it, and a shared part needs no copy.
pub(super) fn encode(kind: &str, json: Spliced) -> Spliced {
    let field_bytes = |length| 1 + length_delimiter_len(length) + length;
    let json_bytes = json.own_bytes() + json.shared_bytes();
    let metadata_bytes = field_bytes(kind.len());
    let body_bytes = field_bytes(json_bytes);
    let length = field_bytes(metadata_bytes) + field_bytes(body_bytes);
    let mut head = Vec::with_capacity(5 + length - json.shared_bytes());
    head.push(0); // Not compressed.
    head.extend((length as u32).to_be_bytes());
    begin_field(&mut head, 2, metadata_bytes); // Payload::metadata
    begin_field(&mut head, 3, kind.len()); // Metadata::kind
    head.extend_from_slice(kind.as_bytes());
    begin_field(&mut head, 3, body_bytes); // Payload::body
    begin_field(&mut head, 2, json_bytes); // Any::value
    json.after(head)
}

/// Writes the key and the length of a length-delimited field, whose tag is below 16.
fn begin_field(to: &mut Vec<u8>, tag: u8, length: usize) {
    to.push(tag << 3 | 2);
    encode_length_delimiter(length, to).expect("a vector grows");
}
