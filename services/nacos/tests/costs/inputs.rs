//! The most expensive input of a size for each parser: the shortest unit that makes it allocate,
//! repeated.

use std::io::{Cursor, Write};

use test_support::rng::Rng;
use zip::write::SimpleFileOptions;
use zip::{CompressionMethod, ZipWriter};

/// A name, a pattern, or characters that grow when they are escaped.
pub(crate) fn text(size: usize, rng: &mut Rng) -> String {
    let unit = ["a", "*", "*a", "\"", "订"][rng.below(5)];
    unit.repeat(size / unit.len())
}

/// Repeats `unit` up to `size` bytes. Each `#` in it becomes a number of its own.
fn fill(unit: &str, size: usize) -> String {
    if !unit.contains('#') {
        return unit.repeat(size / unit.len());
    }
    let (mut text, mut number) = (String::new(), 0);
    while text.len() < size {
        number += 1;
        text += &unit.replace('#', &number.to_string());
    }
    text
}

pub(crate) fn generate(shape: &str, size: usize, rng: &mut Rng) -> Vec<u8> {
    let (size, depth) = (size - rng.below(size / 16), 1 + rng.below(50));
    let all = |unit: &str| fill(unit, size);
    let half = |unit: &str| fill(unit, size / 2);
    let list = |unit: &str| format!("[{}]", all(&format!("{unit},")).trim_end_matches(','));
    let tree = || list(&format!("{}0{}", "{\"\":".repeat(depth), "}".repeat(depth)));
    let text = match shape {
        "tree" => format!(r#"{{"type":"none","key":"k","value":{}}}"#, tree()),
        "beat" => format!(
            r#"{{"ip":"127.0.0.1","port":2,"metadata":{{"a":{}}}}}"#,
            tree()
        ),
        "field" => format!(r#"[{{"ip":"127.0.0.1","port":{0},"cfgId":{0}}}]"#, tree()),
        "map" => format!("{{{}\"\":0}}", all("\"k#\":\"v\",")),
        "pairs" => all("#=1,") + "a=1",
        "commas" => all(","),
        "numbers" => all("9,"),
        "names" => all("#,"),
        "objects" => list("{}"),
        "instances" => list(r#"{"ip":"127.0.0.1","port":#,"metadata":{"":""}}"#),
        "copies" => list(r#"{"cfgId":9999#}"#),
        "contexts" => list(r##"{"dataId":"#","group":"g","md5":"1","tenant":""}"##),
        "keys" => list(r##""#+g+public@@g@@a""##),
        "listeners" => all("#\u{2}\u{2}1\u{1}"),
        "listener" => all("=") + "\u{2}\u{2}1\u{1}",
        "parts" => {
            all("--b\r\ncontent-disposition: form-data; name=file\r\n\r\n\r\n") + "--b--\r\n"
        }
        "controls" => all("\u{1}"),
        "brackets" => all("["),
        "lines" => all("\n") + "a",
        "properties" => all("k#\\\n"),
        "yaml-flow" => list("a:"),
        "yaml-levels" => all("? "),
        "yaml-anchors" => format!("a: {}", list("&# a")),
        "xml-namespaces" => format!("<a {}>{}</a>", half("xmlns:n#='u' "), half("<b/>")),
        "xml-attributes" => format!("<a xmlns:n='{}' {}/>", all("u"), fill("n:a#='' ", 8_000)),
        "xml-entities" => format!(
            "<!DOCTYPE a [<!ENTITY e '{}'>]><a b='{}'/>",
            all("x"),
            "&e;".repeat(500)
        ),
        "xml-parameters" => format!(
            "<!DOCTYPE a [<!ENTITY % e '{}'><!ENTITY f '{}'>]><a/>",
            all("x"),
            "%e;".repeat(500)
        ),
        "zip-files" => return archive((0..size / 84).map(|at| (at.to_string(), String::new()))),
        "zip-yaml" => return archive([(".metadata.yml".into(), list("a:"))]),
        "zip-items" => {
            return archive([(
                ".metadata.yml".into(),
                format!("metadata:\n{}", all("- {}\n")),
            )]);
        }
        "zip-lines" => return archive([(".meta.yml".into(), all("=\n"))]),
        "zip-count" => return with_false_count(archive([("a".into(), all("a"))])),
        _ => panic!("inputs.rs has no shape {shape}"),
    };
    text.into()
}

/// The files are not compressed: the size of an archive is that of its files.
fn archive(files: impl IntoIterator<Item = (String, String)>) -> Vec<u8> {
    let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
    let options = SimpleFileOptions::default().compression_method(CompressionMethod::Stored);
    for (name, text) in files {
        zip.start_file(name, options).expect("a new name");
        zip.write_all(text.as_bytes()).expect("memory takes it");
    }
    zip.finish().expect("an archive").into_inner()
}

/// Makes the end record state 30,000 entries in a long list of contents.
fn with_false_count(mut archive: Vec<u8>) -> Vec<u8> {
    let counts = archive.len() - 14;
    archive[counts..counts + 8].copy_from_slice(&[0x30, 0x75, 0x30, 0x75, 0, 0, 0, 1]);
    archive
}
