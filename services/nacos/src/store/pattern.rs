//! Patterns with `*`, as searches and permissions have them.

/// A client's pattern, prepared for many texts. A match takes time in proportion to the text,
/// however long the pattern is.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Like(String);

impl Like {
    pub(crate) fn new(pattern: &str) -> Self {
        let (mut pattern, mut last) = (pattern.to_owned(), ' ');
        pattern.retain(|char| std::mem::replace(&mut last, char) != '*' || char != '*');
        Self(pattern)
    }

    pub(crate) fn matches(&self, text: &str) -> bool {
        // No two stars are adjacent, so every second byte needs one of the text.
        self.0.len() / 2 <= text.len() && is_like(&self.0, text)
    }
}

/// Whether a text matches a pattern in which `*` stands for any text.
pub(crate) fn is_like(pattern: &str, text: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else {
        return pattern == text;
    };
    let Some(mut text) = text.strip_prefix(first) else {
        return false;
    };
    let mut parts = rest.split('*');
    let last = parts.next_back().unwrap_or_default();
    // The first place where a part fits leaves most for the others.
    for part in parts {
        match text.find(part) {
            Some(at) => text = &text[at + part.len()..],
            None => return false,
        }
    }
    text.ends_with(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stands_for_any_text() {
        for (pattern, text, expected) in [
            ("a", "a", true),
            ("a", "ab", false),
            ("*", "", true),
            ("a*", "ab", true),
            ("*a", "ba", true),
            ("*a", "ab", false),
            ("a*a", "a", false),
            ("*ab*b", "aab", false),
            ("*ab*b", "aabab", true),
            ("**b**", "abc", true),
            ("***a***b***", "ab", true),
            ("*é*", "caféx", true),
        ] {
            assert_eq!(is_like(pattern, text), expected, "{pattern} {text}");
            assert_eq!(
                Like::new(pattern).matches(text),
                expected,
                "{pattern} {text}"
            );
        }
    }
}
