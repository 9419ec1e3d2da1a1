//! Reads the records of one segment from the front, and verifies that each follows the one before.

use crate::backend::File;
use crate::error::StorageError;
use crate::log::loaded::LogSummary;
use crate::log::segment::RECORDS_AT;
use crate::membership::Membership;
use crate::record::{self, KIND_MEMBERSHIP, RecordError};
use crate::recovery::segment_reader::BadRecord;
use crate::recovery::segments::Candidate;

/// Where reading the records stopped, and why.
#[derive(Clone, Debug, Default)]
pub(crate) struct Walk {
    /// The index that was expected there.
    pub(crate) next: u64,
    pub(crate) offset: u64,
    pub(crate) term: u64,
    pub(crate) time_us: u64,
    pub(crate) reason: String,
    /// The disk could not read that place.
    pub(crate) unreadable: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum End {
    /// The right marker is there, and no segment follows.
    Whole {
        sealed: bool,
    },
    Truncated,
    Torn,
    Damaged {
        flushed: u64,
    },
}

/// Reads the records of one segment up to index `limit`, until one is missing. Notes each in the
/// segment's index.
pub(crate) fn walk<F: File>(
    candidate: &Candidate<F>,
    from: Walk,
    limit: u64,
    summary: &mut LogSummary,
) -> Result<Walk, StorageError> {
    let view = &candidate.view;
    let mut source = candidate.source()?;
    let mut at = Walk {
        offset: RECORDS_AT,
        reason: String::new(),
        unreadable: false,
        ..from
    };
    while at.next <= limit {
        let header = match source.record(at.offset)? {
            Ok((record, len))
                if record.header.index == at.next && record.header.term >= at.term =>
            {
                view.index.note(at.next - view.base, at.offset);
                if record.header.kind == KIND_MEMBERSHIP {
                    let membership = Membership::of_record(&record)
                        .map_err(|error| StorageError::membership(candidate.file.path(), error))?;
                    summary.memberships.push(membership);
                }
                (at.offset, at.next) = (at.offset + len as u64, record.last() + 1);
                record.header
            }
            Ok((record, _)) => {
                let record::Header { index, term, .. } = record.header;
                at.reason = format!("found record {index} of term {term} instead");
                break;
            }
            Err(error) => {
                if let BadRecord::Invalid(RecordError::Version(found)) = error
                    && record::u64_at(source.bytes(at.offset, record::HEADER_LEN)?, 8) == at.next
                {
                    let (found, supported) = (found.into(), record::RUN_VERSION.into());
                    return Err(StorageError::Version {
                        path: candidate.file.path().into(),
                        found,
                        supported,
                    });
                }
                at.unreadable = matches!(error, BadRecord::Unreadable(_));
                at.reason = error.to_string();
                break;
            }
        };
        let last = summary.term_spans.last();
        if last.is_none_or(|&(term, _)| term != header.term) {
            summary.term_spans.push((header.term, header.index));
        }
        (at.term, at.time_us) = (header.term, header.time_us);
    }
    Ok(at)
}
