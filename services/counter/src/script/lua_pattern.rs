//! The patterns of Lua 5.1 (section 5.4.1 of its manual).
//!
//! Lua's own matcher cannot be interrupted, may need exponential time, and overflows the stack on a
//! long pattern. This one has a bounded depth, and asks its caller whether to go on.

use std::ops::Range;

/// As in Lua.
const MAX_CAPTURES: usize = 32;
/// The limit of later versions of Lua.
const MAX_DEPTH: usize = 200;
/// The work between two questions to the caller: some microseconds.
const STEPS_PER_CHECK: usize = 4096;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Capture {
    Open(usize),
    Text(Range<usize>),
    /// `()`.
    Position(usize),
}

#[derive(Debug, PartialEq, Eq)]
pub enum Error {
    /// With Lua's message.
    Invalid(&'static str),
    Interrupted,
}

pub struct Matcher<'a> {
    text: &'a [u8],
    /// Those of the last match.
    pub captures: Vec<Capture>,
    steps: usize,
    may_go_on: &'a dyn Fn() -> bool,
}

/// The end of a match.
type Outcome = Result<Option<usize>, Error>;

impl<'a> Matcher<'a> {
    pub fn new(text: &'a [u8], may_go_on: &'a dyn Fn() -> bool) -> Self {
        Self {
            text,
            captures: Vec::new(),
            steps: 0,
            may_go_on,
        }
    }

    /// The first match that begins in `starts`. A `^` has no special meaning.
    pub fn search(
        &mut self,
        pattern: &[u8],
        starts: Range<usize>,
    ) -> Result<Option<Range<usize>>, Error> {
        // A pattern is a C string.
        let pattern = pattern.split(|byte| *byte == 0).next().unwrap_or_default();
        for start in starts {
            self.captures.clear();
            if let Some(end) = self.run(start, pattern, 0)? {
                return Ok(Some(start..end));
            }
        }
        Ok(None)
    }

    /// The first occurrence of plain bytes from `start` on.
    pub fn find(&mut self, wanted: &[u8], start: usize) -> Result<Option<Range<usize>>, Error> {
        for at in start..=self.text.len() {
            self.spend(1 + wanted.len() / 32)?;
            if self.text[at..].starts_with(wanted) {
                return Ok(Some(at..at + wanted.len()));
            }
        }
        Ok(None)
    }

    fn spend(&mut self, steps: usize) -> Result<(), Error> {
        self.steps += steps;
        if self.steps >= STEPS_PER_CHECK {
            self.steps = 0;
            if !(self.may_go_on)() {
                return Err(Error::Interrupted);
            }
        }
        Ok(())
    }

    fn run(&mut self, mut at: usize, mut pattern: &[u8], depth: usize) -> Outcome {
        if depth == MAX_DEPTH {
            return Err(Error::Invalid("pattern too complex"));
        }
        loop {
            self.spend(1)?;
            let advanced = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.text.len()).then_some(at)),
                [b'(', b')', rest @ ..] => {
                    return self.open(Capture::Position(at), at, rest, depth);
                }
                [b'(', rest @ ..] => return self.open(Capture::Open(at), at, rest, depth),
                [b')', rest @ ..] => return self.close(at, rest, depth),
                [b'%', b'b', open, close, rest @ ..] => (self.balance(at, *open, *close)?, rest),
                [b'%', b'b', ..] => return Err(Error::Invalid("unbalanced pattern")),
                [b'%', b'f', rest @ ..] => {
                    if rest.first() != Some(&b'[') {
                        return Err(Error::Invalid("missing '[' after '%f' in pattern"));
                    }
                    let (set, rest) = rest.split_at(class_len(rest)?);
                    self.spend(set.len())?;
                    let has = |at: usize| accepts(set, self.text.get(at).copied().unwrap_or(0));
                    ((!has(at.wrapping_sub(1)) && has(at)).then_some(at), rest)
                }
                [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.repeat_capture(at, *digit)?, rest),
                _ => {
                    let (class, rest) = pattern.split_at(class_len(pattern)?);
                    let is_next = self.is_next(at, class)?;
                    match rest {
                        [b'?', rest @ ..] => {
                            if is_next && let Some(end) = self.run(at + 1, rest, depth + 1)? {
                                return Ok(Some(end));
                            }
                            (Some(at), rest)
                        }
                        [b'*', rest @ ..] => return self.longest(at, class, rest, depth),
                        [b'+', rest @ ..] if is_next => {
                            return self.longest(at + 1, class, rest, depth);
                        }
                        [b'-', rest @ ..] => return self.shortest(at, class, rest, depth),
                        _ => (is_next.then_some(at + 1), rest),
                    }
                }
            };
            let (Some(next), rest) = advanced else {
                return Ok(None);
            };
            at = next;
            pattern = rest;
        }
    }

    fn is_next(&mut self, at: usize, class: &[u8]) -> Result<bool, Error> {
        self.spend(class.len())?;
        Ok(self.text.get(at).is_some_and(|it| accepts(class, *it)))
    }

    fn longest(&mut self, start: usize, class: &[u8], rest: &[u8], depth: usize) -> Outcome {
        let mut last = start;
        while self.is_next(last, class)? {
            last += 1;
        }
        for at in (start..=last).rev() {
            if let Some(end) = self.run(at, rest, depth + 1)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    fn shortest(&mut self, mut at: usize, class: &[u8], rest: &[u8], depth: usize) -> Outcome {
        loop {
            let end = self.run(at, rest, depth + 1)?;
            if end.is_some() || !self.is_next(at, class)? {
                return Ok(end);
            }
            at += 1;
        }
    }

    fn open(&mut self, capture: Capture, at: usize, rest: &[u8], depth: usize) -> Outcome {
        if self.captures.len() == MAX_CAPTURES {
            return Err(Error::Invalid("too many captures"));
        }
        self.captures.push(capture);
        let end = self.run(at, rest, depth + 1)?;
        if end.is_none() {
            self.captures.pop();
        }
        Ok(end)
    }

    fn close(&mut self, at: usize, rest: &[u8], depth: usize) -> Outcome {
        let mut captures = self.captures.iter().enumerate().rev();
        let innermost = captures.find_map(|(index, capture)| match capture {
            Capture::Open(start) => Some((index, *start)),
            _ => None,
        });
        let (index, start) = innermost.ok_or(Error::Invalid("invalid pattern capture"))?;
        self.captures[index] = Capture::Text(start..at);
        let end = self.run(at, rest, depth + 1)?;
        if end.is_none() {
            self.captures[index] = Capture::Open(start);
        }
        Ok(end)
    }

    fn balance(&mut self, start: usize, open: u8, close: u8) -> Outcome {
        if self.text.get(start) != Some(&open) {
            return Ok(None);
        }
        let mut level = 1;
        for at in start + 1..self.text.len() {
            self.spend(1)?;
            if self.text[at] == close {
                level -= 1;
            } else if self.text[at] == open {
                level += 1;
            }
            if level == 0 {
                return Ok(Some(at + 1));
            }
        }
        Ok(None)
    }

    fn repeat_capture(&mut self, at: usize, digit: u8) -> Outcome {
        let index = usize::from(digit).wrapping_sub(b'1'.into());
        match self.captures.get(index).cloned() {
            None | Some(Capture::Open(_)) => Err(Error::Invalid("invalid capture index")),
            Some(Capture::Position(_)) => Ok(None),
            Some(Capture::Text(range)) => {
                self.spend(range.len() / 32)?;
                let end = at + range.len();
                Ok(self.text[at..]
                    .starts_with(&self.text[range])
                    .then_some(end))
            }
        }
    }
}

/// The length of the character class with which a pattern begins.
fn class_len(pattern: &[u8]) -> Result<usize, Error> {
    match pattern {
        [b'%'] => Err(Error::Invalid("malformed pattern (ends with '%')")),
        [b'%', ..] => Ok(2),
        [b'[', rest @ ..] => {
            // The first member may be `]`.
            let mut at = 1 + usize::from(rest.first() == Some(&b'^'));
            while let Some(byte) = pattern.get(at) {
                at += 1 + usize::from(*byte == b'%');
                if pattern.get(at) == Some(&b']') {
                    return Ok(at + 1);
                }
            }
            Err(Error::Invalid("malformed pattern (missing ']')"))
        }
        _ => Ok(1),
    }
}

fn accepts(class: &[u8], byte: u8) -> bool {
    match class {
        [b'.'] => true,
        [b'%', letter] => is_in_named_class(*letter, byte),
        [b'[', b'^', members @ .., _] => !is_member(members, byte),
        [b'[', members @ .., _] => is_member(members, byte),
        _ => class == [byte],
    }
}

fn is_member(mut members: &[u8], byte: u8) -> bool {
    loop {
        let (is_found, rest) = match members {
            [] => return false,
            [b'%', letter, rest @ ..] => (is_in_named_class(*letter, byte), rest),
            // After a range that ends with `%`, Lua takes the closing bracket as escaped.
            [b'%'] => return byte == b']',
            [first, b'-', last, rest @ ..] => ((*first..=*last).contains(&byte), rest),
            [single, rest @ ..] => (*single == byte, rest),
        };
        if is_found {
            return true;
        }
        members = rest;
    }
}

fn is_in_named_class(letter: u8, byte: u8) -> bool {
    let is_in = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return letter == byte,
    };
    is_in != letter.is_ascii_uppercase()
}
