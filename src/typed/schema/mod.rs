//! The *schema* of a type: the names of its fields and variants, and the kinds of their values.
//!
//! | file | job |
//! |---|---|
//! | `trace.rs` | finds the schema of a type, by asking its `Deserialize` |
//! | `sample.rs` | makes up values for that |
//! | `outline.rs` | finds the names below `tag`, `untagged` and `flatten`, which hide them from `trace.rs` |
//! | `search.rs`, `value.rs` | make up values for that |
//! | `evolution.rs` | decides whether a release may follow another one |
//! | `projection.rs` | rewrites a value so that an earlier release reads it |
//!
//! Logs and snapshots store schemas, so keep the names of these variants and fields.

mod evolution;
mod outline;
mod projection;
mod sample;
mod search;
#[cfg(test)]
mod tests;
mod trace;
mod value;

use serde::{Deserialize, Serialize};

pub(super) use evolution::{Change, Rules};
use outline::Outline;

/// The position of a node in its schema.
type Id = usize;

/// A graph, since a type may contain itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Schema {
    nodes: Vec<Node>,
    root: Id,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Node {
    /// The type does not show what it expects: it has `tag`, `untagged` or `flatten`, or a
    /// `Deserialize` of its own that takes what it finds.
    Opaque,
    /// An opaque type, with what its values have shown.
    Outlined(Box<Outline>),
    /// The type keeps any value, as `serde_json::Value` does.
    Any,
    /// The variant is stored as its name alone.
    NoContent,
    Unit,
    Bool,
    /// An integer of at most 64 bits, with its lowest and its highest value.
    Integer(i64, u64),
    I128,
    U128,
    F32,
    F64,
    Char,
    Text,
    Bytes,
    Option(Id),
    Sequence(Id),
    /// A sequence that drops duplicates.
    Set(Id),
    Map(Id, Id),
    Tuple(Vec<Id>),
    Struct(Vec<Member>),
    Enum(Vec<Member>),
}

/// A field of a struct, or a variant of an enum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Member {
    /// The name and its aliases, in any order.
    names: Vec<String>,
    node: Id,
    /// The field has no default. Only the running release needs to know that.
    #[serde(skip)]
    is_required: bool,
}

impl Member {
    fn has_name(&self, name: &[u8]) -> bool {
        self.names.iter().any(|own| own.as_bytes() == name)
    }

    fn shares_a_name(&self, other: &Self) -> bool {
        self.names
            .iter()
            .any(|name| other.has_name(name.as_bytes()))
    }

    fn name(&self) -> &str {
        self.names.first().map_or("", String::as_str)
    }
}

impl Schema {
    /// A stored schema may be any bytes, so an unknown id is no panic.
    fn node(&self, id: Id) -> &Node {
        self.nodes.get(id).unwrap_or(&Node::Opaque)
    }

    /// Whether a part of the type does not show its names.
    pub(super) fn has_opaque_part(&self) -> bool {
        self.nodes.iter().any(Node::hides_names)
    }
}

impl Node {
    fn hides_names(&self) -> bool {
        matches!(self, Self::Opaque | Self::Outlined(_))
    }
}
