//! Packs and unpacks configurations as a zip file, in both of Nacos's forms: a file `group/dataId`
//! for each, and a metadata file.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Cursor, Write};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use yaml_rust2::Event;
use yaml_rust2::scanner::TScalarStyle;
use zip::ZipWriter;
use zip::write::SimpleFileOptions;

use super::unzip::{Damage, File, unzip};
use crate::app::turns::Deadline;
use crate::app::{cost, yaml};
use crate::http::charset::Charset;

/// Lines `group.name~extension.app=application`.
const METADATA: &str = ".meta.yml";
/// YAML, since Nacos 1.4.2.
const METADATA_V2: &str = ".metadata.yml";
/// The maximum unpacked size of all files together. A small archive can have very large files.
pub(crate) const MAX_BYTES: u64 = 64 << 20;
/// The maximum number of files in an archive.
pub(crate) const MAX_FILES: usize = 10_000;
/// The most descriptions. They may also be of files that were taken out of the archive.
const MAX_DESCRIBED: usize = 4 * MAX_FILES;
/// The time to pack or unpack an archive.
const TIME_LIMIT: Duration = Duration::from_secs(30);

/// A configuration in an archive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Item {
    pub(crate) group: String,
    pub(crate) data_id: String,
    pub(crate) content: String,
    pub(crate) kind: Option<String>,
    pub(crate) desc: Option<String>,
    pub(crate) app_name: Option<String>,
    /// Separated by commas.
    pub(crate) tags: Option<String>,
}

/// The contents of an archive.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Unpacked {
    pub(crate) items: Vec<Item>,
    pub(crate) unrecognized: Vec<Unrecognized>,
}

/// A file that gives no configuration.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Unrecognized {
    /// The file's name, with Nacos's remark about the file.
    #[serde(rename = "itemName")]
    pub(crate) name: String,
    pub(crate) reason: String,
}

impl Unpacked {
    pub(crate) fn skip(&mut self, name: String, reason: &str) {
        let reason = reason.into();
        self.unrecognized.push(Unrecognized { name, reason });
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct Metadata {
    metadata: Vec<Described>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Described {
    #[serde(skip_serializing_if = "Option::is_none")]
    app_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    config_tags: Option<String>,
    data_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    desc: Option<String>,
    group: String,
    #[serde(rename = "type")]
    kind: String,
}

/// Writes an archive, with the newer form of descriptions or the older one.
///
/// # Errors
/// A name is too long for a zip file, or has a separator of paths.
pub(crate) fn pack(items: &[Item], is_v2: bool) -> io::Result<Vec<u8>> {
    let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
    let deadline = Deadline::after(TIME_LIMIT, "packing the archive");
    let mut add = |name: &str, text: &str| {
        zip.start_file(name, SimpleFileOptions::default())?;
        text.as_bytes().chunks(16 << 10).try_for_each(|part| {
            deadline.check().map_err(|it| io::Error::other(it.text))?;
            zip.write_all(part)
        })
    };
    for item in items {
        add(&file_name(item)?, &item.content)?;
    }
    if is_v2 {
        // JSON is YAML.
        let metadata = items.iter().map(|item| Described {
            app_name: item.app_name.clone(),
            config_tags: item.tags.clone(),
            data_id: item.data_id.clone(),
            desc: item.desc.clone(),
            group: item.group.clone(),
            kind: item.kind.clone().unwrap_or_else(|| "text".into()),
        });
        let metadata = metadata.collect();
        add(
            METADATA_V2,
            &serde_json::to_string_pretty(&Metadata { metadata })?,
        )?;
    } else {
        let lines = items.iter().filter_map(|item| {
            let app_name = item.app_name.as_ref().filter(|name| !name.is_empty())?;
            Some(format!("{}={app_name}\r\n", app_key(item)))
        });
        let lines: String = lines.collect();
        if !lines.is_empty() {
            add(METADATA, &lines)?;
        }
    }
    Ok(zip.finish()?.into_inner())
}

/// The path of a configuration, which stays within the folder into which the archive is unpacked.
///
/// Nacos accepts `..` as a name, and `C:` as a group. Their dots and colons are written as in a
/// URL; no name has a `%` of its own.
fn file_name(item: &Item) -> io::Result<String> {
    let part = |name: &str| {
        if name.is_empty() || name.contains(['/', '\\']) {
            return Err(io::Error::other(format!("{name:?} cannot name a file")));
        }
        Ok(if name.bytes().all(|byte| byte == b'.') {
            name.replace('.', "%2E")
        } else {
            name.to_owned()
        })
    };
    let mut path = format!("{}/{}", part(&item.group)?, part(&item.data_id)?);
    if matches!(path.as_bytes(), [drive, b':', ..] if drive.is_ascii_alphabetic()) {
        path.replace_range(1..2, "%3A");
    }
    Ok(path)
}

/// How the older form names the application of a configuration.
fn app_key(item: &Item) -> String {
    let name = match item.data_id.rsplit_once('.') {
        Some((name, extension)) => format!("{name}~{extension}"),
        None => item.data_id.clone(),
    };
    format!("{}.{name}.app", item.group)
}

/// Reads an archive, also one that was unpacked and zipped again. `charset` is that of the files
/// that are not in UTF-8.
///
/// # Errors
/// The archive is damaged, or larger than [`MAX_BYTES`] or [`MAX_FILES`].
pub(crate) fn unpack(archive: &[u8], charset: Charset<'_>) -> Result<Unpacked, Damage> {
    let deadline = Deadline::after(TIME_LIMIT, "unpacking the archive");
    // One file describes the others.
    let all = unzip(archive, charset, (MAX_FILES + 1, MAX_BYTES), deadline)?;
    let mut unpacked = Unpacked::default();
    let (mut files, mut metadata) = (Vec::new(), BTreeMap::new());
    let top = top_folder(&all).to_owned();
    for File { path, text } in all {
        let name = path.strip_prefix(&top).unwrap_or(&path);
        let name = name.replace("%2E", ".").replace("%3A", ":"); // See `file_name`.
        match text {
            text if name == METADATA || name == METADATA_V2 => {
                let text = text.map_err(|_| Damage::Metadata)?;
                cost::charge(12 * text.len())?; // Its texts and anchors, and their copies.
                metadata.insert(name, text.trim_start_matches('\u{feff}').to_owned());
            }
            Ok(text) if path.starts_with(&top) && split(&name).is_some() => {
                files.push((name, text));
            }
            Ok(_) => unpacked.skip(path, "it is not directly in the folder of a group"),
            Err(reason) => unpacked.skip(name, reason),
        }
    }
    if files.len() > MAX_FILES {
        return Err(Damage::TooLarge);
    }
    match (metadata.get(METADATA_V2), metadata.get(METADATA)) {
        (Some(text), _) => describe(read_metadata(text, deadline)?, files, unpacked),
        (None, text) => with_applications(text.map_or("", |text| text), files, unpacked),
    }
}

/// The folder around the groups, with its slash: people zip the folder into which they have
/// unpacked an archive.
fn top_folder(files: &[File]) -> &str {
    // The path without so many parts at its end.
    fn without(path: &str, count: usize) -> &str {
        let slash = path.rmatch_indices('/').nth(count - 1);
        slash.map_or("", |(at, _)| &path[..=at])
    }
    let paths = files.iter().filter(|file| file.text.is_ok());
    let paths = paths.map(|file| &*file.path);
    // A configuration may have the name of the metadata, but is then a level deeper.
    let is_metadata =
        |path: &&str| [METADATA, METADATA_V2].contains(&&path[without(path, 1).len()..]);
    let metadata = paths.clone().filter(is_metadata);
    let around_metadata = metadata.map(|path| without(path, 1));
    let others = paths.filter(|path| !is_metadata(path));
    let around_groups: BTreeSet<&str> = others.map(|path| without(path, 2)).collect();
    let described = around_metadata.filter(|top| top.is_empty() || around_groups.contains(top));
    let common = around_groups.first().filter(|_| around_groups.len() == 1);
    let top = described.min_by_key(|top| top.len());
    top.or(common.copied()).unwrap_or_default()
}

/// The group and the name of a configuration.
fn split(name: &str) -> Option<(&str, &str)> {
    name.split_once('/').filter(|(_, name)| !name.contains('/'))
}

fn with_applications(
    text: &str,
    files: Vec<(String, String)>,
    mut unpacked: Unpacked,
) -> Result<Unpacked, Damage> {
    let lines = text.split(['\r', '\n']).filter(|line| !line.is_empty());
    let count = lines.clone().count();
    if count > MAX_DESCRIBED {
        return Err(Damage::TooLarge);
    }
    cost::charge(160 * count)?; // They are listed, sorted, and put into a map.
    let applications = lines.map(|line| line.split_once('=').ok_or(Damage::Metadata));
    let applications: BTreeMap<&str, &str> = applications.collect::<Result<_, _>>()?;
    for (name, content) in files {
        let (group, data_id) = split(&name).unwrap_or_default();
        let mut item = Item {
            group: group.into(),
            data_id: data_id.into(),
            content,
            ..Item::default()
        };
        item.app_name = applications
            .get(&*app_key(&item))
            .map(|name| (*name).into());
        unpacked.items.push(item);
    }
    Ok(unpacked)
}

/// Reads a list of texts with names, and nothing else that YAML has: neither aliases, which can
/// multiply a text, nor deeper levels.
fn read_metadata(text: &str, deadline: Deadline) -> Result<Vec<Described>, Damage> {
    // This server writes JSON, of which the parser of YAML would keep every token.
    if let Ok(Metadata { metadata }) = serde_json::from_str(text) {
        return (metadata.len() <= MAX_DESCRIBED)
            .then_some(metadata)
            .ok_or(Damage::TooLarge);
    }
    let mut events = yaml::events(text, deadline);
    let mut next = || {
        events()?
            .map(|(event, _)| event)
            .map_err(|_| Damage::Metadata)
    };
    let mut described = Vec::new();
    let (mut item, mut name): (Option<Described>, Option<String>) = (None, None);
    let mut is_list = false;
    loop {
        match next()? {
            Event::StreamStart | Event::DocumentStart => {}
            Event::StreamEnd => return Ok(described),
            Event::DocumentEnd if is_list => return Ok(described),
            Event::MappingStart(..) if !is_list => {
                let first = next()?;
                let is_metadata = matches!(&first, Event::Scalar(name, ..) if name == "metadata");
                if !is_metadata || !matches!(next()?, Event::SequenceStart(..)) {
                    return Err(Damage::Metadata);
                }
                is_list = true;
            }
            Event::MappingStart(..) if described.len() == MAX_DESCRIBED => {
                return Err(Damage::TooLarge);
            }
            Event::MappingStart(..) if item.is_none() => {
                cost::charge(2 * size_of::<Described>())?;
                item = Some(Described::default());
            }
            Event::Scalar(text, style, ..) => match (&mut item, name.take()) {
                (Some(_), None) => name = Some(text),
                // A field without a value.
                (Some(_), Some(name))
                    if style == TScalarStyle::Plain
                        && ["", "~", "null"].contains(&&*text)
                        && !["dataId", "group", "type"].contains(&&*name) => {}
                (Some(item), Some(name)) => match name.as_str() {
                    "appName" => item.app_name = Some(text),
                    "configTags" => item.config_tags = Some(text),
                    "dataId" => item.data_id = text,
                    "desc" => item.desc = Some(text),
                    "group" => item.group = text,
                    "type" => item.kind = text,
                    _ => {}
                },
                (None, _) => return Err(Damage::Metadata),
            },
            // Of an item, or at the end.
            Event::MappingEnd if name.is_none() => described.extend(item.take()),
            Event::SequenceEnd if item.is_none() => {}
            _ => return Err(Damage::Metadata),
        }
    }
}

fn describe(
    metadata: Vec<Described>,
    files: Vec<(String, String)>,
    mut unpacked: Unpacked,
) -> Result<Unpacked, Damage> {
    let is_blank = |item: &Described| {
        let texts = [&item.data_id, &item.group, &item.kind];
        texts.iter().any(|text| text.trim().is_empty())
    };
    if metadata.is_empty() || metadata.iter().any(is_blank) {
        return Err(Damage::Metadata);
    }
    let mut contents: BTreeMap<String, String> = files.into_iter().collect();
    let skipped = unpacked.unrecognized.iter();
    let skipped: BTreeSet<String> = skipped.map(|file| file.name.clone()).collect();
    for item in metadata {
        let name = format!("{}/{}", item.group, item.data_id);
        let Some(content) = contents.remove(&name) else {
            if !skipped.contains(&name) {
                let reason = "the metadata names it, but there is no such file";
                unpacked.skip(format!("未在文件中找到: {name}"), reason);
            }
            continue;
        };
        unpacked.items.push(Item {
            group: item.group,
            data_id: item.data_id,
            content,
            kind: Some(item.kind),
            desc: item.desc,
            app_name: item.app_name,
            tags: item.config_tags,
        });
    }
    for name in contents.into_keys() {
        let reason = "the metadata does not name it";
        unpacked.skip(format!("未在元数据中找到: {name}"), reason);
    }
    Ok(unpacked)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use zip::ZipArchive;

    use super::*;

    fn unpack(archive: &[u8]) -> Result<Unpacked, Damage> {
        super::unpack(archive, Charset::default())
    }

    fn describe(text: &str, files: Vec<(String, String)>) -> Result<Unpacked, Damage> {
        super::describe(
            read_metadata(text, Deadline::after(Duration::from_secs(60), "the test"))?,
            files,
            Unpacked::default(),
        )
    }

    type Files<'a> = &'a [(&'a str, &'a [u8])];

    /// The configurations of an archive with these files as `group/dataId=content`, and then the
    /// skipped files.
    fn found(files: Files<'_>, charset: Option<&str>) -> String {
        let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
        for (name, content) in files {
            let options = SimpleFileOptions::default();
            zip.start_file(*name, options).expect("a new name");
            zip.write_all(content).expect("memory takes it");
        }
        let mut archive = zip.finish().expect("an archive").into_inner();
        // 订单 in GBK, as Windows in Chinese writes names.
        while let Some(at) = memchr::memmem::find(&archive, b"XXXX") {
            archive[at..at + 4].copy_from_slice(b"\xb6\xa9\xb5\xa5");
        }
        let unpacked = super::unpack(&archive, Charset(charset)).expect("readable");
        let items = unpacked.items.iter();
        let items = items.map(|it| format!("{}/{}={}", it.group, it.data_id, it.content));
        let skipped = unpacked.unrecognized.iter();
        let all = items.chain(skipped.map(|file| format!("-{}", file.name)));
        all.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn an_archive_that_was_zipped_again_gives_its_configurations_and_names_all_other_files() {
        let described =
            "\u{feff}metadata:\r\n- dataId: a\r\n  group: G\r\n  type: yaml\r\n".as_bytes();
        let cases: [(Files<'_>, &str); 10] = [
            (
                &[("G/a", b"1"), ("G/.DS_Store", b"x"), ("__MACOSX/._G", b"x")],
                "G/a=1 -G/.DS_Store -__MACOSX/._G",
            ),
            (
                &[
                    ("x/G/a", b"1"),
                    ("x/.metadata.yml", described),
                    ("x/y", b""),
                ],
                "G/a=1 -x/y",
            ),
            (
                &[("x/y/G/a", b"1"), ("x/y/H/b", b"2"), ("x/Thumbs.db", b"x")],
                "G/a=1 H/b=2 -x/Thumbs.db",
            ),
            (&[("G/a", b"1"), ("G/old/a", b"2")], "G/a=1 -G/old/a"),
            (
                &[("G\\", b""), ("G\\a", b"1"), ("./H/b", b"2")],
                "G/a=1 H/b=2",
            ),
            (&[("G/XXXX", b"1")], "G/订单=1"),
            (&[("G/a", b"\xff\xfe1\0")], "G/a=1"),
            (&[("G/.meta.yml", b"1")], "G/.meta.yml=1"),
            (
                &[("G/a", b"\xb6\xa9"), (".metadata.yml", described)],
                "-G/a",
            ),
            (&[("G/a", b"1"), ("G\\a", b"2")], "G/a=1 -G/a"),
        ];
        for (files, expected) in cases {
            assert_eq!(found(files, None), expected);
        }
        assert_eq!(found(&[("G/a", b"\xb6\xa9")], Some("gbk")), "G/a=订");
    }

    fn items() -> Vec<Item> {
        let item = |group: &str, data_id: &str, app_name: Option<&str>| Item {
            group: group.into(),
            data_id: data_id.into(),
            content: "a: \"é\"\n".into(),
            kind: Some("yaml".into()),
            desc: Some("what: it # is".into()),
            app_name: app_name.map(Into::into),
            tags: Some("blue,green".into()),
        };
        vec![item("g", "a.b.yml", Some("shop")), item("g", "plain", None)]
    }

    #[test]
    fn an_archive_in_either_form_is_read_again() {
        let archive = pack(&items(), true).expect("an archive");
        assert_eq!(unpack(&archive).expect("readable").items, items());
        let archive = pack(&items(), false).expect("an archive");
        let without = items().into_iter().map(|item| Item {
            kind: None,
            desc: None,
            tags: None,
            ..item
        });
        let read = unpack(&archive).expect("readable").items;
        assert_eq!(read, without.collect::<Vec<_>>());
    }

    /// As Nacos 1.4.8 writes it.
    #[test]
    fn descriptions_of_nacos_are_read() {
        let text = "metadata:\n- appName: shop\n  dataId: a\n  desc: 'it''s'\n  group: g\n  type: text\n- dataId: b\n  desc: null\n  group: g\n  type: json\n";
        let files = ["g/a", "g/c", "readme"].map(|name| (name.to_owned(), "1".to_owned()));
        let unpacked = describe(text, files.into()).expect("readable");
        assert_eq!(unpacked.items[0].desc.as_deref(), Some("it's"));
        assert_eq!((unpacked.items.len(), unpacked.unrecognized.len()), (1, 3));
        assert_matches!(describe("metadata: []", Vec::new()), Err(Damage::Metadata));
        let deep = "[".repeat(100_000);
        assert_matches!(describe(&deep, Vec::new()), Err(Damage::Metadata));
        let bomb =
            "a: &a [x,x,x,x,x,x,x,x,x]\nb: &b [*a,*a,*a,*a,*a,*a,*a,*a,*a]\nmetadata: [*b,*b]";
        assert_matches!(describe(bomb, Vec::new()), Err(Damage::Metadata));
    }

    #[test]
    fn an_archive_that_unpacks_to_too_much_is_refused() {
        let item = |data_id: &str| Item {
            group: "g".into(),
            data_id: data_id.into(),
            content: "0".repeat(50_000),
            ..Item::default()
        };
        let bomb = pack(&[item("a"), item("b")], false).expect("an archive");
        assert!(bomb.len() < 1_000, "{}", bomb.len());
        let fits = |files, bytes| {
            unzip(
                &bomb,
                Charset::default(),
                (files, bytes),
                Deadline::after(Duration::from_secs(60), "the test"),
            )
            .is_ok()
        };
        assert!(fits(2, 100_000) && !fits(2, 99_999) && !fits(1, 100_000));
        assert_matches!(unpack(b"no archive"), Err(Damage::Archive));
    }

    #[test]
    fn no_name_leads_out_of_the_folder_of_an_archive() {
        let item = |group: &str, data_id: &str| Item {
            group: group.into(),
            data_id: data_id.into(),
            ..items().remove(0)
        };
        let cases = [
            ("..", ".bashrc", "%2E%2E/.bashrc"),
            ("g", "..", "g/%2E%2E"),
            (".", ".metadata.yml", "%2E/.metadata.yml"),
            ("C:", "a", "C%3A/a"),
            ("dubbo:a", "a..b:1.0", "dubbo:a/a..b:1.0"),
        ];
        let items = cases.map(|(group, data_id, _)| item(group, data_id));
        let archive = pack(&items, true).expect("an archive");
        let mut zip = ZipArchive::new(Cursor::new(&archive)).expect("readable");
        for (at, (.., path)) in cases.into_iter().enumerate() {
            assert_eq!(
                zip.by_index(at).expect("a file").name().expect("a name"),
                path
            );
        }
        assert_eq!(unpack(&archive).expect("readable").items, items);
        for group in ["", "/etc", "a/..", "..\\a"] {
            pack(&[item(group, "a")], false).expect_err(group);
        }
    }
}
