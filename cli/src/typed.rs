//! The entries of a typed service, for people and as JSON. The tool does not have the service's
//! types, but MessagePack names its fields and variants.
//!
//! No file says that a log is of a typed service, and a state machine on bytes may write the same
//! first bytes. So an entry is shown as typed only if it, or another entry of its log, [is
//! proof](TypedEntry::is_proof).

use std::ops::ControlFlow;

use ringraft::typed::inspect::{self, Content, Parts, Seal};
use storage::StorageError;
use storage::inspect::{Dumped, Replayed, dump};
use storage::record::{KIND_COMMAND, Record};

use crate::msgpack::{self, to_json, to_json_or_hex};
use crate::out::hex;

/// An entry of a typed service.
pub(crate) struct TypedEntry<'a>(Parts<'a>);

/// Recognizes the typed entries of one group's log.
pub(crate) struct Recognizer<'a> {
    log: &'a Replayed,
    /// Whether the log has proof. `None` until an entry is proof, or needs a search for it.
    is_typed: Option<bool>,
}

impl<'a> Recognizer<'a> {
    pub(crate) fn new(log: &'a Replayed) -> Self {
        let is_typed = None;
        Self { log, is_typed }
    }

    /// `None`: the record is to be shown as bytes.
    pub(crate) fn recognize<'r>(
        &mut self,
        record: &Record<'r>,
    ) -> Result<Option<TypedEntry<'r>>, StorageError> {
        let Some(entry) = TypedEntry::of(record) else {
            return Ok(None);
        };
        let is_typed = match self.is_typed {
            Some(known) => known,
            None => entry.is_proof(record.header.index) || self.has_proof()?,
        };
        self.is_typed = Some(is_typed);
        Ok(is_typed.then_some(entry))
    }

    fn has_proof(&self) -> Result<bool, StorageError> {
        let mut is_found = false;
        dump(self.log, 0..=u64::MAX, &mut |dumped| {
            if let Dumped::Record { record, .. } = dumped
                && TypedEntry::of(&record).is_some_and(|it| it.is_proof(record.header.index))
            {
                is_found = true;
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        })?;
        Ok(is_found)
    }
}

impl<'a> TypedEntry<'a> {
    fn of(record: &Record<'a>) -> Option<Self> {
        inspect::split(record.header.kind, record.payload).map(Self)
    }

    /// Recognizes the command at `index` without a look at the rest of its log.
    pub(crate) fn of_command(index: u64, payload: &'a [u8]) -> Option<Self> {
        let entry = inspect::split(KIND_COMMAND, payload).map(Self);
        entry.filter(|entry| entry.is_proof(index))
    }

    /// Whether no other state machine writes this entry by chance: it is whole MessagePack, and
    /// has a seal or is among the settings in entry 1.
    fn is_proof(&self, index: u64) -> bool {
        match &self.0.content {
            Content::Command { seal, value, .. } => {
                *seal != Seal::Missing && to_json(value).is_some()
            }
            Content::Types(records) => {
                index == 1 && records.iter().all(|it| to_json(it.value).is_some())
            }
            Content::Refused { .. } | Content::Query { .. } => false,
        }
    }

    /// One line for people, with at most `max_bytes` of the value.
    pub(crate) fn text(&self, max_bytes: usize) -> String {
        let (what, value) = match &self.0.content {
            Content::Command {
                version,
                seal,
                value,
            } => {
                let remark = match seal {
                    Seal::Missing => " (not sealed)",
                    Seal::Present => "",
                };
                (format!("version {version}{remark}"), to_json_or_hex(value))
            }
            Content::Refused { reason } => ("refused".into(), msgpack::text(reason)),
            Content::Query { value } => ("query".into(), to_json_or_hex(value)),
            Content::Types(records) => {
                let versions = Vec::from_iter(records.iter().map(|it| it.version.to_string()));
                return format!("types of version {}", versions.join(", "));
            }
        };
        let sender = self.0.sender.map_or(String::new(), |sender| {
            format!("session {}, sequence {}, ", sender.session, sender.sequence)
        });
        let shown = &value[..value.floor_char_boundary(max_bytes)];
        let more = if shown.len() < value.len() { "…" } else { "" };
        format!("{sender}{what}: {shown}{more}")
    }

    /// A JSON object with the whole value.
    pub(crate) fn json(&self) -> String {
        let content = match &self.0.content {
            Content::Command {
                version,
                seal,
                value,
            } => format!(
                r#""version":{version},"sealed":{},"command":{}"#,
                *seal != Seal::Missing,
                to_json_or_hex(value)
            ),
            Content::Refused { reason } => format!(r#""refused":{}"#, msgpack::text(reason)),
            Content::Query { value } => format!(r#""query":{}"#, to_json_or_hex(value)),
            Content::Types(records) => {
                let records = records.iter().map(|it| {
                    let record = to_json_or_hex(it.value);
                    format!(r#"{{"version":{},"record":{record}}}"#, it.version)
                });
                format!(r#""types":[{}]"#, Vec::from_iter(records).join(","))
            }
        };
        let sender = self.0.sender.map_or(String::new(), |sender| {
            let session = hex(sender.session);
            format!(r#""session":"{session}","sequence":{},"#, sender.sequence)
        });
        format!("{{{sender}{content}}}")
    }
}

/// Adds the field `typed` to the text of a JSON object with other fields. A `serde_json::Value`
/// would sort the fields of a command, and undo the escapes for the terminal.
pub(crate) fn add_field(object: &str, typed: Option<&str>) -> String {
    let fields = object.strip_suffix('}').expect("an object").trim_end();
    let (typed, rest) = (typed.unwrap_or("null"), &object[fields.len()..]);
    let indent = if object.contains('\n') { "\n  " } else { "" };
    format!(r#"{fields},{indent}"typed":{typed}{rest}"#)
}
