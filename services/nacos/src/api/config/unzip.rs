//! The text files in a zip file, as the programs of macOS, Windows and Linux write it.

use std::collections::BTreeSet;
use std::io::{Cursor, Read};

use encoding_rs::{Encoding, GBK, UTF_8};
use zip::ZipArchive;

use crate::http::charset::Charset;

/// What file managers put into folders.
const OF_SYSTEM: [&str; 4] = ["__MACOSX", ".DS_Store", "Thumbs.db", "desktop.ini"];

#[derive(Debug)]
pub(super) struct File {
    /// With `/` between its parts.
    pub(super) path: String,
    /// Its text, or why it is skipped.
    pub(super) text: Result<String, &'static str>,
}

/// Reads all files. `None`: the archive is damaged, or has more than `max_files` files or `room` bytes.
pub(super) fn unzip(
    archive: &[u8],
    charset: Charset<'_>,
    max_files: usize,
    mut room: u64,
) -> Option<Vec<File>> {
    let mut zip = ZipArchive::new(Cursor::new(archive)).ok()?;
    // Beside each file there may be a folder, and macOS's attributes of both.
    if zip.len() > 4 * max_files {
        return None;
    }
    let (mut files, mut paths) = (Vec::new(), BTreeSet::new());
    for at in 0..zip.len() {
        let file = zip.by_index(at).ok()?;
        let path = name(file.name_raw(), charset).or_else(|| Some(file.name().ok()?.into()))?;
        let path = path.replace('\\', "/");
        if path.ends_with('/') {
            continue;
        }
        let path = path.trim_start_matches("./").trim_start_matches('/');
        let is_of_system = |part: &str| OF_SYSTEM.contains(&part);
        let text = if path.split('/').any(is_of_system) {
            Err("it belongs to macOS or Windows")
        } else if file.is_symlink() {
            Err("it is a link")
        } else if !paths.insert(path.to_owned()) {
            Err("an earlier file has the same name")
        } else {
            let mut bytes = Vec::new();
            // Its header may say less than there is.
            let read = file.take(room + 1).read_to_end(&mut bytes).ok()?;
            room = room.checked_sub(read as u64)?;
            text(bytes, charset).ok_or(
                "it is no text in UTF-8. Save it in UTF-8, or name its encoding, as in charset=GBK",
            )
        };
        let path = path.to_owned();
        files.push(File { path, text });
    }
    (paths.len() <= max_files).then_some(files)
}

/// Windows writes names in the encoding of its language, and does not say which. Most users of Nacos have GBK.
fn name(bytes: &[u8], charset: Charset<'_>) -> Option<String> {
    let decoded = strictly(UTF_8, bytes).or_else(|| charset.decode_stated(bytes));
    decoded.or_else(|| strictly(GBK, bytes))
}

/// A content is never guessed: it is in UTF-8, in UTF-16 with a byte order mark, or in the stated encoding.
fn text(bytes: Vec<u8>, charset: Charset<'_>) -> Option<String> {
    let error = match String::from_utf8(bytes) {
        Ok(text) => return Some(text),
        Err(error) => error,
    };
    match Encoding::for_bom(error.as_bytes()) {
        Some((encoding, length)) => strictly(encoding, &error.as_bytes()[length..]),
        None => charset.decode_stated(error.as_bytes()),
    }
}

fn strictly(encoding: &'static Encoding, bytes: &[u8]) -> Option<String> {
    let text = encoding.decode_without_bom_handling_and_without_replacement(bytes);
    text.map(Into::into)
}
