//! Decides whether a type may follow another one: whether it reads every value of the earlier type,
//! and keeps all of that value.

use std::collections::{BTreeMap, HashSet};

use crate::typed::msgpack::{Error, Result};
use crate::typed::schema::{Id, Member, Node, Outline, Schema};

/// What the values of a type are for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::typed) enum Rules {
    /// The state and the commands: the later type reads all values of the earlier one.
    Input,
    /// Replies and events: likewise, but `()` has no value to lose, and may become any type. No
    /// name may change.
    Output,
    /// The replies to queries, which nothing stores. A reader of another release gets an error for
    /// most changes. Only a field that it misses would go unnoticed.
    Transient,
}

/// How a type has changed, in a way that is allowed.
pub(in crate::typed) enum Change {
    None,
    /// The later type has values that the earlier one cannot read. This names one of them.
    Addition(Error),
}

impl Change {
    fn of(what: &str) -> Self {
        Self::Addition(Error::new(what))
    }

    fn or(self, other: Self) -> Self {
        match self {
            Self::None => other,
            addition => addition,
        }
    }
}

impl Schema {
    /// Compares this schema with that of an earlier release. The error names a forbidden change.
    pub(in crate::typed) fn change_from(&self, old: &Self, rules: Rules) -> Result<Change> {
        let was_unit = *old.node(old.root) == Node::Unit;
        if rules == Rules::Output && was_unit && *self.node(self.root) != Node::Unit {
            return Ok(Change::of("it was `()`"));
        }
        let mut comparison = Comparison {
            old,
            new: self,
            rules,
            met: HashSet::new(),
        };
        comparison.nodes(old.root, self.root)
    }
}

struct Comparison<'a> {
    old: &'a Schema,
    new: &'a Schema,
    rules: Rules,
    /// The pairs of nodes that were compared, or are being compared.
    met: HashSet<(Id, Id)>,
}

impl Comparison<'_> {
    fn nodes(&mut self, old_id: Id, new_id: Id) -> Result<Change> {
        if !self.met.insert((old_id, new_id)) {
            return Ok(Change::None);
        }
        let (old, new) = (self.old.node(old_id), self.new.node(new_id));
        let is_byte = |schema: &Schema, id: &Id| *schema.node(*id) == Node::Integer(0, 255);
        match (old, new) {
            // The values themselves show whether such a type keeps them.
            (Node::Opaque, _) | (_, Node::Opaque) => Ok(Change::None),
            (Node::Option(old), Node::Option(new))
            | (Node::Sequence(old), Node::Sequence(new))
            | (Node::Set(old), Node::Set(new)) => self.nodes(*old, *new),
            (Node::Map(old_key, old), Node::Map(new_key, new)) => {
                Ok(self.nodes(*old_key, *new_key)?.or(self.nodes(*old, *new)?))
            }
            (Node::Tuple(old), Node::Tuple(new)) if old.len() == new.len() => {
                let mut pairs = old.iter().zip(new).enumerate();
                pairs.try_fold(Change::None, |change, (index, (old, new))| {
                    let part = self.nodes(*old, *new);
                    Ok(change.or(placed(part, |error| error.in_element(index))?))
                })
            }
            (Node::Struct(old), Node::Struct(new)) => self.members(old, new, "field"),
            (Node::Enum(old), Node::Enum(new)) => self.members(old, new, "variant"),
            (Node::Outlined(old), Node::Outlined(new)) => self.outlines(old, new),
            (Node::NoContent, Node::Struct(new)) => Ok(self
                .members(&[], new, "field")?
                .or(Change::of("it has got braces"))),
            (old, new) if old == new => Ok(Change::None),
            (Node::Integer(old_min, old_max), Node::Integer(min, max))
                if min <= old_min && old_max <= max =>
            {
                Ok(Change::of("the integer is wider"))
            }
            (Node::Sequence(element), Node::Bytes) if is_byte(self.old, element) => {
                Ok(Change::of("it is stored as bytes now"))
            }
            (Node::Unit | Node::NoContent | Node::Any, Node::Option(_)) => self.mismatch(old, new),
            (_, Node::Option(new)) => {
                Ok(self.nodes(old_id, *new)?.or(Change::of("it is optional")))
            }
            (Node::Outlined(old), new) => self.outlines(old, &new.outline()),
            (old, Node::Outlined(new)) => self.outlines(&old.outline(), new),
            (old, new) => self.mismatch(old, new),
        }
    }

    fn mismatch(&self, old: &Node, new: &Node) -> Result<Change> {
        self.forbid(format!(
            "it was {}, and is {} now: add a field or a variant with the new type",
            old.describe(),
            new.describe()
        ))
    }

    /// Forbids a change that makes a reader fail.
    fn forbid(&self, what: String) -> Result<Change> {
        if self.rules == Rules::Transient {
            return Ok(Change::Addition(Error::new(what)));
        }
        Err(Error::new(what))
    }

    /// An outline shows no defaults and no exact types. So it forbids only the loss of a name, and
    /// the stored values show whether the type still reads them.
    fn outlines(&self, old: &Outline, new: &Outline) -> Result<Change> {
        let mut change = Change::None;
        if !new.variants.is_empty() {
            change = self.named(&old.variants, &new.variants, "variant")?;
        }
        if let (Some(old), Some(new)) = (&old.fields, &new.fields) {
            change = change.or(self.named(old, new, "field")?);
        }
        for (index, (old, new)) in old.elements.iter().zip(&new.elements).enumerate() {
            let part = self.outlines(old, new);
            change = change.or(placed(part, |error| error.in_element(index))?);
        }
        Ok(match change {
            Change::None if old != new => Change::of("it has other values now"),
            change => change,
        })
    }

    fn named(
        &self,
        old: &BTreeMap<String, Outline>,
        new: &BTreeMap<String, Outline>,
        kind: &str,
    ) -> Result<Change> {
        let added = new.keys().filter(|name| !old.contains_key(*name));
        (old.keys().chain(added)).try_fold(Change::None, |change, name| {
            let part = match (old.get(name), new.get(name)) {
                (Some(old), Some(new)) if old.is_alias || !new.is_alias => self.outlines(old, new),
                (None, _) => Ok(Change::of(&format!("the {kind} is new"))),
                (_, None) if kind == "variant" && self.rules == Rules::Transient => Ok(Change::of("the variant is gone")),
                // No projection could give it the earlier name during a rollout.
                _ => Err(Error::new(format!(
                    "the {kind} is gone, and earlier releases would miss it: keep the stored name by \
                     #[serde(rename)], without an alias, and without skip_serializing_if beside \
                     `flatten`"
                ))),
            };
            Ok(change.or(placed(part, |error| error.in_field(name))?))
        })
    }

    fn members(&mut self, old: &[Member], new: &[Member], kind: &str) -> Result<Change> {
        let mut change = Change::None;
        for member in old {
            // Stored values may have any of the names.
            let has_all = |it: &&Member| member.names.iter().all(|own| it.has_name(own.as_bytes()));
            let part = match new.iter().find(has_all) {
                // A client of the earlier release may run after the switch of versions.
                Some(next)
                    if next.names.len() > member.names.len() && self.rules != Rules::Input =>
                {
                    Err(Error::new(format!(
                        "the {kind} has a new name, which earlier clients would miss: keep the \
                         stored name by #[serde(rename)], in place of an alias"
                    )))
                }
                Some(next) if next.names.len() > member.names.len() => (self
                    .nodes(member.node, next.node))
                .map(|it| it.or(Change::of("it has a new name"))),
                Some(next) => self.nodes(member.node, next.node),
                None if kind == "field" => Err(Error::new(gone(kind))),
                None => self.forbid(gone(kind)),
            };
            change = change.or(placed(part, |error| error.in_field(member.name()))?);
        }
        let is_new = |member: &&Member| !old.iter().any(|it| it.shares_a_name(member));
        for member in new.iter().filter(is_new) {
            let part = if member.is_required {
                self.forbid("the field is new, so it needs #[serde(default)]".into())
            } else {
                Ok(Change::of(&format!("the {kind} is new")))
            };
            change = change.or(placed(part, |error| error.in_field(member.name()))?);
        }
        Ok(change)
    }
}

fn gone(kind: &str) -> String {
    format!(
        "the {kind} is gone, so its values would be lost: keep its name, for example by \
         #[serde(alias)]"
    )
}

/// Says in which part a change is, whether it is allowed or not.
fn placed(change: Result<Change>, place: impl Fn(Error) -> Error) -> Result<Change> {
    Ok(match change.map_err(&place)? {
        Change::None => Change::None,
        Change::Addition(what) => Change::Addition(place(what)),
    })
}

impl Node {
    /// The names of a struct, for a comparison with a type that has `flatten`. A field with an
    /// alias does not show which name it writes.
    fn outline(&self) -> Outline {
        let names = |fields: &[Member]| {
            let name =
                |it: &Member| (it.names.len() == 1).then(|| (it.name().into(), Outline::default()));
            fields.iter().map(name).collect()
        };
        let fields = match self {
            Self::Struct(fields) => names(fields),
            _ => None,
        };
        Outline {
            fields,
            ..Outline::default()
        }
    }

    fn describe(&self) -> String {
        let text = match self {
            Self::Integer(0, max) => return format!("a u{}", max.count_ones()),
            Self::Integer(_, max) => return format!("an i{}", max.count_ones() + 1),
            Self::Tuple(elements) => return format!("a tuple of {}", elements.len()),
            Self::Opaque | Self::Outlined(_) | Self::Any => "any value",
            Self::NoContent => "a variant without content",
            Self::Unit => "`()`",
            Self::Bool => "a bool",
            Self::I128 => "an i128",
            Self::U128 => "a u128",
            Self::F32 => "an f32",
            Self::F64 => "an f64",
            Self::Char => "a char",
            Self::Text => "a string",
            Self::Bytes => "bytes",
            Self::Option(_) => "an option",
            Self::Sequence(_) => "a sequence",
            Self::Set(_) => "a set",
            Self::Map(..) => "a map",
            Self::Struct(_) => "a struct",
            Self::Enum(_) => "an enum",
        };
        text.into()
    }
}
