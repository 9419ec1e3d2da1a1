//! Finds the schema of a type.
//!
//! A `Deserialize` tells the deserializer what it expects: a struct with these fields, or a `u32`.
//! A *probe* is a deserializer that leads the type along a path to one of its parts, notes what the
//! part asks for, and ends with an error. So no value is ever complete, and a type that validates
//! its input hides nothing. For example, `Jobs { queue: Vec<Job> }` takes one probe for the empty
//! path, one for `queue`, one for `queue` and its element, and one for each field of `Job`.

use std::any::type_name;
use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::Serialize;
use serde::de::value::StrDeserializer;
use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, Visitor};

use crate::typed::msgpack::{Error, Result};
use crate::typed::schema::sample::{Sample, SampleFields};
use crate::typed::schema::search::{Search, is_adjacently_tagged};
use crate::typed::schema::{Id, Member, Node, Schema};

type Name = &'static str;
type Names = &'static [Name];

/// A part that lies deeper, or follows so many others, counts as opaque.
const MAX_PATH: usize = 96;
const MAX_NODES: usize = 20_000;
/// Each element of a tuple needs samples of the elements before it.
const MAX_TUPLE: usize = 64;

#[derive(Clone, Copy)]
enum Step {
    /// An element of a tuple or of a sequence, or the content of an option. In a map, 0 is the key
    /// and 1 the value.
    Element(usize),
    /// A field, or the content of a variant.
    Member(Name),
}

/// What a probe asks at the end of its path.
#[derive(Clone, Copy)]
enum Question<'a> {
    Shape,
    /// Which field or variant has this name?
    Identity(Name),
    /// Which field does a struct miss that gets only these?
    Missing(&'a [Name]),
}

enum Answer {
    /// The shape, and a name by which the type is known again.
    Shape(Shape, Option<Name>),
    /// Equal for a name and its aliases.
    Identity(u64),
    Missing(Name),
}

#[derive(Clone)]
enum Shape {
    Leaf(Node),
    Option,
    Sequence,
    Set,
    Map,
    Tuple(usize),
    Struct(Names),
    Enum(Names),
    /// The key of a map is the name of a field: the map is a struct with `flatten`.
    Identifier,
}

impl Schema {
    pub(in crate::typed) fn of<T: Serialize + DeserializeOwned>() -> Self {
        let mut tracer = Tracer {
            deserialize: |probe| drop(T::deserialize(probe)),
            path: Vec::new(),
            nodes: Vec::new(),
            known: HashMap::new(),
        };
        let root = tracer.trace();
        let nodes = tracer.nodes;
        let mut schema = Self { nodes, root };
        if schema.has_opaque_part() {
            schema.outline_opaque_parts(Search::of::<T>());
        }
        schema
    }
}

struct Tracer {
    deserialize: fn(Probe<'_>),
    path: Vec<Step>,
    nodes: Vec<Node>,
    /// The types that were met, by their name or that of their visitor, and by their members.
    known: HashMap<(Name, Names), Id>,
}

impl Tracer {
    fn ask(&self, question: Question<'_>) -> Option<Answer> {
        let mut answer = None;
        let probe = Probe {
            path: &self.path,
            question,
            answer: &mut answer,
            may_recur: true,
            part: None,
        };
        // A sample may make a type panic.
        _ = catch_unwind(AssertUnwindSafe(|| (self.deserialize)(probe)));
        answer
    }

    fn at<T>(&mut self, step: Step, run: impl FnOnce(&mut Self) -> T) -> T {
        self.path.push(step);
        let result = run(self);
        self.path.pop();
        result
    }

    fn shape(&mut self) -> (Shape, Option<Name>) {
        let is_bounded = self.path.len() < MAX_PATH && self.nodes.len() < MAX_NODES;
        match is_bounded.then(|| self.ask(Question::Shape)).flatten() {
            Some(Answer::Shape(shape, visitor)) => (shape, visitor),
            _ => (Shape::Leaf(Node::Opaque), None),
        }
    }

    /// Returns the node of the part at the end of the path.
    fn trace(&mut self) -> Id {
        let (mut shape, mut visitor) = self.shape();
        if matches!(shape, Shape::Identifier)
            || matches!(shape, Shape::Map)
                && matches!(self.at(Step::Element(0), Self::shape).0, Shape::Identifier)
        {
            shape = Shape::Leaf(Node::Opaque);
            // The visitors of all variants with `flatten` have one name.
            visitor.take_if(|it| it.contains("visit_enum"));
        }
        let names = match &shape {
            // Each opaque type gets an outline, and so a node, of its own.
            Shape::Leaf(Node::Opaque) => &[],
            Shape::Leaf(leaf) => return self.leaf(leaf),
            Shape::Tuple(len) if *len > MAX_TUPLE => return self.leaf(&Node::Any),
            Shape::Struct(names) | Shape::Enum(names) => *names,
            _ => &[],
        };
        let id = self.nodes.len();
        if let Some(visitor) = visitor {
            let first = *self.known.entry((visitor, names)).or_insert(id);
            if first != id {
                return first;
            }
        }
        // The parts may refer to this node.
        self.nodes.push(Node::Tuple(Vec::new()));
        let mut element = |index| self.at(Step::Element(index), Self::trace);
        self.nodes[id] = match shape {
            Shape::Option => Node::Option(element(0)),
            Shape::Sequence => Node::Sequence(element(0)),
            Shape::Set => Node::Set(element(0)),
            Shape::Map => Node::Map(element(0), element(1)),
            Shape::Tuple(len) => Node::Tuple((0..len).map(element).collect()),
            Shape::Struct(names) => Node::Struct(self.fields(names)),
            Shape::Enum(names) => Node::Enum(self.members(names, &[])),
            Shape::Leaf(_) | Shape::Identifier => Node::Opaque,
        };
        id
    }

    fn leaf(&mut self, leaf: &Node) -> Id {
        self.nodes
            .iter()
            .position(|it| it == leaf)
            .unwrap_or_else(|| {
                self.nodes.push(leaf.clone());
                self.nodes.len() - 1
            })
    }

    /// A field that cannot be sampled ends the search for required fields. If a later one is new,
    /// the first stored value without it stops the node.
    fn fields(&mut self, names: Names) -> Vec<Member> {
        let mut required = Vec::new();
        while let Some(Answer::Missing(name)) = self.ask(Question::Missing(&required))
            && !required.contains(&name)
        {
            required.push(name);
        }
        self.members(names, &required)
    }

    fn members(&mut self, names: Names, required: &[Name]) -> Vec<Member> {
        let mut members: Vec<(Option<u64>, Member)> = Vec::new();
        for &name in names {
            let identity = match self.ask(Question::Identity(name)) {
                Some(Answer::Identity(identity)) => Some(identity),
                _ => None,
            };
            let is_same = |(other, _): &(Option<u64>, _)| identity.is_some() && *other == identity;
            let at = members.iter().position(is_same).unwrap_or_else(|| {
                let member = Member {
                    names: Vec::new(),
                    node: self.at(Step::Member(name), Self::trace),
                    is_required: false,
                };
                members.push((identity, member));
                members.len() - 1
            });
            members[at].1.names.push(name.into());
            members[at].1.is_required |= required.contains(&name);
        }
        members.into_iter().map(|(_, member)| member).collect()
    }
}

struct Probe<'a> {
    path: &'a [Step],
    question: Question<'a>,
    answer: &'a mut Option<Answer>,
    /// False for the content of a variant: the visitors of all variants have one name.
    may_recur: bool,
    /// The name of the type that has got the probe.
    part: Option<Name>,
}

/// Ends a probe.
fn end<T>() -> Result<T> {
    Err(Error::new("the probe has ended"))
}

impl<'a> Probe<'a> {
    /// The type asks for `shape`, by the visitor `V`. Returns the way on, or ends the probe.
    fn enter<V>(self, shape: Shape) -> Result<Inside<'a>> {
        let (step, path) = match (self.path, self.question) {
            ([step, path @ ..], _) => (Some(*step), path),
            ([], Question::Shape) => {
                let visitor = match shape {
                    // The wrappers that serde derives, as for `with`, all have one name.
                    Shape::Leaf(_) => self.part.filter(|it| !it.contains("__")),
                    _ => self.may_recur.then(type_name::<V>),
                };
                *self.answer = Some(Answer::Shape(shape, visitor));
                return end();
            }
            ([], _) => (None, self.path),
        };
        let probe = Probe {
            path,
            may_recur: true,
            ..self
        };
        let probe = Some(probe);
        Ok(Inside { step, probe })
    }

    fn lead<'de, S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value> {
        let part = Some(type_name::<S::Value>());
        seed.deserialize(Probe { part, ..self })
    }

    fn leaf<T>(self, node: Node) -> Result<T> {
        self.enter::<()>(Shape::Leaf(node))?;
        end()
    }
}

macro_rules! leaves {
    ($($method:ident => $node:expr,)*) => {$(
        fn $method<V: Visitor<'de>>(self, _: V) -> Result<V::Value> {
            self.leaf($node)
        }
    )*};
}

macro_rules! integers {
    ($($method:ident($type:ty))*) => {
        leaves!($($method => Node::Integer(<$type>::MIN as i64, <$type>::MAX as u64),)*);
    };
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Error;

    fn is_human_readable(&self) -> bool {
        false
    }

    integers!(deserialize_u8(u8) deserialize_u16(u16) deserialize_u32(u32) deserialize_u64(u64));
    integers!(deserialize_i8(i8) deserialize_i16(i16) deserialize_i32(i32) deserialize_i64(i64));
    leaves! {
        deserialize_bool => Node::Bool,
        deserialize_i128 => Node::I128,
        deserialize_u128 => Node::U128,
        deserialize_f32 => Node::F32,
        deserialize_f64 => Node::F64,
        deserialize_char => Node::Char,
        deserialize_str => Node::Text,
        deserialize_string => Node::Text,
        deserialize_bytes => Node::Bytes,
        deserialize_byte_buf => Node::Bytes,
        deserialize_unit => Node::Unit,
        deserialize_ignored_any => Node::Opaque,
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value> {
        if type_name::<V::Value>() == type_name::<serde_json::Value>() {
            return self.leaf(Node::Any);
        }
        self.leaf(Node::Opaque)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, _: V) -> Result<V::Value> {
        self.enter::<V>(Shape::Identifier)?;
        end()
    }

    /// A unit struct is stored as an empty array.
    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: Name, _: V) -> Result<V::Value> {
        self.enter::<V>(Shape::Tuple(0))?;
        end()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: Name, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_some(self.enter::<V>(Shape::Option)?.go_on()?)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        // Only its name tells a set, such as `HashSet<T>` or `OrdSet<T>`.
        let name = type_name::<V::Value>()
            .split('<')
            .next()
            .unwrap_or_default();
        let shape = if name.ends_with("Set") {
            Shape::Set
        } else {
            Shape::Sequence
        };
        visitor.visit_seq(self.enter::<V>(shape)?)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(self.enter::<V>(Shape::Tuple(len))?)
    }

    fn deserialize_tuple_struct<V>(self, _: Name, len: usize, visitor: V) -> Result<V::Value>
    where
        V: Visitor<'de>,
    {
        self.deserialize_tuple(len, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_map(self.enter::<V>(Shape::Map)?)
    }

    fn deserialize_struct<V>(self, _: Name, fields: Names, visitor: V) -> Result<V::Value>
    where
        V: Visitor<'de>,
    {
        // Its fields are the tag and the content, whose type depends on the tag.
        if is_adjacently_tagged(&(&visitor as &dyn de::Expected).to_string()) {
            return self.leaf(Node::Opaque);
        }
        if let ([], Question::Missing(given)) = (self.path, self.question) {
            let error = visitor.visit_map(SampleFields(given)).err();
            *self.answer = error.and_then(|it| it.lacking_field()).map(Answer::Missing);
            return end();
        }
        visitor.visit_map(self.enter::<V>(Shape::Struct(fields))?)
    }

    fn deserialize_enum<V>(self, _: Name, variants: Names, visitor: V) -> Result<V::Value>
    where
        V: Visitor<'de>,
    {
        visitor.visit_enum(self.enter::<V>(Shape::Enum(variants))?)
    }
}

/// Leads a visitor to one of its parts.
struct Inside<'a> {
    /// `None`: the path has ended, and the question is about a name.
    step: Option<Step>,
    probe: Option<Probe<'a>>,
}

impl<'a> Inside<'a> {
    fn go_on(&mut self) -> Result<Probe<'a>> {
        self.probe.take().map_or_else(end, Ok)
    }

    /// Lets the type of a part go on.
    fn lead<'de, S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        self.go_on()?.lead(seed)
    }

    /// Gives the visitor the name of the step, or asks for the identity of a name.
    fn name<'de, S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        if let Some(Step::Member(name)) = self.step {
            return seed.deserialize(StrDeserializer::new(name));
        }
        let probe = self.go_on()?;
        // Serde's derive reads a name as a variant of an enum `__Field`.
        if let Question::Identity(name) = probe.question
            && type_name::<S::Value>().contains("__Field")
        {
            let field = seed.deserialize(StrDeserializer::<Error>::new(name))?;
            let hasher = BuildHasherDefault::<DefaultHasher>::new();
            let identity = hasher.hash_one(std::mem::discriminant(&field));
            *probe.answer = Some(Answer::Identity(identity));
        }
        end()
    }
}

impl<'de> de::SeqAccess<'de> for Inside<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        if let Some(Step::Element(before @ 1..)) = &mut self.step {
            *before -= 1;
            return seed.deserialize(Sample::new()).map(Some);
        }
        self.lead(seed).map(Some)
    }
}

impl<'de> de::MapAccess<'de> for Inside<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        match self.step {
            _ if self.probe.is_none() => end(),
            Some(Step::Element(0)) => self.lead(seed).map(Some),
            Some(Step::Element(_)) => seed.deserialize(Sample::new()).map(Some),
            _ => self.name(seed).map(Some),
        }
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        self.lead(seed)
    }

    /// Most maps ask for whole entries, so their values need no sample of a key.
    fn next_entry_seed<K, V>(&mut self, key: K, value: V) -> Result<Option<(K::Value, V::Value)>>
    where
        K: DeserializeSeed<'de>,
        V: DeserializeSeed<'de>,
    {
        if !matches!(self.step, Some(Step::Element(1))) {
            self.next_key_seed(key)?;
        }
        self.next_value_seed(value)?;
        end()
    }
}

impl<'de, 'a> de::EnumAccess<'de> for Inside<'a> {
    type Error = Error;
    type Variant = Probe<'a>;

    fn variant_seed<S: DeserializeSeed<'de>>(mut self, seed: S) -> Result<(S::Value, Probe<'a>)> {
        Ok((self.name(seed)?, self.go_on()?))
    }
}

impl<'de> de::VariantAccess<'de> for Probe<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<()> {
        self.leaf(Node::NoContent)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value> {
        self.lead(seed)
    }

    fn tuple_variant<V: Visitor<'de>>(mut self, len: usize, visitor: V) -> Result<V::Value> {
        self.may_recur = false;
        self.deserialize_tuple(len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(mut self, fields: Names, visitor: V) -> Result<V::Value> {
        self.may_recur = false;
        self.deserialize_struct("", fields, visitor)
    }
}
