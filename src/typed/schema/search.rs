//! Makes up values that a type accepts, by trial and by the hints in its errors
//! (`msgpack/hints.rs`). Unlike a sample, such a value also gets past `tag`, `untagged` and
//! `flatten`.
//!
//! For example, `#[serde(tag = "kind")] enum Job { Run { id: u32 } }` says of `{}` that `kind` is
//! missing. An unknown `kind` makes it name its variants, and `{kind: "Run"}` lacks `id`. It
//! refuses `id: nil`, and accepts `id: 1`.
//!
//! Every trial gives the whole value, the *root*, to the outermost type. A *place* is the path from
//! the root to a part.

use std::cell::Cell;
use std::panic::catch_unwind;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::typed::msgpack::{self, Hint, MAX_DEPTH, SomeNil, Token};
use crate::typed::schema::value::{Step, Value};

/// Bounds the time of a node's start.
const MAX_TRIALS: u32 = 200_000;
/// The most variants that are tried by position.
const MAX_POSITIONS: u64 = 128;
/// No enum has a variant of this name.
const UNKNOWN_NAME: &str = "\0";

/// The values with which a part begins, the likeliest first. The numbers are small, since a type
/// may allocate by them. An outline has a bit for each, so only append to the list.
pub(super) fn seeds() -> impl Iterator<Item = Value> {
    let common = [Token::Nil, Token::Unsigned(1), Token::Str(b"1")];
    let containers = [Value::Map(Vec::new()), Value::Sequence(Vec::new())];
    let rare = [
        Token::Bool(true),
        Token::Bin(&[1; 16]),
        Token::Str(b"2001-01-01T01:01:01Z"),
        Token::Str(b"2001-01-01T01:01:01"),
        Token::Str(b"2001-01-01"),
        Token::Str(b"https://example.invalid/"),
        Token::Str(b"127.0.0.1"),
        Token::Str(b"127.0.0.1:1"),
        Token::Str(b"1.1.1"),
    ];
    let common = common.into_iter().map(Value::leaf);
    common.chain(containers).chain(rare.map(Value::leaf))
}

/// What a type has made of a root.
#[derive(Default)]
pub(super) struct Trial {
    /// The type has accepted the root, and writes it in this form.
    pub(super) written: Option<Value>,
    pub(super) hints: Vec<Hint>,
}

impl Trial {
    /// The hints that `earlier` did not have. An `untagged` enum repeats those of its other
    /// variants in every trial.
    fn hints_since(&self, earlier: &Self) -> Vec<Hint> {
        let mut known = Vec::from_iter(&earlier.hints);
        let is_new = |hint: &&Hint| {
            let at = known.iter().position(|it| it == hint);
            at.map(|at| known.swap_remove(at)).is_none()
        };
        self.hints.iter().filter(is_new).cloned().collect()
    }

    /// What the types expected that have got the poison.
    pub(super) fn expected(&self) -> Vec<&str> {
        let texts = self.hints.iter().filter_map(|hint| match hint {
            Hint::Expected(text) => Some(text.as_str()),
            _ => None,
        });
        texts.collect()
    }
}

/// A root in which the part at some place is complete.
#[derive(Clone)]
pub(super) struct Found {
    pub(super) root: Value,
    /// The name of the part's tag.
    pub(super) tag: Option<&'static str>,
}

/// The values that a search has found for one place.
#[derive(Default)]
pub(super) struct Findings {
    /// Whether the search goes on after the first value, to all variants of the part.
    wants_all: bool,
    pub(super) values: Vec<Found>,
    /// All variants of a tag, also those without a value. Each root has no field but the tag.
    pub(super) tagged: Vec<Found>,
}

impl Findings {
    fn is_done(&self) -> bool {
        !self.wants_all && !self.values.is_empty()
    }
}

/// The part that a search completes.
#[derive(Clone, Copy)]
struct Part<'a> {
    place: &'a [Step],
    /// The trial with the poison at that place.
    probe: &'a Trial,
    /// The incomplete part around this one.
    outer: Option<&'a Part<'a>>,
}

impl<'a> Part<'a> {
    fn outermost(place: &'a [Step], probe: &'a Trial) -> Self {
        let outer = None;
        Self {
            place,
            probe,
            outer,
        }
    }

    fn inner(&'a self, place: &'a [Step], probe: &'a Trial) -> Self {
        let outer = Some(self);
        Self {
            place,
            probe,
            outer,
        }
    }
}

pub(super) struct Search {
    /// Decodes the bytes as the outermost type, and encodes the result.
    rewrite: fn(&[u8]) -> Option<Vec<u8>>,
    trials_left: Cell<u32>,
}

impl Search {
    pub(super) fn of<T: Serialize + DeserializeOwned>() -> Self {
        let rewrite = |bytes: &[u8]| {
            let (value, _) = msgpack::decode::<T>(bytes, MAX_DEPTH).ok()?;
            let mut written = Vec::new();
            msgpack::encode(&mut written, &value, MAX_DEPTH, SomeNil::Mark).ok()?;
            Some(written)
        };
        let trials_left = Cell::new(MAX_TRIALS);
        Self {
            rewrite,
            trials_left,
        }
    }

    /// From now on every trial fails without a hint.
    pub(super) fn is_exhausted(&self) -> bool {
        self.trials_left.get() == 0
    }

    pub(super) fn trial(&self, root: &Value) -> Trial {
        let Some(left) = self.trials_left.get().checked_sub(1) else {
            return Trial::default();
        };
        self.trials_left.set(left);
        let (mut bytes, rewrite) = (Vec::new(), self.rewrite);
        root.write(&mut bytes);
        let (written, hints) = msgpack::observe(|| catch_unwind(|| rewrite(&bytes)).ok()?);
        let written = written.and_then(|it| Value::read(&mut &it[..]).ok());
        Trial { written, hints }
    }

    /// The trial with the poison at `place`.
    pub(super) fn probe(&self, root: &Value, place: &[Step]) -> Trial {
        self.trial(&root.with(place, Value::poison()))
    }

    /// Whether a type looks at the part at `place`.
    pub(super) fn is_read(&self, root: &Value, place: &[Step]) -> bool {
        !self.probe(root, place).expected().is_empty()
    }

    /// The place of a value in the map at `place`, if that map takes keys other than names.
    pub(super) fn map_value(&self, root: &Value, place: &[Step]) -> Option<Vec<Step>> {
        let at_key = Step::Key.below(place);
        let probe = self.probe(root, &at_key);
        let is_struct = probe
            .expected()
            .iter()
            .any(|it| it.ends_with(" identifier"))
            && self.variants(root, &at_key, &Trial::default()).is_empty();
        let key = if is_struct {
            // With `flatten`, a map may get the entries that no field has taken.
            Value::text("1")
        } else {
            let root = self.first(root, Part::outermost(&at_key, &probe))?;
            root.get(&at_key)?.clone()
        };
        Some(Step::Entry(vec![key]).below(place)).filter(|value| self.is_read(root, value))
    }

    /// The variants of the enums at `place`. An enum with `#[serde(other)]` refuses no name, and so
    /// names none. It takes the position of a variant, and its last variant for all higher ones.
    pub(super) fn variants(&self, root: &Value, place: &[Step], probe: &Trial) -> Vec<Value> {
        let trial = self.trial(&root.with(place, Value::text(UNKNOWN_NAME)));
        let names = trial.hints.iter().flat_map(|hint| match hint {
            Hint::Variants(names) => *names,
            _ => &[],
        });
        let names = Vec::from_iter(names.map(|it| Value::text(it)));
        let is_enum = |it: &&str| matches!(*it, "variant identifier" | "string or map");
        if names.is_empty() && probe.expected().iter().any(is_enum) {
            return Vec::from_iter((0..MAX_POSITIONS).map(|it| Value::leaf(Token::Unsigned(it))));
        }
        names
    }

    /// Whether the enum at `field` is a tag of the map around it. Any other enum may have content.
    fn is_tag(&self, root: &Value, field: Part<'_>, map: Part<'_>) -> bool {
        let with_content = Value::Map(vec![(Value::text(UNKNOWN_NAME), Value::leaf(Token::Nil))]);
        let trial = self.trial(&root.with(field.place, with_content));
        let is_first = root.get(map.place) == Some(&Value::Map(Vec::new()));
        is_first && map.probe.expected().into_iter().any(is_adjacently_tagged)
            || trial.hints_since(field.probe).contains(&Hint::WrongKind)
    }

    /// The name under which the enum at `place` writes one of its variants.
    pub(super) fn written_name(
        &self,
        root: &Value,
        place: &[Step],
        probe: &Trial,
        variant: &Value,
    ) -> Option<String> {
        let root = self.with_variant(root, Part::outermost(place, probe), variant)?;
        Some(self.trial(&root).written?.get(place)?.variant()?.into())
    }

    /// The values of the part at `place` that grow from `seed`. `probe` is that of the place.
    pub(super) fn all(&self, root: &Value, place: &[Step], probe: &Trial, seed: Value) -> Findings {
        let mut findings = Findings {
            wants_all: true,
            ..Findings::default()
        };
        let (root, tag) = (root.with(place, seed), None);
        self.complete(
            Found { root, tag },
            Part::outermost(place, probe),
            probe,
            &mut findings,
        );
        findings
    }

    /// The root with any value that the type accepts at `place`.
    fn first(&self, root: &Value, part: Part<'_>) -> Option<Value> {
        // A type that contains itself has to end by another variant.
        let outers = std::iter::successors(part.outer, |it| it.outer);
        let expected = part.probe.expected();
        if outers.filter(|it| it.probe.expected() == expected).count() >= 2 {
            return None;
        }
        let variants = self.variants(root, part.place, part.probe);
        (variants
            .iter()
            .find_map(|it| self.with_variant(root, part, it)))
        .or_else(|| seeds().find_map(|seed| self.grow(root, part, seed)))
    }

    /// The root with the first value of the part that grows from `seed`.
    fn grow(&self, root: &Value, part: Part<'_>, seed: Value) -> Option<Value> {
        let mut findings = Findings::default();
        let (root, tag) = (root.with(part.place, seed), None);
        self.complete(Found { root, tag }, part, part.probe, &mut findings);
        findings.values.pop().map(|it| it.root)
    }

    fn with_variant(&self, root: &Value, part: Part<'_>, variant: &Value) -> Option<Value> {
        self.grow(root, part, variant.clone()).or_else(|| {
            let root = root.with(part.place, Value::Map(Vec::new()));
            let content = Step::Entry(vec![variant.clone()]).below(part.place);
            self.first(&root, part.inner(&content, &self.probe(&root, &content)))
        })
    }

    /// Adds the fields or elements that the part lacks. `before` is the trial with the poison in
    /// place of its newest piece.
    fn complete(&self, value: Found, part: Part<'_>, before: &Trial, findings: &mut Findings) {
        let trial = self.trial(&value.root);
        // The poison follows a complete key, and only then does an outer part miss something.
        let mut is_complete = trial.written.is_some() || !trial.expected().is_empty();
        let mut hints = trial.hints_since(before);
        // Another variant of an `untagged` enum may accept a root by ignoring the piece.
        let refusals = hints.iter().filter(|it| **it == Hint::WrongKind).count();
        if (1..=refusals).contains(&before.expected().len()) {
            return;
        }
        hints.dedup();
        for hint in hints {
            let step = match (&hint, value.root.get(part.place)) {
                (Hint::MissingField(name), Some(map @ Value::Map(_)))
                    if map.get(&[Step::name(name)]).is_none() =>
                {
                    Some(Step::name(name))
                }
                (Hint::WrongLength(len), Some(Value::Sequence(all))) if all.len() == *len => {
                    Some(Step::Element(*len))
                }
                (Hint::MissingField(_) | Hint::WrongLength(_), _) => None,
                _ => continue,
            };
            let piece = step.map(|it| it.below(part.place));
            let piece = piece.map(|it| (self.probe(&value.root, &it), it));
            match piece.filter(|(probe, _)| has_taken(probe, &trial)) {
                Some((probe, piece)) => {
                    self.add(&value, part, part.inner(&piece, &probe), &hint, findings)
                }
                None => is_complete = true,
            }
            if findings.is_done() {
                return;
            }
        }
        if is_complete {
            findings.values.push(value);
        }
    }

    /// Adds the piece that `hint` has asked for, and then the others.
    fn add(
        &self,
        value: &Found,
        part: Part<'_>,
        piece: Part<'_>,
        hint: &Hint,
        findings: &mut Findings,
    ) {
        let variants = self.variants(&value.root, piece.place, piece.probe);
        if let Hint::MissingField(tag) = hint
            && !variants.is_empty()
            && self.is_tag(&value.root, piece, part)
        {
            for variant in variants {
                let root = value.root.with(piece.place, variant);
                let tag = value.tag.or(Some(tag));
                let tagged = Found { root, tag };
                findings.tagged.push(tagged.clone());
                self.complete(tagged, part, piece.probe, findings);
                if findings.is_done() {
                    return;
                }
            }
        } else if piece.probe.expected().is_empty() {
            // The piece takes any value, and the poison would spoil later probes.
            let root = value.root.with(piece.place, Value::leaf(Token::Nil));
            self.complete(Found { root, ..*value }, part, &Trial::default(), findings);
        } else {
            for root in self.choices(&value.root, part, piece, findings.wants_all) {
                self.complete(Found { root, ..*value }, part, piece.probe, findings);
            }
        }
    }

    /// Roots with a value for the piece. Variants of an `untagged` enum may have fields of one name
    /// and different types, and then each value that leads to other fields counts.
    fn choices(
        &self,
        root: &Value,
        part: Part<'_>,
        piece: Part<'_>,
        wants_all: bool,
    ) -> Vec<Value> {
        let mut roots = Vec::from_iter(self.first(root, piece));
        if wants_all && piece.probe.expected().len() > 1 {
            roots.extend(seeds().filter_map(|seed| self.grow(root, piece, seed)));
            let mut outcomes = Vec::new();
            roots.retain(|root| {
                let Trial { written, mut hints } = self.trial(root);
                hints.retain(|it| *it != Hint::WrongKind);
                let other_fields = written.map(|it| {
                    it.with(piece.place, Value::poison())
                        .get(part.place)
                        .cloned()
                });
                let outcome = (hints, other_fields);
                !outcomes.contains(&outcome) && {
                    outcomes.push(outcome);
                    true
                }
            });
        }
        roots
    }
}

/// Whether the part has a use for the piece with the poison, which `lacking` did not have.
fn has_taken(probe: &Trial, lacking: &Trial) -> bool {
    let is_progress = |hint: &Hint| matches!(hint, Hint::Expected(_) | Hint::MissingField(_));
    probe.written.is_some() && lacking.written.is_none()
        || probe.hints_since(lacking).iter().any(is_progress)
}

/// Whether a visitor that expects this is for an enum with `#[serde(tag, content)]`.
pub(super) fn is_adjacently_tagged(expected: &str) -> bool {
    expected.starts_with("adjacently tagged enum")
}
