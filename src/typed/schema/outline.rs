//! Finds the *outline* of a part that hides its names from a probe: the fields and variants that
//! its made-up values (`search.rs`) have once the type has written them.
//!
//! An outline may lack something. No hint names an optional field beside or below `flatten` that
//! `skip_serializing_if` leaves out, and a type may refuse every made-up value. So an outline only
//! serves to refuse a release. It never decides what an earlier release can read.
//!
//! Records store outlines. If this search finds more or less in a later release of ringraft, an
//! unchanged type would need a higher `App::VERSION`: give such outlines another node.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;

use serde::{Deserialize, Serialize};

use crate::typed::msgpack::{Hint, Token};
use crate::typed::schema::search::{Found, Search, seeds};
use crate::typed::schema::value::{Step, Value};
use crate::typed::schema::{Id, Member, Node, Schema};

/// The levels of an outline. Each is two levels of the record's MessagePack.
const MAX_LEVELS: usize = 24;
/// A variant's fields are counted until so many positions had none, or one that takes any value.
const MAX_UNREAD_POSITIONS: usize = 8;
/// The types that accept the same seeds, and that only their own words tell apart.
const PRIMITIVES: [&str; 11] = [
    "u8",
    "u16",
    "u32",
    "u64",
    "i8",
    "i16",
    "i32",
    "i64",
    "f32",
    "f64",
    "a character",
];

/// The union of all variants of an `untagged` enum. The variants of a tag are like those of any
/// enum.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Outline {
    /// A bit for each of the `PRIMITIVES` that the part is, and above these for each of its seeds.
    pub(super) kinds: u64,
    /// The number of its structs that differ in their names. For the variant of a tag, the number
    /// of its fields, which is known without a value.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) count: usize,
    /// The variant is read under this name, and written under another.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_alias: bool,
    /// `None`: no value of the part is known that is a map.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) fields: Option<BTreeMap<String, Outline>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) variants: BTreeMap<String, Outline>,
    /// The elements of a tuple, or the one type of the elements or values of a collection.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) elements: Vec<Outline>,
}

fn is_zero(count: &usize) -> bool {
    *count == 0
}

impl Outline {
    fn element(&mut self, index: usize) -> &mut Self {
        let len = self.elements.len().max(index + 1);
        self.elements.resize_with(len, Self::default);
        &mut self.elements[index]
    }
}

impl Schema {
    /// Gives each opaque part its outline. A type that exhausts the search gets none, since the
    /// order of its fields would decide which.
    pub(super) fn outline_opaque_parts(&mut self, search: Search) {
        let mut explorer = Explorer {
            search,
            outer_types: Vec::new(),
            visited: BTreeSet::new(),
            outlines: Vec::new(),
        };
        explorer.visit(self, self.root, &Value::poison(), &[]);
        if explorer.search.is_exhausted() {
            return tracing::warn!(
                "types too large, so a change below tag, untagged or flatten goes unchecked"
            );
        }
        for (id, outline) in explorer.outlines {
            self.nodes[id] = Node::Outlined(Box::new(outline));
        }
    }
}

struct Explorer {
    search: Search,
    /// What the parts around the present one expect. `None`: the words name no type.
    outer_types: Vec<Option<BTreeSet<String>>>,
    visited: BTreeSet<Id>,
    outlines: Vec<(Id, Outline)>,
}

impl Explorer {
    /// Follows the visible parts to the opaque ones. `root` is complete but for the part at
    /// `place`, as far as the search has found values.
    fn visit(&mut self, schema: &Schema, id: Id, root: &Value, place: &[Step]) {
        if !self.visited.insert(id) {
            return;
        }
        let member = |it: &Member| {
            let names = it.names.iter().map(|name| Value::text(name));
            (it.node, Step::Entry(names.collect()).below(place))
        };
        let element = |(index, id): (usize, &Id)| (*id, Step::Element(index).below(place));
        let empty_map = || root.with(place, Value::Map(Vec::new()));
        let (root, parts) = match schema.node(id) {
            Node::Opaque => {
                let mut outline = Outline::default();
                self.explore(root, place, &mut outline);
                return self.outlines.push((id, outline));
            }
            Node::Option(id) => (root.clone(), vec![(*id, place.to_vec())]),
            Node::Sequence(id) | Node::Set(id) => {
                let empty = root.with(place, Value::Sequence(Vec::new()));
                (empty, vec![element((0, id))])
            }
            Node::Map(_, id) => {
                let value = self.search.map_value(&empty_map(), place);
                (empty_map(), Vec::from_iter(value.map(|it| (*id, it))))
            }
            Node::Tuple(ids) => (
                self.completed(root, place, Value::Sequence(Vec::new())),
                ids.iter().enumerate().map(element).collect(),
            ),
            Node::Struct(fields) => (
                self.completed(root, place, Value::Map(Vec::new())),
                fields.iter().map(member).collect(),
            ),
            Node::Enum(variants) => (empty_map(), variants.iter().map(member).collect()),
            _ => return,
        };
        for (id, place) in parts {
            self.visit(schema, id, &root, &place);
        }
    }

    fn completed(&self, root: &Value, place: &[Step], seed: Value) -> Value {
        let probe = self.search.probe(root, place);
        let mut findings = self.search.all(root, place, &probe, seed.clone());
        (findings.values.pop()).map_or_else(|| root.with(place, seed), |it| it.root)
    }

    /// Adds what the part at `place` shows to `outline`.
    fn explore(&mut self, root: &Value, place: &[Step], outline: &mut Outline) {
        let probe = self.search.probe(root, place);
        let expected = BTreeSet::from_iter(probe.expected().into_iter().map(String::from));
        let variants = self.search.variants(root, place, &probe);
        // For example, "struct Job" names a type, and "a sequence" does not.
        let words = expected.iter().cloned();
        let words = BTreeSet::from_iter(
            words.chain(variants.iter().filter_map(|it| Some(it.as_text()?.into()))),
        );
        let own_type = Some(words)
            .filter(|it| it.len() > 1 || it.iter().any(|it| it.contains(char::is_uppercase)));
        let is_inside_itself = own_type.is_some() && self.outer_types.contains(&own_type);
        if expected.is_empty() || is_inside_itself || self.outer_types.len() == MAX_LEVELS {
            return;
        }
        self.outer_types.push(own_type);
        for (bit, primitive) in PRIMITIVES.iter().enumerate() {
            outline.kinds |= u64::from(expected.contains(*primitive)) << bit;
        }
        let mut names = BTreeSet::new();
        for variant in &variants {
            let written = self.search.written_name(root, place, &probe, variant);
            if let Some(content) = variant_of(outline, variant, written.as_deref(), &mut names) {
                let root = root.with(place, Value::Map(Vec::new()));
                self.explore(
                    &root,
                    &Step::Entry(vec![variant.clone()]).below(place),
                    content,
                );
            }
        }
        let mut structs = BTreeSet::new();
        for (bit, seed) in (PRIMITIVES.len()..).zip(seeds()) {
            let findings = self.search.all(root, place, &probe, seed);
            for bare in &findings.tagged {
                if let Some(name) = variant_in(&bare.root, place, bare.tag).and_then(Value::as_text)
                {
                    outline.variants.entry(name.into()).or_default().count =
                        self.count_fields(&bare.root, place);
                }
            }
            for Found { root: given, tag } in findings.values {
                let Some((root, skipped)) = self.as_written(&given, place) else {
                    continue;
                };
                outline.kinds |= 1 << bit;
                let written = variant_in(&root, place, tag).and_then(Value::as_text);
                match variant_in(&given, place, tag) {
                    None => structs.extend(self.explore_parts(&root, place, tag, skipped, outline)),
                    Some(variant) => {
                        if let Some(fields) = variant_of(outline, variant, written, &mut names) {
                            self.explore_parts(&root, place, tag, skipped, fields);
                        }
                    }
                }
            }
        }
        outline.count = outline.count.max(structs.len());
        self.outer_types.pop();
    }

    /// The root with the part as the type writes it, and the fields that the type has left out.
    /// `None`: the type writes another kind of value. For example, a struct also reads a sequence.
    fn as_written(&self, root: &Value, place: &[Step]) -> Option<(Value, Vec<&'static str>)> {
        let (given, trial) = (root.get(place)?, self.search.trial(root));
        let written = trial.written?;
        // `skip_serializing_if` may have left out the part itself.
        let written = written.get(place).unwrap_or(given);
        let is_alike = match given {
            Value::Leaf(_) => given == written,
            _ => discriminant(given) == discriminant(written),
        };
        let skipped = trial.hints.iter().filter_map(|hint| match hint {
            Hint::SkippedField(name) => Some(*name),
            _ => None,
        });
        is_alike.then(|| (root.with(place, written.clone()), skipped.collect()))
    }

    /// Explores the parts of a complete value. Returns the names of its fields if it is a map.
    fn explore_parts(
        &mut self,
        root: &Value,
        place: &[Step],
        tag: Option<&str>,
        mut skipped: Vec<&str>,
        outline: &mut Outline,
    ) -> Option<BTreeSet<String>> {
        let entries = match root.get(place)? {
            Value::Leaf(_) => return None,
            Value::Sequence(elements) => {
                for index in 0..elements.len().max(1) {
                    self.explore(
                        root,
                        &Step::Element(index).below(place),
                        outline.element(index),
                    );
                }
                return None;
            }
            Value::Map(entries) => entries,
        };
        if let Some(value) = self.search.map_value(root, place) {
            self.explore(root, &value, outline.element(0));
        }
        // Another struct of the root may have skipped the field.
        skipped.retain(|name| self.search.is_read(root, &Step::name(name).below(place)));
        let names = entries.iter().filter_map(|(key, _)| key.as_text());
        let names = BTreeSet::from_iter(names.chain(skipped).map(String::from));
        let fields = outline.fields.get_or_insert_default();
        for name in &names {
            let field = fields.entry(name.clone()).or_default();
            if tag != Some(name) {
                self.explore(root, &Step::name(name).below(place), field);
            }
        }
        Some(names)
    }

    /// A variant takes the position of a field for its name.
    fn count_fields(&self, root: &Value, place: &[Step]) -> usize {
        let (mut fields, mut unread) = (0, 0);
        // A variant that is a map reads every position.
        for position in 0..u8::MAX {
            let key = Value::leaf(Token::Unsigned(position.into()));
            let is_read = self
                .search
                .is_read(root, &Step::Entry(vec![key]).below(place));
            *if is_read { &mut fields } else { &mut unread } += 1;
            if unread == MAX_UNREAD_POSITIONS {
                break;
            }
        }
        fields
    }
}

/// The value of the tag of the part at `place`.
fn variant_in<'a>(root: &'a Value, place: &[Step], tag: Option<&str>) -> Option<&'a Value> {
    root.get(&Step::name(tag?).below(place))
}

/// The outline for the content of a variant, which the type has got by its name or position.
/// `None`: the name is an alias, or the position leads to a variant that is among the `explored`.
fn variant_of<'a>(
    outline: &'a mut Outline,
    given: &Value,
    written: Option<&str>,
    explored: &mut BTreeSet<String>,
) -> Option<&'a mut Outline> {
    let name = given
        .as_text()
        .or(written.filter(|it| !explored.contains(*it)))?;
    explored.insert(name.into());
    let content = outline.variants.entry(name.into()).or_default();
    content.is_alias = written.is_some_and(|it| it != name);
    (!content.is_alias).then_some(content)
}
