//! Rewrites a value of the running release as the earlier release would have written it.
//!
//! For example, release 2 adds `force` to the command `Drain`. Its `Drain { force: false }` becomes
//! `Drain`, which release 1 reads. So does `Drain { force: true }`: the caller decodes the result
//! again if a dropped field must have had its default. A variant that release 1 lacks is an error.

use crate::typed::msgpack::{Error, Result, Token, split_value};
use crate::typed::schema::{Id, Member, Node, Schema};

impl Schema {
    /// Appends the form that `value` has in the schema `old`, which this schema
    /// [may follow](Self::change_from). The encoder has written `value`. Returns whether the value
    /// has a part whose names neither schema shows, which stays as it is.
    pub(in crate::typed) fn project(
        &self,
        old: &Self,
        mut value: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<bool> {
        let mut projection = Projection {
            old,
            new: self,
            has_met_opaque: false,
        };
        projection.value((old.root, self.root), &mut value, out)?;
        Ok(projection.has_met_opaque)
    }
}

struct Projection<'a> {
    old: &'a Schema,
    new: &'a Schema,
    has_met_opaque: bool,
}

impl Projection<'_> {
    fn value(&mut self, ids: (Id, Id), input: &mut &[u8], out: &mut Vec<u8>) -> Result<()> {
        let (old, new) = (self.old.node(ids.0), self.new.node(ids.1));
        let mut rest = *input;
        let token = Token::read(&mut rest)?;
        // Reads the token, and writes it unchanged.
        let mut keep_head = |out: &mut Vec<u8>| {
            token.write(out);
            *input = rest;
        };
        match (old, new, token) {
            _ if old.hides_names() || new.hides_names() => self.has_met_opaque = true,
            (Node::Option(_), Node::Option(_), Token::Nil) => {}
            (Node::Option(old), Node::Option(new), _) => {
                if token == Token::Some {
                    keep_head(out);
                }
                return self.value((*old, *new), input, out);
            }
            (Node::Unit, ..) => {}
            (_, Node::Option(_), Token::Nil) => return Err(Error::new("`None` is new here")),
            (_, Node::Option(new), _) => return self.value((ids.0, *new), input, out),
            (Node::Integer(min, _), _, Token::Signed(value)) if value < *min => {
                return Err(Error::new("the integer was narrower"));
            }
            (Node::Integer(_, max), _, Token::Unsigned(value)) if value > *max => {
                return Err(Error::new("the integer was narrower"));
            }
            (Node::Sequence(_), Node::Bytes, Token::Bin(bytes)) => {
                Token::Array(bytes.len()).write(out);
                bytes
                    .iter()
                    .for_each(|it| Token::Unsigned((*it).into()).write(out));
                *input = rest;
                return Ok(());
            }
            (Node::Sequence(old), Node::Sequence(new), Token::Array(len))
            | (Node::Set(old), Node::Set(new), Token::Array(len)) => {
                keep_head(out);
                return self.elements(std::iter::repeat_n((*old, *new), len), input, out);
            }
            (Node::Tuple(old), Node::Tuple(new), Token::Array(len)) if len == old.len() => {
                keep_head(out);
                return self.elements(old.iter().copied().zip(new.iter().copied()), input, out);
            }
            (Node::Map(old_key, old), Node::Map(new_key, new), Token::Map(len)) => {
                keep_head(out);
                return (0..len).try_for_each(|_| {
                    let key = *input;
                    self.value((*old_key, *new_key), input, out)?;
                    (self.value((*old, *new), input, out)).map_err(|error| error.in_entry(key))
                });
            }
            (Node::Struct(old), Node::Struct(new), Token::Map(len)) => {
                *input = rest;
                return self.fields((old, new), len, input, out);
            }
            (Node::Enum(old), Node::Enum(new), Token::Str(_)) => {
                return self.variant((old, new), false, input, out);
            }
            (Node::Enum(old), Node::Enum(new), Token::Map(1)) => {
                *input = rest;
                return self.variant((old, new), true, input, out);
            }
            // A type may write something else than it asks for when it reads.
            _ => {}
        }
        out.extend_from_slice(split_value(input)?);
        Ok(())
    }

    fn elements(
        &mut self,
        ids: impl Iterator<Item = (Id, Id)>,
        input: &mut &[u8],
        out: &mut Vec<u8>,
    ) -> Result<()> {
        ids.enumerate().try_for_each(|(index, ids)| {
            (self.value(ids, input, out)).map_err(|error| error.in_element(index))
        })
    }

    fn fields(
        &mut self,
        members: (&[Member], &[Member]),
        len: usize,
        input: &mut &[u8],
        out: &mut Vec<u8>,
    ) -> Result<()> {
        let (start, mut kept) = (out.len(), 0);
        for _ in 0..len {
            let key = split_value(input)?;
            let Some((name, ids)) = counterpart(members, key)? else {
                split_value(input)?;
                continue;
            };
            kept += 1;
            name.write(out);
            (self.value(ids, input, out)).map_err(|error| error.in_entry(key))?;
        }
        // The number of fields is known only now.
        let end = out.len();
        Token::Map(kept).write(out);
        let head_bytes = out.len() - end;
        out[start..].rotate_right(head_bytes);
        Ok(())
    }

    fn variant(
        &mut self,
        members: (&[Member], &[Member]),
        has_content: bool,
        input: &mut &[u8],
        out: &mut Vec<u8>,
    ) -> Result<()> {
        let key = split_value(input)?;
        let Some((name, ids)) = counterpart(members, key)? else {
            return Err(Error::new("the variant is new").in_entry(key));
        };
        if has_content && *self.old.node(ids.0) != Node::NoContent {
            Token::Map(1).write(out);
            name.write(out);
            return (self.value(ids, input, out)).map_err(|error| error.in_entry(key));
        }
        if has_content {
            split_value(input)?;
        }
        name.write(out);
        Ok(())
    }
}

/// The earlier name of the field or variant with this key, and the nodes of its content. `None`:
/// the earlier release lacks the member.
fn counterpart<'a>(
    (old, new): (&'a [Member], &[Member]),
    mut key: &'a [u8],
) -> Result<Option<(Token<'a>, (Id, Id))>> {
    let Token::Str(name) = Token::read(&mut key)? else {
        return Err(Error::new("a field or a variant has no name"));
    };
    let Some(member) = new.iter().find(|it| it.has_name(name)) else {
        return Ok(None);
    };
    let earlier = old.iter().find(|it| it.shares_a_name(member));
    Ok(earlier.map(|earlier| {
        let name = if earlier.has_name(name) {
            name
        } else {
            earlier.name().as_bytes()
        };
        (Token::Str(name), (earlier.node, member.node))
    }))
}
