//! Dumps the records of a directory one by one, with the damaged places between them.

use std::ops::{ControlFlow, RangeInclusive};

use crate::backend::{Dir, File};
use crate::damage::Damage;
use crate::entries::EntryReader;
use crate::error::{Doing, StorageError};
use crate::log::segment::{RECORDS_AT, State};
use crate::log::tail_marker::{MARKER_LEN, TailMarker};
use crate::record::{self, Record, RecordError};
use crate::recovery::segment_reader::{BadRecord, SegmentReader};
use crate::recovery::segments::{MAX_INDEX, open_segment, seq_of};
use crate::recovery::tail_scan::IntactRecords;

/// An item of the dump.
#[derive(Clone, Debug)]
pub enum Dumped<'a> {
    /// An intact record.
    Record {
        /// The file.
        file: &'a str,
        /// The record's offset in the file, in bytes.
        offset: u64,
        /// The record.
        record: Record<'a>,
        /// The record follows a damaged place, so the log cannot be read up to here.
        after_damage: bool,
    },
    /// A damaged place where a record should be.
    Damage(Damage),
}

/// Passes all records with these indexes to `visit`, in the order of the files. `visit` may stop
/// the dump. After a damaged place, the rest of the file is searched for intact records. Each
/// command of a run is passed as a record of its own, with the offset of the run.
///
/// # Errors
/// An error of the operating system.
pub fn dump<D: Dir>(
    dir: &D,
    indexes: RangeInclusive<u64>,
    visit: &mut dyn FnMut(Dumped<'_>) -> ControlFlow<()>,
) -> Result<(), StorageError> {
    let mut bytes = Vec::new();
    dump_as_stored(dir, indexes.clone(), &mut |dumped| match dumped {
        Dumped::Record {
            file,
            offset,
            record: run,
            after_damage,
        } if run.last() > run.header.index => {
            EntryReader::new(run.bytes, *indexes.start(), *indexes.end()).try_for_each(
                |(header, payload)| {
                    bytes.clear();
                    record::encode_into(&mut bytes, &header, payload);
                    let record = Record {
                        header,
                        payload,
                        bytes: &bytes,
                    };
                    visit(Dumped::Record {
                        file,
                        offset,
                        record,
                        after_damage,
                    })
                },
            )
        }
        dumped => visit(dumped),
    })
}

/// Like [`dump`], with each run as one record.
pub(super) fn dump_as_stored<D: Dir>(
    dir: &D,
    indexes: RangeInclusive<u64>,
    visit: &mut dyn FnMut(Dumped<'_>) -> ControlFlow<()>,
) -> Result<(), StorageError> {
    let mut names = dir.list("log").doing("list", &dir.path("log"))?;
    names.sort_unstable();
    for name in names.into_iter().filter(|name| seq_of(name).is_some()) {
        let name = format!("log/{name}");
        let base = match open_segment(dir, &name) {
            Ok((header, _)) if header.state == State::Spare => continue,
            Ok((header, _)) if (1..MAX_INDEX).contains(&header.base) => Ok(header.base),
            Ok((header, _)) => Err((40, format!("begins with record {}", header.base))),
            Err(StorageError::Corrupt { offset, detail, .. }) => Err((offset, detail)),
            Err(error @ StorageError::Version { .. }) => Err((12, error.to_string())),
            Err(error) => return Err(error),
        };
        let file = dir.open(&name).doing("open", &dir.path(&name))?;
        let len = file.length().doing("read the length of", file.path())?;
        let mut source = SegmentReader::new(file, len);
        if segment(&name, &mut source, base, &indexes, visit)?.is_break() {
            break;
        }
    }
    Ok(())
}

/// Dumps one segment. `base` is its first index, or offset and description of the damage in its
/// header.
fn segment<F: File>(
    file: &str,
    source: &mut SegmentReader<F>,
    base: Result<u64, (u64, String)>,
    indexes: &RangeInclusive<u64>,
    visit: &mut dyn FnMut(Dumped<'_>) -> ControlFlow<()>,
) -> Result<ControlFlow<()>, StorageError> {
    let (damage, at, next) = match base {
        Ok(base) => match intact_front(file, source, base, indexes, visit)? {
            ControlFlow::Break(()) => return Ok(ControlFlow::Break(())),
            ControlFlow::Continue(None) => return Ok(ControlFlow::Continue(())),
            ControlFlow::Continue(Some((damage, next))) => {
                let at = damage.offset;
                (damage, at, next)
            }
        },
        Err((offset, detail)) => {
            // The first record tells which indexes to expect. Without it, none can be recognized.
            let first = source.record(RECORDS_AT)?;
            let next = first.map_or(MAX_INDEX, |(first, _)| first.header.index);
            let damage = Damage {
                file: file.into(),
                offset,
                index: None,
                detail,
            };
            (damage, RECORDS_AT, next)
        }
    };
    if (next <= *indexes.end() || damage.index.is_none())
        && visit(Dumped::Damage(damage)).is_break()
    {
        return Ok(ControlFlow::Break(()));
    }
    let mut intact = IntactRecords::new(source, at, next);
    while let Some((offset, record)) = intact.next()? {
        let dumped = Dumped::Record {
            file,
            offset,
            record,
            after_damage: true,
        };
        if has_any(&record, indexes) && visit(dumped).is_break() {
            return Ok(ControlFlow::Break(()));
        }
    }
    Ok(ControlFlow::Continue(()))
}

/// Dumps the records from the front of a segment. Returns the damage that ends them and the index
/// that is missing there, or `None` if they end without damage.
fn intact_front<F: File>(
    file: &str,
    source: &mut SegmentReader<F>,
    base: u64,
    indexes: &RangeInclusive<u64>,
    visit: &mut dyn FnMut(Dumped<'_>) -> ControlFlow<()>,
) -> Result<ControlFlow<(), Option<(Damage, u64)>>, StorageError> {
    let (mut at, mut next) = (RECORDS_AT, base);
    let (detail, may_be_end) = loop {
        match source.record(at)? {
            Ok((record, len)) if record.header.index == next => {
                let dumped = Dumped::Record {
                    file,
                    offset: at,
                    record,
                    after_damage: false,
                };
                if has_any(&record, indexes) && visit(dumped).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
                (at, next) = (at + len as u64, record.last() + 1);
            }
            Ok((found, _)) => {
                let index = found.header.index;
                break (format!("found record {index} instead"), false);
            }
            Err(error) => {
                let may_be_end = matches!(
                    error,
                    BadRecord::Invalid(RecordError::Empty | RecordError::Short { .. })
                );
                break (error.to_string(), may_be_end);
            }
        }
    };
    if TailMarker::looks_like(source.bytes(at, MARKER_LEN)?)
        || may_be_end && IntactRecords::new(source, at, next).next()?.is_none()
    {
        return Ok(ControlFlow::Continue(None));
    }
    let damage = Damage {
        file: file.into(),
        offset: at,
        index: Some(next),
        detail,
    };
    Ok(ControlFlow::Continue(Some((damage, next))))
}

fn has_any(record: &Record<'_>, indexes: &RangeInclusive<u64>) -> bool {
    record.header.index.max(*indexes.start()) <= record.last().min(*indexes.end())
}
