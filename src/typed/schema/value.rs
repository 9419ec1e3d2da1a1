//! A MessagePack value as a tree, which the search for outlines changes part by part.

use crate::typed::msgpack::{Result, Token, split_value};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Value {
    /// The bytes of a value that the search does not enter.
    Leaf(Vec<u8>),
    Sequence(Vec<Value>),
    Map(Vec<(Value, Value)>),
}

/// Leads from a value to one of its parts.
#[derive(Clone, Debug)]
pub(super) enum Step {
    Element(usize),
    /// The entry with one of these keys: a type may write another alias than it has got.
    Entry(Vec<Value>),
    /// The key of the first entry.
    Key,
}

impl Step {
    pub(super) fn name(name: &str) -> Self {
        Self::Entry(vec![Value::text(name)])
    }

    /// The place of this part of the value at `place`.
    pub(super) fn below(self, place: &[Self]) -> Vec<Self> {
        [place, &[self]].concat()
    }
}

impl Value {
    pub(super) fn leaf(token: Token<'_>) -> Self {
        let mut bytes = Vec::new();
        token.write(&mut bytes);
        Self::Leaf(bytes)
    }

    pub(super) fn text(text: &str) -> Self {
        Self::leaf(Token::Str(text.as_bytes()))
    }

    /// A value that a type refuses unless it takes any value: more `Some` than a type nests.
    pub(super) fn poison() -> Self {
        let mut bytes = Vec::new();
        (0..4).for_each(|_| Token::Some.write(&mut bytes));
        Token::Nil.write(&mut bytes);
        Self::Leaf(bytes)
    }

    pub(super) fn as_text(&self) -> Option<&str> {
        match self {
            Self::Leaf(bytes) if let Ok(Token::Str(text)) = Token::read(&mut &bytes[..]) => {
                str::from_utf8(text).ok()
            }
            _ => None,
        }
    }

    /// The name of the variant that this value is.
    pub(super) fn variant(&self) -> Option<&str> {
        match self {
            Self::Map(entries) => entries.first()?.0.as_text(),
            _ => self.as_text(),
        }
    }

    /// The encoder has written `input`, and has bounded its depth.
    pub(super) fn read(input: &mut &[u8]) -> Result<Self> {
        let mut rest = *input;
        let value = match Token::read(&mut rest)? {
            Token::Array(len) => {
                let elements = (0..len).map(|_| Self::read(&mut rest));
                Self::Sequence(elements.collect::<Result<_>>()?)
            }
            Token::Map(len) => {
                let entries =
                    (0..len).map(|_| Ok((Self::read(&mut rest)?, Self::read(&mut rest)?)));
                Self::Map(entries.collect::<Result<_>>()?)
            }
            _ => return Ok(Self::Leaf(split_value(input)?.to_vec())),
        };
        *input = rest;
        Ok(value)
    }

    pub(super) fn write(&self, to: &mut Vec<u8>) {
        match self {
            Self::Leaf(bytes) => to.extend_from_slice(bytes),
            Self::Sequence(elements) => {
                Token::Array(elements.len()).write(to);
                elements.iter().for_each(|it| it.write(to));
            }
            Self::Map(entries) => {
                Token::Map(entries.len()).write(to);
                for (key, value) in entries {
                    key.write(to);
                    value.write(to);
                }
            }
        }
    }

    pub(super) fn get(&self, place: &[Step]) -> Option<&Self> {
        place
            .iter()
            .try_fold(self, |value, step| match (value, step) {
                (Self::Sequence(elements), Step::Element(index)) => elements.get(*index),
                (Self::Map(entries), Step::Entry(keys)) => {
                    let entry = entries.iter().find(|(key, _)| keys.contains(key));
                    entry.map(|(_, value)| value)
                }
                (Self::Map(entries), Step::Key) => entries.first().map(|(key, _)| key),
                _ => None,
            })
    }

    /// A copy with `part` at `place`. It gets the elements and entries that lead there.
    pub(super) fn with(&self, place: &[Step], part: Self) -> Self {
        let mut copy = self.clone();
        *place.iter().fold(&mut copy, Self::enter) = part;
        copy
    }

    fn enter(&mut self, step: &Step) -> &mut Self {
        match (&*self, step) {
            (Self::Sequence(_), Step::Element(_)) | (Self::Map(_), Step::Entry(_) | Step::Key) => {}
            (_, Step::Element(_)) => *self = Self::Sequence(Vec::new()),
            (_, Step::Entry(_) | Step::Key) => *self = Self::Map(Vec::new()),
        }
        match (self, step) {
            (Self::Sequence(elements), Step::Element(index)) => {
                elements.resize_with(elements.len().max(index + 1), Self::poison);
                &mut elements[*index]
            }
            (Self::Map(entries), Step::Entry(keys)) => {
                let at = entries.iter().position(|(key, _)| keys.contains(key));
                let at = at.unwrap_or_else(|| {
                    entries.push((keys[0].clone(), Self::poison()));
                    entries.len() - 1
                });
                &mut entries[at].1
            }
            (Self::Map(entries), Step::Key) => {
                entries.resize_with(1, || (Self::poison(), Self::poison()));
                &mut entries[0].0
            }
            _ => unreachable!("the value has got the kind of the step"),
        }
    }
}
