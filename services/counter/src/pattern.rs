//! The glob patterns of `SCAN` and `KEYS`, as Redis reads them: `*`, `?`, `[a-c]`, `[^a]` and `\`.
//!
//! A match never backtracks. It keeps a bit for each position in the pattern that the key's bytes
//! so far can reach, and moves all bits at once for the next byte (the shift-and algorithm). So a
//! byte of the key costs one step for each 64 positions, whatever the pattern.

/// The longest pattern. It bounds the steps for each byte of a key.
pub const MAX_PATTERN_BYTES: usize = 1023;
const MAX_WORDS: usize = (MAX_PATTERN_BYTES + 1) / 64;

#[derive(Debug)]
pub struct Pattern {
    /// The words of a set of positions. Position `n` is reached when `n` elements have matched; an
    /// element is anything but a star.
    word_count: usize,
    /// For each byte, the positions after the elements that accept the byte.
    accepting: Vec<u64>,
    /// The positions that a star follows.
    stars: [u64; MAX_WORDS],
    /// The position after the last element.
    end: usize,
}

impl Pattern {
    /// `None` if the pattern is longer than [`MAX_PATTERN_BYTES`].
    pub fn new(mut text: &[u8]) -> Option<Self> {
        if text.len() > MAX_PATTERN_BYTES {
            return None;
        }
        let word_count = text.len() / 64 + 1;
        let mut pattern = Self {
            word_count,
            accepting: vec![0; 256 * word_count],
            stars: [0; MAX_WORDS],
            end: 0,
        };
        loop {
            text = match text {
                [] => return Some(pattern),
                [b'*', rest @ ..] => {
                    pattern.stars[pattern.end / 64] |= 1 << (pattern.end % 64);
                    rest
                }
                [b'?', rest @ ..] => {
                    pattern.push(0..=u8::MAX);
                    rest
                }
                [b'[', b'^', rest @ ..] => pattern.push_class(rest, false),
                [b'[', rest @ ..] => pattern.push_class(rest, true),
                [b'\\', byte, rest @ ..] | [byte, rest @ ..] => {
                    pattern.push([*byte]);
                    rest
                }
            };
        }
    }

    /// Adds an element that accepts these bytes.
    fn push(&mut self, bytes: impl IntoIterator<Item = u8>) {
        self.end += 1;
        for byte in bytes {
            let word = usize::from(byte) * self.word_count + self.end / 64;
            self.accepting[word] |= 1 << (self.end % 64);
        }
    }

    /// Adds the class with which `text` begins, and returns the text after it. As in Redis, the end
    /// of the pattern closes a class too.
    fn push_class<'a>(&mut self, mut text: &'a [u8], accepts_listed: bool) -> &'a [u8] {
        let mut is_listed = [false; 256];
        let rest = loop {
            let (from, to, rest) = match text {
                [] => break text,
                [b']', rest @ ..] => break rest,
                [b'\\', byte, rest @ ..] => (byte, byte, rest),
                [from, b'-', to, rest @ ..] => (from.min(to), from.max(to), rest),
                [byte, rest @ ..] => (byte, byte, rest),
            };
            is_listed[usize::from(*from)..=usize::from(*to)].fill(true);
            text = rest;
        };
        self.push((0..=u8::MAX).filter(|&byte| is_listed[usize::from(byte)] == accepts_listed));
        rest
    }

    /// Whether the whole key matches. Adds the steps that this took to `steps`.
    pub fn matches(&self, key: &[u8], steps: &mut usize) -> bool {
        let has_end = |set: &[u64]| set[self.end / 64] >> (self.end % 64) & 1 == 1;
        let ends_with_star = has_end(&self.stars);
        let reached = &mut [0; MAX_WORDS][..self.word_count];
        reached[0] = 1;
        for &byte in key {
            if ends_with_star && has_end(reached) {
                return true;
            }
            *steps += self.word_count;
            let accepting = &self.accepting[usize::from(byte) * self.word_count..];
            let (mut carry, mut any) = (0, 0);
            for ((word, accepting), stars) in reached.iter_mut().zip(accepting).zip(&self.stars) {
                let moved = *word << 1 | carry;
                carry = *word >> 63;
                *word = moved & accepting | *word & stars;
                any |= *word;
            }
            if any == 0 {
                return false;
            }
        }
        has_end(reached)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &str, key: &str) -> bool {
        let pattern = Pattern::new(pattern.as_bytes()).expect("short enough");
        pattern.matches(key.as_bytes(), &mut 0)
    }

    #[test]
    fn patterns_match_whole_keys() {
        for (pattern, matching, other) in [
            ("", "", "a"),
            ("a*", "a", "ba"),
            ("*a**b", "xaabb", "abx"),
            ("a?c", "abc", "ac"),
            ("[c-a]x", "bx", "dx"),
            ("[^a-c]", "d", "b"),
            (r"[\]]", "]", r"\"),
            (r"\*\", r"*\", r"a\"),
            ("[ab", "b", "[ab"),
        ] {
            assert!(matches(pattern, matching), "{pattern} and {matching}");
            assert!(!matches(pattern, other), "{pattern} and {other}");
        }
    }

    #[test]
    fn a_pattern_may_span_several_words() {
        for len in [62, 63, 64, 65, 128, MAX_PATTERN_BYTES - 2] {
            let run = "a".repeat(len);
            assert!(matches(&format!("{run}*b"), &format!("{run}xb")), "{len}");
            assert!(
                !matches(&format!("{run}*b"), &format!("{}b", &run[1..])),
                "{len}"
            );
            assert!(matches(&format!("*{run}*"), &format!("aab{run}b")), "{len}");
        }
        assert!(matches(
            &"?".repeat(MAX_PATTERN_BYTES),
            &"a".repeat(MAX_PATTERN_BYTES)
        ));
        assert!(Pattern::new(&[b'a'; MAX_PATTERN_BYTES + 1]).is_none());
    }

    #[test]
    fn many_stars_cost_a_bounded_number_of_steps_for_each_byte() {
        let pattern = Pattern::new(("a*".repeat(511) + "b").as_bytes()).expect("short enough");
        let mut steps = 0;
        assert!(!pattern.matches(&[b'a'; 5_000], &mut steps));
        assert!(steps <= 16 * 5_000, "{steps}");
    }
}
