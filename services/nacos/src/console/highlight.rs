//! Divides the lines of a content into spans, which the console colours by their classes.

use std::sync::OnceLock;

use synoptic::{Highlighter, TokOpt};

use crate::store::config::content::Kind;

/// A length in UTF-16, as JavaScript counts, and a class. That of plain text is empty.
pub(super) type Span = (usize, String);

/// Classes and their patterns. The last group of a pattern is the span, and of two spans at one place the first rule wins.
///
/// The library has rules of its own, but none for properties, and those for YAML take each apostrophe for the start of a string.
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

/// The spans of each line; nothing for a type without rules.
pub(super) fn highlight(kind: Kind, content: &str) -> Vec<Vec<Span>> {
    static HIGHLIGHTERS: [OnceLock<Highlighter>; 5] = [const { OnceLock::new() }; 5];
    let (place, rules) = match kind {
        Kind::Yaml => (0, YAML),
        Kind::Json => (1, JSON),
        Kind::Xml | Kind::Html => (2, XML),
        Kind::Properties => (3, PROPERTIES),
        Kind::Toml => (4, TOML),
        Kind::Text | Kind::Unset => return Vec::new(),
    };
    let build = || {
        let mut highlighter = Highlighter::new(1);
        if rules == XML {
            highlighter.bounded("comment", "<!--", "-->", false);
        }
        for (class, pattern) in rules {
            highlighter.keyword(*class, pattern);
        }
        highlighter
    };
    let mut highlighter = HIGHLIGHTERS[place].get_or_init(build).clone();
    // The rules know only spaces. A tab has the same length.
    let lines = content
        .split('\n')
        .map(|line| line.replace(['\t', '\r'], " "));
    let lines: Vec<String> = lines.collect();
    highlighter.run(&lines);
    let span = |token| match token {
        TokOpt::Some(text, class) => (text.encode_utf16().count(), class),
        TokOpt::None(text) => (text.encode_utf16().count(), String::new()),
    };
    let spans =
        |(at, line): (usize, &String)| highlighter.line(at, line).into_iter().map(span).collect();
    lines.iter().enumerate().map(spans).collect()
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
