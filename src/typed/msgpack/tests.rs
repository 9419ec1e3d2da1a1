//! The codec against `rmp-serde`, which has written the data of earlier releases, and against the
//! promise that a value reads back as it was or is refused.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::Debug;
use std::net::IpAddr;

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::*;

/// A seeded source of choices: splitmix64.
struct Choices(u64);

impl Choices {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ z >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ z >> 31
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    fn draw<T: Draw>(&mut self) -> T {
        T::draw(self)
    }

    fn several<T: Draw, C: FromIterator<T>>(&mut self) -> C {
        let count = [0, 1, 2, 17][self.below(4) as usize];
        (0..count).map(|_| self.draw()).collect()
    }
}

trait Draw: Debug + PartialEq + Serialize + DeserializeOwned {
    fn draw(from: &mut Choices) -> Self;
}

macro_rules! draws {
    ($($(<$parameter:ident>)? for $type:ty, |$from:pat_param| $value:expr;)*) => {$(
        impl$(<$parameter: Draw>)? Draw for $type {
            fn draw($from: &mut Choices) -> Self {
                $value
            }
        }
    )*};
}

draws! {
    for (), |_| ();
    // Each width of an integer, and often zero.
    for u64, |from| from.next().checked_shr(from.below(80) as u32).unwrap_or(0);
    for i64, |from| from.next().cast_signed() >> from.below(64);
    for u32, |from| from.draw::<u64>() as u32;
    for u128, |from| u128::from(from.draw::<u64>()) << from.below(65);
    for String, |from| "é".repeat([0, 1, 16, 200][from.below(4) as usize]);
    for IpAddr, |from| IpAddr::from((from.next() as u32).to_be_bytes());
    for HashSet<u64>, |from| from.several();
    for serde_json::Value, |from| match from.below(3) {
        0 => ().into(),
        1 => from.draw::<i64>().into(),
        _ => serde_json::json!({ "a": [null, 1.5], "b": from.draw::<String>() }),
    };
    <T> for Option<T>, |from| (from.below(3) > 0).then(|| from.draw());
    <T> for Vec<T>, |from| from.several();
    <T> for (u32, T), |from| (from.draw(), from.draw());
    <T> for HashMap<u32, T>, |from| from.several::<(u32, T), _>();
    <T> for External<T>, |from| match from.below(4) {
        0 => External::Unit,
        1 => External::Newtype(from.draw()),
        2 => External::Tuple(from.draw(), from.draw()),
        _ => External::Struct { value: from.draw() },
    };
    <T> for Renamed<T>, |from| Renamed { some_value: from.draw(), marker: Marker };
    <T> for Transparent<T>, |from| Transparent(from.draw());
    <T> for Tagged<T>, |from| from.draw::<Option<T>>().map_or(Tagged::Off, |value| Tagged::On { value });
    <T> for Adjacent<T>, |from| from.draw::<Option<T>>().map_or(Adjacent::Off, Adjacent::On);
    <T> for Untagged<T>, |from| match from.below(3) {
        0 => Untagged::Narrow(from.draw()),
        1 => Untagged::Wide(from.draw()),
        _ => Untagged::Struct { value: from.draw() },
    };
    <T> for Flattened<T>, |from| Flattened { id: from.draw(), rest: from.draw() };
    <T> for Skipping<T>, |from| Skipping { optional: from.draw(), list: from.draw(), count: from.draw() };
    <T> for SkippingTuple<T>, |from| SkippingTuple(from.draw(), from.draw());
    <T> for WriteOnly<T>, |from| WriteOnly { value: from.draw(), cache: from.draw() };
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum External<T> {
    Unit,
    Newtype(T),
    Tuple(i64, T),
    Struct { value: T },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Marker;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Renamed<T> {
    #[serde(alias = "earlier")]
    some_value: T,
    marker: Marker,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
struct Transparent<T>(T);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Tagged<T> {
    Off,
    On { value: T },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", content = "content")]
enum Adjacent<T> {
    Off,
    On(T),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged<T> {
    Narrow(u32),
    Wide(u64),
    Struct { value: T },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Flattened<T> {
    id: u32,
    #[serde(flatten)]
    rest: Inner<T>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Inner<T> {
    value: T,
}

draws!(<T> for Inner<T>, |from| Inner { value: from.draw() };);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Skipping<T> {
    #[serde(skip_serializing_if = "Option::is_none")]
    optional: Option<T>,
    /// It lacks a default.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    list: Vec<u32>,
    /// Its default is not the skipped value.
    #[serde(skip_serializing_if = "is_zero", default = "three")]
    count: u64,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

fn three() -> u64 {
    3
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(bound(deserialize = "T: Deserialize<'de>"))]
struct SkippingTuple<T>(
    #[serde(skip_serializing_if = "Option::is_none", default)] Option<T>,
    #[serde(skip_serializing_if = "Option::is_none", default)] Option<T>,
);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct WriteOnly<T> {
    value: T,
    #[serde(skip_deserializing)]
    cache: u64,
}

fn store<T: Serialize + DeserializeOwned>(value: &T) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let encoding = encode(&mut bytes, value, MAX_DEPTH, SomeNil::Refuse)?;
    read_back::<T>(&bytes, encoding, MAX_DEPTH, false).map(|_| bytes)
}

#[derive(Default)]
struct Tally {
    types: usize,
    stored: usize,
    refused: usize,
}

/// A value is stored, in the bytes of `rmp-serde`, only if it reads back equal. It is refused only
/// if `rmp-serde` would change it, or if it has a tuple that skips.
fn check<T: Draw>(tally: &mut Tally) {
    let name = std::any::type_name::<T>();
    tally.types += 1;
    for seed in 0..24 {
        let value: T = Choices(seed).draw();
        let reference = rmp_serde::to_vec_named(&value).expect("it serializes");
        let expected = rmp_serde::from_slice::<T>(&reference).ok();
        let read = decode::<T>(&reference, MAX_DEPTH).ok().map(|it| it.0);
        assert_eq!(read, expected, "{name}, seed {seed}");
        match store(&value) {
            Ok(bytes) => {
                assert_eq!(
                    (bytes, read),
                    (reference, Some(value)),
                    "{name}, seed {seed}"
                );
                tally.stored += 1;
            }
            Err(why) => {
                let is_needed = read != Some(value) || name.contains("SkippingTuple");
                assert!(is_needed, "{name}, seed {seed}: {why}");
                tally.refused += 1;
            }
        }
    }
}

/// Checks each of the wrappers around each of the types.
macro_rules! check_all {
    ($tally:expr, $wrappers:tt, [$($type:ty),*]) => {$(check_all!(@around $tally, $wrappers, $type);)*};
    (@around $tally:expr, [$($wrapper:ident),*], $type:ty) => {$(check::<$wrapper<$type>>($tally);)*};
}

#[test]
fn each_value_of_generated_types_reads_back_equal_or_is_refused() {
    type Map<T> = HashMap<u32, T>;
    let mut tally = Tally::default();
    check_all!(
        &mut tally,
        [
            Option, Map, External, Renamed, Transparent, Tagged, Adjacent, Untagged, Flattened,
            Skipping, SkippingTuple, WriteOnly
        ],
        [
            (),
            u128,
            IpAddr,
            Option<Option<String>>,
            serde_json::Value,
            Vec<Tagged<HashSet<u64>>>,
            External<Skipping<i64>>
        ]
    );
    assert_eq!(tally.types, 84);
    assert!(
        tally.stored > 1000 && tally.refused > 300,
        "{} and {}",
        tally.stored,
        tally.refused
    );
}

#[test]
fn a_refusal_names_the_field() {
    fn refusal<T: Draw>(value: T) -> String {
        let value = BTreeMap::from([("jobs".to_owned(), vec![External::Struct { value }])]);
        store(&value).expect_err("it would change").to_string()
    }
    let skipping = |list, count| Skipping::<u32> {
        optional: None,
        list,
        count,
    };
    for (why, place) in [
        (refusal(Some(None::<u32>)), "`: a `Some` around"),
        (refusal(Tagged::On { value: 1u128 }), "`: "),
        (
            refusal(skipping(vec![], 1)),
            "`: the field `list` is missing",
        ),
        (refusal(skipping(vec![1], 0)), ".count`: it appears"),
        (
            refusal(WriteOnly {
                value: (),
                cache: 1,
            }),
            ".cache`: it reads back as another",
        ),
        (
            refusal(SkippingTuple(None, Some(1u32))),
            "`: the tuple skips",
        ),
    ] {
        assert!(
            why.starts_with(&format!("at `jobs[0].Struct.value{place}")),
            "{why}"
        );
    }
}

#[test]
fn a_marked_some_reads_back() {
    for value in [None, Some(None), Some(Some(None)), Some(Some(Some(())))] {
        let mut bytes = Vec::new();
        encode(&mut bytes, &value, MAX_DEPTH, SomeNil::Mark).expect("encoded");
        assert_eq!(decode(&bytes, MAX_DEPTH).ok().map(|it| it.0), Some(value));
    }
}

#[test]
fn each_marker_is_read_as_rmp_serde_reads_it_and_written_back() {
    for marker in (0..=u8::MAX).filter(|it| *it != token::SOME) {
        // For each width, one of these is a length of 2.
        for length in [&[2][..], &[0, 2], &[0, 0, 0, 2]] {
            let bytes = [&[marker], length, &[1; 64]].concat();
            let (mut rest, mut own_rest) = (&bytes[..], &bytes[..]);
            let read = IgnoredAny::deserialize(&mut rmp_serde::Deserializer::new(&mut rest));
            let value = split_value(&mut own_rest).ok();
            assert_eq!(
                value.map(|_| own_rest),
                read.ok().map(|_| rest),
                "{marker:x}"
            );
            let Some(value) = value else { continue };
            assert!(decode::<IgnoredAny>(value, 1).is_ok(), "{marker:x}");
            let (token, mut written) = (Token::read(&mut { value }).expect("read"), Vec::new());
            token.write(&mut written);
            written.extend([1; 64]);
            match (token, Token::read(&mut &written[..]).expect("read")) {
                (Token::Signed(signed), Token::Unsigned(it)) => assert_eq!(signed as u64, it),
                (token, again) => assert_eq!(token, again, "{marker:x}"),
            }
        }
    }
}

#[test]
fn any_bytes_are_an_error_or_a_value() {
    type Target = Vec<External<Flattened<Option<Adjacent<Map>>>>>;
    type Map = HashMap<u32, String>;
    for seed in 0..300 {
        let mut choices = Choices(seed);
        let mut bytes = rmp_serde::to_vec_named(&choices.draw::<Target>()).expect("encoded");
        assert!(decode::<Target>(&bytes[..bytes.len() - 1], MAX_DEPTH).is_err());
        let at = choices.below(bytes.len() as u64) as usize;
        bytes[at] = choices.next() as u8;
        if decode::<Target>(&bytes, MAX_DEPTH).is_ok() {
            hash(&bytes).expect("a decoded value has a hash");
        }
    }
    assert!(decode::<u8>(&[7, 0], MAX_DEPTH).is_err());
    assert!(decode::<Vec<u8>>(&[0xdd, 0xff, 0xff, 0xff, 0xff], MAX_DEPTH).is_err());
}

#[test]
fn the_deepest_message_has_128_levels() {
    #[derive(Deserialize)]
    struct Endless(#[expect(dead_code, reason = "it is only decoded")] Option<Box<Endless>>);

    let nested = |levels| [&[0x91].repeat(levels)[..], &[0]].concat();
    assert!(decode::<IgnoredAny>(&nested(MAX_DEPTH), MAX_DEPTH).is_ok());
    assert!(decode::<IgnoredAny>(&nested(MAX_DEPTH + 1), MAX_DEPTH).is_err());
    assert!(decode::<IgnoredAny>(&[token::SOME; 100_000], MAX_DEPTH).is_err());
    assert!(decode::<Endless>(&[0], MAX_DEPTH).is_err());
}

#[test]
fn a_hash_ignores_the_order_and_nothing_else() {
    let hash_of = |value: serde_json::Value| hash(&store(&value).expect("stored")).expect("a hash");
    let sets = [(); 2].map(|()| store(&HashSet::<u64>::from_iter(0..100)).expect("stored"));
    assert_ne!(sets[0], sets[1]);
    assert_eq!(hash(&sets[0]).ok(), hash(&sets[1]).ok());
    let texts = [
        "[]",
        "{}",
        "[0]",
        "[0,0]",
        "[[0]]",
        "[1,2]",
        "[0,3]",
        r#"{"a":1,"b":2}"#,
        r#"{"a":2,"b":1}"#,
    ];
    let hashes = texts.map(|text| hash_of(serde_json::from_str(text).expect("JSON")));
    assert_eq!(HashSet::from(hashes).len(), texts.len());
    // Nodes compare it.
    assert_eq!(hashes[7], 1_963_452_365_736_373_991);
}

#[test]
fn a_type_may_add_fields_and_rename_them_but_drop_no_value() {
    let bytes = |text| store(&serde_json::from_str::<serde_json::Value>(text).expect("JSON"));
    let given = bytes(r#"{"user": "ada", "tags": [1, 1], "note": null}"#).expect("stored");
    for (read, loss) in [
        (r#"{"user": "ada", "tags": [1, 1], "new": 0}"#, ""),
        (r#"{"owner": "ada", "tags": [1, 1]}"#, ""),
        (r#"{"owner": "", "tags": [1, 1]}"#, "at `user`"),
        (r#"{"owner": null, "tags": [1, 1]}"#, "at `user`"),
        (
            r#"{"user": "ada", "tags": [1]}"#,
            "the type would drop elements",
        ),
    ] {
        let found = require_kept(&given, &bytes(read).expect("stored")).err();
        let found = found.map_or(String::new(), |it| it.to_string());
        assert!(
            found.starts_with(loss) && found.is_empty() == loss.is_empty(),
            "{read}: {found}"
        );
    }
}
