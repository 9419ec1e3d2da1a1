//! Finds the first mistake in the syntax of a content. No parser here follows a reference to another file, or recurses without a bound.

use std::collections::BTreeSet;

use java_properties::{LineContent, PropertiesIter};
use serde::Serialize;
use serde::de::IgnoredAny;
use xml::common::Position;
use xml::reader::{EventReader, ParserConfig, XmlEvent};
use yaml_rust2::Event;
use yaml_rust2::parser::Parser;

use crate::store::config::content::Kind;

/// The parser of XML copies the namespaces of all open elements for each new one.
const MAX_XML_DEPTH: usize = 200;

#[derive(Debug, Serialize)]
pub(super) struct Problem {
    /// From 1.
    line: usize,
    message: String,
}

impl Problem {
    fn new(line: usize, message: impl ToString) -> Self {
        let message = message.to_string();
        Self { line, message }
    }

    fn of_repeated(line: usize, key: &str) -> Self {
        Self::new(line, format_args!("the key {key} is there twice"))
    }
}

pub(super) fn check(kind: Kind, content: &str) -> Option<Problem> {
    let content = content.trim_start_matches('\u{feff}');
    match kind {
        _ if content.trim().is_empty() => None,
        Kind::Yaml => yaml(content).err(),
        Kind::Json => json(content).err(),
        Kind::Xml => xml(content).err(),
        Kind::Properties => properties(content).err(),
        Kind::Text | Kind::Html | Kind::Toml | Kind::Unset => None,
    }
}

/// Also finds a key that a mapping has twice, with which a Spring application does not start.
fn yaml(content: &str) -> Result<(), Problem> {
    let mut parser = Parser::new_from_str(content);
    // For each open mapping its keys and whether a key comes next, and `None` for a sequence.
    let mut open: Vec<Option<(BTreeSet<String>, bool)>> = Vec::new();
    loop {
        let next = parser.next_token();
        let (event, mark) =
            next.map_err(|error| Problem::new(error.marker().line(), error.info()))?;
        let is_node = matches!(
            event,
            Event::Scalar(..)
                | Event::Alias(_)
                | Event::MappingStart(..)
                | Event::SequenceStart(..)
        );
        if is_node && let Some(Some((keys, is_key))) = open.last_mut() {
            if let (true, Event::Scalar(key, ..)) = (*is_key, &event)
                && key != "<<"
                && !keys.insert(key.clone())
            {
                return Err(Problem::of_repeated(mark.line(), key));
            }
            *is_key = !*is_key;
        }
        match event {
            Event::MappingStart(..) => open.push(Some((BTreeSet::new(), true))),
            Event::SequenceStart(..) => open.push(None),
            Event::MappingEnd | Event::SequenceEnd => drop(open.pop()),
            Event::StreamEnd => return Ok(()),
            _ => {}
        }
    }
}

fn json(content: &str) -> Result<(), Problem> {
    let parsed = serde_json::from_str::<IgnoredAny>(content);
    parsed.map(drop).map_err(|error| {
        let text = error.to_string();
        Problem::new(
            error.line(),
            text.split(" at line ").next().unwrap_or(&text),
        )
    })
}

fn xml(content: &str) -> Result<(), Problem> {
    // The content is text already, whatever encoding it declares.
    let config = ParserConfig::new()
        .allow_multiple_root_elements(false)
        .override_encoding(Some(xml::Encoding::Utf8))
        .ignore_invalid_encoding_declarations(true);
    let mut reader = EventReader::new_with_config(content.as_bytes(), config);
    let mut depth = 0;
    while depth <= MAX_XML_DEPTH {
        match reader.next() {
            Ok(XmlEvent::StartElement { .. }) => depth += 1,
            Ok(XmlEvent::EndElement { .. }) => depth -= 1,
            Ok(XmlEvent::EndDocument) => return Ok(()),
            Ok(_) => {}
            Err(error) => {
                let (text, place) = (error.to_string(), error.position());
                let text = text.strip_prefix(&place.to_string()).unwrap_or(&text);
                return Err(Problem::new(place.row as usize + 1, text.trim()));
            }
        }
    }
    let text = format!("more than {MAX_XML_DEPTH} elements are open");
    Err(Problem::new(reader.position().row as usize + 1, text))
}

/// Java refuses only a malformed escape. Of a key that is there twice it silently takes the last value.
fn properties(content: &str) -> Result<(), Problem> {
    // The crate refuses two things that Java reads: any backslash in a comment, and a character in two escapes.
    let lines = content.lines();
    let lines = lines.map(|line| {
        if line.trim_start().starts_with(['#', '!']) {
            ""
        } else {
            line
        }
    });
    let text = lines.collect::<Vec<_>>().join("\n");
    let text = text.replace("\\ud", "\\ue").replace("\\uD", "\\uE");
    let mut keys = BTreeSet::new();
    for line in PropertiesIter::new_with_encoding(text.as_bytes(), encoding_rs::UTF_8) {
        let line = line.map_err(|error| {
            let text = "\\u needs four hexadecimal digits. Write \\\\ for a backslash";
            Problem::new(error.line_number().unwrap_or(1), text)
        })?;
        if let LineContent::KVPair(key, _) = line.content()
            && !keys.insert(key.clone())
        {
            return Err(Problem::of_repeated(line.line_number(), key));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistake_is_found_with_its_line() {
        let entities = (0..30).map(|at| format!("<!ENTITY e{} '&e{at};&e{at};'>", at + 1));
        let entities: String = entities.collect();
        let multiplied = format!("<!DOCTYPE a [<!ENTITY e0 'x'>{entities}]><a>&e30;</a>");
        for (kind, content, line) in [
            (
                Kind::Yaml,
                "a: &x {b: a}\r\nb: [a, a, *x]\r\n---\r\na: ${X:1}",
                None,
            ),
            (Kind::Yaml, "a: 1\n  b: 2", Some(2)),
            (Kind::Yaml, "a:\n  b: 1\nc: 2\na: 3", Some(4)),
            (Kind::Yaml, &"[".repeat(100_000), Some(1)),
            (Kind::Json, "\u{feff}{\"a\": [1]}", None),
            (Kind::Json, "{\n\"a\": 1,\n}", Some(3)),
            (Kind::Json, &"[".repeat(100_000), Some(1)),
            (
                Kind::Xml,
                "<?xml version='1.0' encoding='GBK'?><a>订</a>",
                None,
            ),
            (Kind::Xml, "<a>\n<b></a>", Some(2)),
            (Kind::Xml, &"<a>".repeat(100_000), Some(1)),
            (Kind::Xml, &multiplied, Some(1)),
            (
                Kind::Properties,
                "# C:\\users\na=\\ud83d\\ude00\nb=订",
                None,
            ),
            (Kind::Properties, "a=1\nb=C:\\users", Some(2)),
            (Kind::Properties, "a=1\n\na : 2", Some(3)),
            (Kind::Text, "{", None),
        ] {
            let problem = check(kind, content);
            assert_eq!(
                problem.as_ref().map(|it| it.line),
                line,
                "{content:.80}: {problem:?}"
            );
        }
    }
}
