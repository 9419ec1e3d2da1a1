//! Changes below `tag`, `untagged` and `flatten`, which only the outlines show.

use std::collections::{BTreeMap, HashMap};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::*;
use crate::typed::msgpack::{self, MAX_DEPTH, SomeNil};

/// What a reply of the type `New` is to one of the recorded type `Old`.
fn change<Old, New>() -> String
where
    Old: Serialize + DeserializeOwned,
    New: Serialize + DeserializeOwned,
{
    let mut record = Vec::new();
    msgpack::encode(
        &mut record,
        &Schema::of::<Old>(),
        MAX_DEPTH,
        SomeNil::Refuse,
    )
    .expect("flat");
    let (old, _) = msgpack::decode(&record, MAX_DEPTH).expect("it reads back");
    match Schema::of::<New>().change_from(&old, Rules::Output) {
        Ok(Change::None) => "same".into(),
        Ok(Change::Addition(what)) => format!("needs a version: {what}"),
        Err(why) => format!("refused: {why}"),
    }
}

type Pair<T> = (Meta, Vec<Option<T>>);

/// The type in each kind of place, beside required parts that are opaque too.
#[derive(Serialize, Deserialize)]
enum Everywhere<T> {
    Other,
    Deep {
        before: Meta,
        #[serde(alias = "a_map")]
        map: HashMap<(String, Level), Pair<T>>,
        after: Meta,
    },
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Meta {
    Owner { name: String },
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
enum Level {
    Low,
}

/// The type inside the buffer of a tagged enum.
#[derive(Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Buffered<T> {
    Other,
    Deep {
        id: u8,
        map: BTreeMap<Level, (u8, Vec<T>)>,
    },
}

/// Refuses every value that the search makes up.
#[derive(Serialize, Deserialize)]
#[serde(try_from = "String")]
struct Picky(String);

impl TryFrom<String> for Picky {
    type Error = &'static str;

    fn try_from(text: String) -> std::result::Result<Self, &'static str> {
        text.starts_with("id-").then_some(Self(text)).ok_or("no id")
    }
}

/// One test for each row: the types `Old` and `New`, the beginning and the end of the outcome, and
/// other types to put them into. Each of those takes about a second to compile.
macro_rules! changes {
    ($($name:ident: { $($types:item)* } $outcome:literal, $end:literal $(, $place:ident)*;)*) => {$(
        #[test]
        fn $name() {
            $(#[derive(Serialize, Deserialize)] $types)*
            let check = |found: String| assert!(found.starts_with($outcome) && found.contains($end), "{found}");
            check(change::<Old, New>());
            $(check(change::<$place<Old>, $place<New>>());)*
            assert_eq!(change::<New, New>(), "same");
        }
    )*};
}

changes! {
    a_flattened_struct_gets_a_field:
        { struct A { id: u32 } struct Old { name: String, #[serde(flatten)] rest: A }
          struct B { id: u32, #[serde(default)] cores: u8 } struct New { name: String, #[serde(flatten)] rest: B } }
        "needs a version", "cores`: the field is new", Everywhere, Buffered;
    the_second_variant_with_flatten_gets_a_field:
        { struct A { id: u8 } enum Old { One { #[serde(flatten)] a: A }, Two { #[serde(flatten)] a: A } }
          enum New { One { #[serde(flatten)] a: A }, Two { #[serde(flatten)] a: A, cores: Option<u8> } } }
        "needs a version", "Two.cores`: the field is new";
    a_field_beside_a_flattened_map_is_renamed:
        { struct Old { user: Option<String>, #[serde(flatten)] rest: HashMap<String, u8> }
          struct New { owner: Option<String>, #[serde(flatten)] rest: HashMap<String, u8> } }
        "refused", "user`: the field is gone";
    a_struct_gets_flatten_and_renames_a_field:
        { struct Old { id: u8, user: Option<String> }
          struct B { owner: Option<String> } struct New { id: u8, #[serde(flatten)] rest: B } }
        "refused", "user`: the field is gone";
    a_flattened_tagged_enum_gets_a_field:
        { #[serde(tag = "op")] enum A { Get, Put { key: String } } struct Old { id: u8, #[serde(flatten)] op: A }
          #[serde(tag = "op")] enum B { Get { key: Option<String> }, Put { key: String } } struct New { id: u8, #[serde(flatten)] op: B } }
        "needs a version", "Get.key`: the field is new";
    a_tagged_enum_renames_a_skipped_field:
        { #[serde(tag = "t")] enum Old { Run { #[serde(skip_serializing_if = "Option::is_none")] user: Option<String> } }
          #[serde(tag = "t")] enum New { Run { #[serde(skip_serializing_if = "Option::is_none")] owner: Option<String> } } }
        "refused", "Run.user`: the field is gone", Everywhere;
    an_enum_in_a_tagged_enum_gets_a_variant:
        { enum A { Low, High(u8) } #[serde(tag = "t")] enum Old { Run { level: Option<A> } }
          enum B { Low, High(u8), Top } #[serde(tag = "t")] enum New { Run { level: Option<B> } } }
        "needs a version", "Run.level.Top`: the variant is new";
    an_integer_in_a_tagged_enum_gets_wider:
        { #[serde(tag = "t")] enum Old { Run { id: u32 } } #[serde(tag = "t")] enum New { Run { id: u64 } } }
        "needs a version", "Run.id`: it has other values";
    a_variant_without_a_made_up_value_gets_a_field:
        { #[serde(tag = "t")] enum Old { Run { id: Picky } } #[serde(tag = "t")] enum New { Run { id: Picky, cores: Option<u8> } } }
        "needs a version", "Run`: it has other values";
    an_adjacently_tagged_enum_renames_a_field:
        { #[serde(tag = "t", content = "c")] enum Old { Stop, Wait(u8), Run { user: Option<String> } }
          #[serde(tag = "t", content = "c")] enum New { Stop, Wait(u8), Run { owner: Option<String> } } }
        "refused", "Run.c.user`: the field is gone", Buffered;
    a_variant_of_a_tagged_enum_is_renamed_with_an_alias:
        { #[serde(tag = "t")] enum Old { Run { id: u8 } } #[serde(tag = "t")] enum New { #[serde(alias = "Run")] Go { id: u8 } } }
        "refused", "Run`: the variant is gone";
    a_tagged_enum_with_a_fallback_gets_a_variant:
        { enum A { Low, High, #[serde(other)] Other } #[serde(tag = "t")] enum Old { Start { level: A }, Done { code: u8 }, #[serde(other)] Other }
          #[serde(tag = "t")] enum New { Start { level: A }, Pause { ms: u8 }, Done { code: u8 }, #[serde(other)] Other } }
        "needs a version", "Pause`: the variant is new";
    a_hidden_enum_with_a_fallback_gets_a_variant:
        { enum A { Low, High(u8), #[serde(other)] Other } #[serde(tag = "t")] enum Old { Run { level: A } }
          enum B { Low, Top, High(u8), #[serde(other)] Other } #[serde(tag = "t")] enum New { Run { level: B } } }
        "needs a version", "level.Top`: the variant is new";
    an_untagged_enum_gets_a_variant_whose_field_has_another_type:
        { #[serde(untagged)] enum Old { Name { id: String, user: String } }
          #[serde(untagged)] enum New { Name { id: String, user: String }, Number { id: u64, shard: u8 } } }
        "needs a version", "id`: it has other values";
    an_untagged_enum_gets_a_variant:
        { #[serde(untagged)] enum Old { Id(u32), Pair(u8, u8) } #[serde(untagged)] enum New { Id(u32), Pair(u8, u8), Name(String) } }
        "needs a version", "it has other values";
    an_untagged_enum_gets_a_variant_with_known_names:
        { #[serde(untagged)] enum Old { Both { a: u8, b: u8 } } #[serde(untagged)] enum New { Both { a: u8, b: u8 }, One { a: u8 } } }
        "needs a version", "it has other values";
    a_later_variant_of_an_untagged_enum_renames_a_field:
        { #[serde(untagged)] enum Old { A { a: u8, x: u8 }, B { b: serde_json::Value, x: u8, user: Option<u8> } }
          #[serde(untagged)] enum New { A { a: u8, x: u8 }, B { b: serde_json::Value, x: u8, owner: Option<u8> } } }
        "refused", "user`: the field is gone", Buffered;
    a_recursive_tagged_enum_gets_a_field:
        { #[serde(tag = "t")] enum Old { Add { l: Box<Old>, r: Box<Old> }, Mul { l: Box<Old>, r: Box<Old> }, One }
          #[serde(tag = "t")] enum New { Add { l: Box<New>, r: Box<New> }, Mul { l: Box<New>, r: Box<New>, exact: Option<bool> }, One } }
        "needs a version", "Mul.exact`: the field is new";
    a_recursive_untagged_enum_gets_a_variant:
        { #[serde(untagged)] enum Old { List(Vec<Old>), Map(BTreeMap<String, Old>), Id(u8) }
          #[serde(untagged)] enum New { List(Vec<New>), Map(BTreeMap<String, New>), Id(u8), Flag(bool) } }
        "needs a version", "it has other values";
    another_order_and_other_rust_names_are_no_change:
        { enum A { Low, High(u8), Top } struct AA { level: A, at: std::time::SystemTime, any: serde_json::Value }
          #[serde(tag = "t")] enum Old { Run { id: u32, user: Option<String> }, Set(AA), Stop }
          enum B { Top, Low, High(u8) } struct Id(u32); struct BB { any: serde_json::Value, #[serde(default = "std::time::SystemTime::now")] at: std::time::SystemTime, level: B }
          #[serde(tag = "t")] enum New { Stop, Set(BB), Run { #[serde(rename = "user")] owner: Option<String>, id: Id } } }
        "same", "";
}

/// The snapshots of a rollout would have the new name, which the earlier release drops.
#[test]
fn a_hidden_field_of_the_state_gets_no_alias() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "t")]
    enum Old {
        Run { user: String },
    }
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "t")]
    enum New {
        Run {
            #[serde(alias = "user")]
            owner: String,
        },
    }
    let change = Schema::of::<New>().change_from(&Schema::of::<Old>(), Rules::Input);
    assert!(change.is_err_and(|it| it.to_string().contains("#[serde(rename)]")));
}

#[test]
fn an_opaque_type_has_one_outline_wherever_it_occurs() {
    let schema = Schema::of::<(Vec<Meta>, BTreeMap<u8, Meta>, Meta)>();
    assert_eq!(schema.nodes.iter().filter(|it| it.hides_names()).count(), 1);
}

/// The largest ordinary use must not exhaust the search.
#[test]
fn a_large_tagged_enum_has_its_outline() {
    #[derive(Serialize, Deserialize)]
    struct Limits {
        cores: u8,
        bytes: u64,
        labels: BTreeMap<String, String>,
        until: Option<std::time::SystemTime>,
    }
    macro_rules! large {
        ($($variant:ident)*) => {
            #[derive(Serialize, Deserialize)]
            #[serde(tag = "t")]
            enum Large {
                $($variant { id: u64, name: String, tags: Vec<String>, owner: Meta, limits: Limits },)*
            }
        };
    }
    large!(A B C D E F G H I J K L M N O P Q R S T U V W X Y Z);
    let schema = Schema::of::<Large>();
    let Node::Outlined(outline) = schema.node(schema.root) else {
        panic!("the search is exhausted");
    };
    let fields = |outline: &Outline| outline.fields.clone().expect("a struct");
    assert_eq!(fields(&fields(&outline.variants["Z"])["limits"]).len(), 4);
}
