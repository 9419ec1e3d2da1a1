//! Extracts the text files in a zip file, as the programs of macOS, Windows and Linux write it.

use std::collections::BTreeSet;
use std::io::{Cursor, Read};

use encoding_rs::{Encoding, GBK, UTF_8};
use memchr::memmem::find_iter;
use zip::ZipArchive;

use crate::app::cost;
use crate::app::turns::Deadline;
use crate::error::Refusal;
use crate::http::charset::Charset;

/// The names of the files and folders that file managers add.
const OF_SYSTEM: [&str; 4] = ["__MACOSX", ".DS_Store", "Thumbs.db", "desktop.ini"];
/// The memory of an entry in the list of contents, without its name.
const ENTRY_BYTES: usize = 1 << 10;

#[derive(Debug)]
pub(super) struct File {
    /// With `/` between its parts.
    pub(super) path: String,
    /// The file's text, or the reason why the file is skipped.
    pub(super) text: Result<String, &'static str>,
}

/// Why an archive is not taken.
#[derive(Debug)]
pub(crate) enum Damage {
    /// The archive is not a zip file.
    Archive,
    /// The metadata of the configurations is unreadable.
    Metadata,
    /// The archive has too many files or bytes.
    TooLarge,
    /// The server has no memory or time left for it.
    Refused(Refusal),
}

impl From<Refusal> for Damage {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

/// Reads all files: at most `max_files`, with `bytes_left` bytes.
pub(super) fn unzip(
    archive: &[u8],
    charset: Charset<'_>,
    (max_files, mut bytes_left): (usize, u64),
    deadline: Deadline,
) -> Result<Vec<File>, Damage> {
    // Beside each file there may be a folder, and macOS's attributes of both.
    charge_directory(archive, 4 * max_files)?;
    let mut zip = ZipArchive::new(Cursor::new(archive)).map_err(|_| Damage::Archive)?;
    let (mut files, mut paths) = (Vec::new(), BTreeSet::new());
    for at in 0..zip.len() {
        deadline.check()?;
        let mut file = zip.by_index(at).map_err(|_| Damage::Archive)?;
        let path = name(file.name_raw(), charset).or_else(|| Some(file.name().ok()?.into()));
        let path = path.ok_or(Damage::Archive)?;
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
            bytes_left = bytes_left
                .checked_sub(file.size())
                .ok_or(Damage::TooLarge)?;
            let size = file.size() as usize;
            let bytes = read(&mut file, size, deadline)?;
            if str::from_utf8(&bytes).is_err() {
                cost::charge(3 * size)?;
            }
            text(bytes, charset).ok_or(
                "it is no text in UTF-8. Save it in UTF-8, or name its encoding, as in charset=GBK",
            )
        };
        let path = path.to_owned();
        files.push(File { path, text });
    }
    (paths.len() <= max_files)
        .then_some(files)
        .ok_or(Damage::TooLarge)
}

/// Charges the list of contents, which the library reads as a whole. It tries several places, so
/// each record counts wherever it stands.
fn charge_directory(archive: &[u8], max_entries: usize) -> Result<(), Damage> {
    let number = |at: usize, length: usize| {
        let bytes = archive.get(at..at + length).unwrap_or_default().iter();
        bytes.rfold(0_usize, |sum, byte| {
            sum.saturating_mul(256) | usize::from(*byte)
        })
    };
    // An end record states the number of entries twice. The library reserves that many, unless the
    // archive has fewer bytes.
    let stated = |signature: &'static [u8], offset: usize, length: usize| {
        let offsets =
            find_iter(archive, signature).flat_map(|at| [at + offset, at + offset + length]);
        let counts = offsets.map(|at| number(at, length));
        counts
            .filter(|count| *count <= archive.len())
            .max()
            .unwrap_or(0)
    };
    let entries = || find_iter(archive, b"PK\x01\x02");
    let count = entries().count().max(stated(b"PK\x06\x06", 24, 8));
    if count > max_entries {
        return Err(Damage::TooLarge);
    }
    cost::charge(ENTRY_BYTES * count.max(stated(b"PK\x05\x06", 8, 2)))?;
    // The name, the extra fields and the comment of each entry are decoded, and copied.
    let lengths = entries().flat_map(|at| [28, 30, 32].map(|offset| number(at + offset, 2)));
    Ok(cost::charge(
        lengths.fold(0, usize::saturating_add).saturating_mul(16),
    )?)
}

/// Unpacks a file, which has to have the size that the list of contents states.
fn read(file: &mut impl Read, size: usize, deadline: Deadline) -> Result<Vec<u8>, Damage> {
    cost::charge(size)?;
    let mut bytes = vec![0; size];
    for part in bytes.chunks_mut(64 << 10) {
        deadline.check()?;
        file.read_exact(part).map_err(|_| Damage::Archive)?;
    }
    // The last read also compares the checksum.
    matches!(file.read(&mut [0]), Ok(0))
        .then_some(bytes)
        .ok_or(Damage::Archive)
}

/// Windows writes names in the encoding of its language, and does not say which. Most users of
/// Nacos have GBK.
fn name(bytes: &[u8], charset: Charset<'_>) -> Option<String> {
    let decoded = strictly(UTF_8, bytes).or_else(|| charset.decode_stated(bytes));
    decoded.or_else(|| strictly(GBK, bytes))
}

/// A content is never guessed: it is in UTF-8, in UTF-16 with a byte order mark, or in the stated
/// encoding.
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
