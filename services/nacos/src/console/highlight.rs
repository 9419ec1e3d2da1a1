//! Divides the lines of a content into spans, which the console colours by their classes.
//!
//! The crates for highlighting do not fit: `synoptic` needs one with a licence that `deny.toml` does not allow, `syntect` needs the
//! unmaintained `bincode`, and `tree-sitter` would parse what users send in C, within the server.

use std::ops::Range;
use std::sync::{LazyLock, OnceLock};

use regex::Regex;

use crate::store::config::content::Kind;

/// A length in UTF-16, as JavaScript counts, and a class. That of plain text is empty.
pub(super) type Span = (usize, &'static str);

/// Classes and their patterns within a line. The last group of a pattern is the span, and of two spans at one place the first rule wins.
type Rules = &'static [(&'static str, &'static str)];

const STRING: (&str, &str) = ("string", r#"(?:^|[ \[{,:=])("(?:[^"\\]|\\.)*"|'[^']*')"#);
const COMMENT: (&str, &str) = ("comment", r"(?:^| )(#.*)");
const PLACEHOLDER: (&str, &str) = ("variable", r"\$\{[^{}]*\}");

const YAML: Rules = &[
    COMMENT,
    ("key", r#"^[ -]*("[^"]*"|[^ #'"\[{-][^#]*?):(?: |$)"#),
    STRING,
    (
        "literal",
        r"(?::|^ *-) +(-?[0-9]+(?:\.[0-9]+)?|true|false|null|~) *(?:$| #)",
    ),
    PLACEHOLDER,
];
const JSON: Rules = &[
    ("key", r#"("(?:[^"\\]|\\.)*") *:"#),
    ("string", r#""(?:[^"\\]|\\.)*""#),
    ("literal", r"-?[0-9][0-9.eE+-]*|true|false|null"),
];
const XML: Rules = &[
    ("key", r"<[/?]?[^ <>/!]+|[/?]?>"),
    ("variable", r#" ([^ <>="']+)=["']"#),
    ("string", r#"=("[^"]*"|'[^']*')"#),
];
const PROPERTIES: Rules = &[
    ("comment", r"^ *([#!].*)"),
    ("key", r"^ *((?:[^ =:\\]|\\.)+) *[=:]"),
    (
        "literal",
        r"^[^=:]*[=:] *(-?[0-9]+(?:\.[0-9]+)?|true|false) *$",
    ),
    PLACEHOLDER,
];
const TOML: Rules = &[
    COMMENT,
    ("variable", r"^ *(\[[^=,]*\]) *(?:$|#)"),
    ("key", r"^ *([^ =#]+) *="),
    STRING,
    ("literal", r"= *(-?[0-9][0-9._]*|true|false) *(?:$| #)"),
];

/// The only span that continues over lines.
static XML_COMMENT: LazyLock<Regex> = LazyLock::new(|| compile(r"(?s)<!--.*?(?:-->|$)"));

/// The spans of each line; nothing for a type without rules.
pub(super) fn highlight(kind: Kind, content: &str) -> Vec<Vec<Span>> {
    static PATTERNS: [OnceLock<Vec<Regex>>; 5] = [const { OnceLock::new() }; 5];
    let (place, rules) = match kind {
        Kind::Yaml => (0, YAML),
        Kind::Json => (1, JSON),
        Kind::Xml | Kind::Html => (2, XML),
        Kind::Properties => (3, PROPERTIES),
        Kind::Toml => (4, TOML),
        Kind::Text | Kind::Unset => return Vec::new(),
    };
    let compile_all = || rules.iter().map(|(_, pattern)| compile(pattern)).collect();
    let patterns = PATTERNS[place].get_or_init(compile_all);
    // The rules know only spaces. A tab has the same length.
    let text = content.replace(['\t', '\r'], " ");
    let mut found = Vec::new();
    if rules == XML {
        found.extend(
            XML_COMMENT
                .find_iter(&text)
                .map(|it| (it.range(), "comment")),
        );
    }
    let mut start = 0;
    for line in text.split('\n') {
        for (pattern, (class, _)) in patterns.iter().zip(rules) {
            let spans = pattern
                .captures_iter(line)
                .filter_map(|it| it.iter().flatten().last());
            found.extend(spans.map(|it| (start + it.start()..start + it.end(), *class)));
        }
        start += line.len() + 1;
    }
    divide(&text, found)
}

fn compile(pattern: &str) -> Regex {
    Regex::new(pattern).expect("a pattern of this file")
}

/// Cuts a text into lines of spans. A span that begins within an earlier one is dropped.
fn divide(text: &str, mut found: Vec<(Range<usize>, &'static str)>) -> Vec<Vec<Span>> {
    found.sort_by_key(|(range, _)| range.start);
    let (mut lines, mut line) = (Vec::new(), Vec::new());
    let mut add = |range: Range<usize>, class| {
        for (at, part) in text[range].split('\n').enumerate() {
            if at > 0 {
                lines.push(std::mem::take(&mut line));
            }
            if !part.is_empty() {
                line.push((part.encode_utf16().count(), class));
            }
        }
    };
    let mut end = 0;
    for (range, class) in found {
        if end <= range.start {
            add(end..range.start, "");
            end = range.end;
            add(range, class);
        }
    }
    add(end..text.len(), "");
    lines.push(line);
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The content with `«c text»` around each span, where `c` is the first letter of its class.
    fn marked(kind: Kind, content: &str) -> String {
        let lines = content.split('\n').zip(highlight(kind, content));
        let lines = lines.map(|(line, spans)| {
            let mut units = line.encode_utf16();
            let spans = spans.into_iter().map(|(length, class)| {
                let text: Vec<u16> = units.by_ref().take(length).collect();
                let text = String::from_utf16(&text).expect("whole characters");
                class
                    .get(..1)
                    .map_or(text.clone(), |class| format!("«{class} {text}»"))
            });
            spans.collect::<String>()
        });
        lines.collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn spans_cover_each_line_and_have_their_classes() {
        for (kind, expected) in [
            (
                Kind::Yaml,
                "«k 名😀»: it's http://a#b «c # c»\n- «k b»:\t«l 1»\n«k c»: «s 'x'»\n«k d»: «v ${X:1}»",
            ),
            (Kind::Json, r#"{«k "a"»: [«l 1», «s "x: \"2"», «l null»]}"#),
            (
                Kind::Xml,
                "«k <a» «v b»=«s \"1\"»«k >»it's«c <!-- <b>»\n«c -->»«k </a»«k >»",
            ),
            (
                Kind::Properties,
                "«c ! a=1»\n«k a.b» = «l 1»\n«k c»:«v ${d}»#e",
            ),
            (Kind::Toml, "«v [a]»\n«k b» = «s \"1\"» «c # c»"),
        ] {
            let parts = expected.split('«').enumerate();
            let plain: String = parts.map(|(at, part)| &part[2 * at.min(1)..]).collect();
            assert_eq!(marked(kind, &plain.replace('»', "")), expected);
        }
    }
}
