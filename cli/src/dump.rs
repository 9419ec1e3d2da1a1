//! `log dump`: one line for each record and each damaged place.

use std::ops::ControlFlow;
use std::path::Path;

use serde_json::json;
use storage::Damage;
use storage::inspect::{Dumped, dump};
use storage::record::Record;

use crate::out::{Output, hex, hex_digits};
use crate::typed::{self, Recognizer, TypedEntry};
use crate::{CliError, Condition, DumpArgs, Payload, target};

/// The bytes that are printed of a payload without `--limit`.
const DEFAULT_PAYLOAD_BYTES: usize = 64;

pub(crate) fn run(args: &DumpArgs, out: &mut Output) -> Result<Condition, CliError> {
    let dirs = target::groups(&args.common.dir)?;
    let indexes = args.from..=args.to.unwrap_or(u64::MAX);
    if indexes.is_empty() {
        return Err(CliError::Message(format!(
            "--from {} is greater than --to {}",
            indexes.start(),
            indexes.end()
        )));
    }
    let mut condition = Condition::Sound;
    let journal = target::journal(&args.common.dir, &dirs)?;
    for dir in &dirs {
        if dirs.len() > 1 && !args.common.json {
            out.line(dir.display())?;
        }
        let (replayed, refusal) = journal.replayed(dir);
        if let Some(error) = refusal {
            condition = Condition::Damaged;
            let (file, detail) = ("journal".into(), error.to_string());
            let damage = Dumped::Damage(Damage {
                file,
                offset: 0,
                index: None,
                detail,
            });
            out.line(line_of(dir, &damage, None, args))?;
        }
        let mut recognizer = Recognizer::new(&replayed);
        let mut print = |dumped: &Dumped<'_>| {
            let typed = match dumped {
                Dumped::Record { record, .. } if args.payload == Payload::Text => {
                    recognizer.recognize(record)?
                }
                _ => None,
            };
            out.line(line_of(dir, dumped, typed, args))
        };
        let mut failed = None;
        dump(&replayed, indexes.clone(), &mut |dumped| {
            if matches!(dumped, Dumped::Damage(_)) {
                condition = Condition::Damaged;
            }
            match print(&dumped) {
                Ok(()) => ControlFlow::Continue(()),
                Err(error) => {
                    failed = Some(error);
                    ControlFlow::Break(())
                }
            }
        })?;
        if let Some(failed) = failed {
            return Err(failed);
        }
    }
    Ok(condition)
}

fn line_of(
    dir: &Path,
    dumped: &Dumped<'_>,
    typed: Option<TypedEntry<'_>>,
    args: &DumpArgs,
) -> String {
    if args.common.json {
        json_line(dir, dumped, typed, args)
    } else {
        text_line(dumped, typed, args)
    }
}

fn text_line(dumped: &Dumped<'_>, typed: Option<TypedEntry<'_>>, args: &DumpArgs) -> String {
    match dumped {
        Dumped::Record {
            file,
            offset,
            record,
            after_damage,
        } => {
            let header = record.header;
            let mut line = format!(
                "{:>10}  term {:<6} kind {:<3} {:>8} B  {file}:{offset}",
                header.index,
                header.term,
                header.kind,
                record.payload.len()
            );
            if *after_damage {
                line += "  (after damage)";
            }
            if let Some(typed) = typed {
                line += &format!("  {}", typed.text(args.limit.unwrap_or(usize::MAX)));
            } else if let Some((payload, cut)) = payload(record, args) {
                line += &format!("  {payload}{}", if cut { "…" } else { "" });
            }
            line
        }
        Dumped::Damage(damage) => {
            let index = damage
                .index
                .map_or("?".to_owned(), |index| index.to_string());
            format!(
                "{index:>10}  BAD at {}:{}: {}",
                damage.file, damage.offset, damage.detail
            )
        }
    }
}

fn json_line(
    dir: &Path,
    dumped: &Dumped<'_>,
    typed: Option<TypedEntry<'_>>,
    args: &DumpArgs,
) -> String {
    match dumped {
        Dumped::Record {
            file,
            offset,
            record,
            after_damage,
        } => {
            let header = record.header;
            let payload = payload(record, args);
            let fields = json!({
                "path": dir,
                "file": file,
                "offset": offset,
                "index": header.index,
                "term": header.term,
                "time_us": header.time_us,
                "origin": hex(header.proposer),
                "token": hex(header.token),
                "kind": header.kind,
                "payload_bytes": record.payload.len(),
                "payload": payload.as_ref().map(|(text, _)| text),
                "payload_cut": payload.is_some_and(|(_, cut)| cut),
                "behind_damage": after_damage,
                "bad": null,
            });
            typed::add_field(&fields.to_string(), typed.map(|it| it.json()).as_deref())
        }
        Dumped::Damage(damage) => json!({
            "path": dir,
            "file": damage.file,
            "offset": damage.offset,
            "index": damage.index,
            "bad": damage.detail,
        })
        .to_string(),
    }
}

/// The payload in the requested format, and whether it was truncated.
fn payload(record: &Record<'_>, args: &DumpArgs) -> Option<(String, bool)> {
    let limit = args.limit.unwrap_or(DEFAULT_PAYLOAD_BYTES);
    let shown = &record.payload[..record.payload.len().min(limit)];
    let cut = shown.len() < record.payload.len();
    let text = match args.payload {
        Payload::None => return None,
        Payload::Text => shown.escape_ascii().to_string(),
        Payload::Hex => hex_digits(shown),
    };
    Some((text, cut))
}
