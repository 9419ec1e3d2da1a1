//! The whole state as bytes: its snapshot, its digest, and its form at a switch of versions.
//!
//! ```text
//! "RGTYPE" │ 1 as u16 │ effective version: u16 │ state │ release: u16 │ holders │ record
//! ```
//!
//! The state, the ids of the sessions that are holders, and the record (`record.rs`) are
//! MessagePack. The release is the `App::VERSION` of the writer. The holders are nil if the writer
//! does not track them, and the record is absent if the group has none. ringraft 0.2.0 ends a
//! snapshot after the state, and ignores the rest.
//!
//! A snapshot replaces the log, so the state is decoded and compared before a byte is written.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::thread;

use crate::typed::app::App;
use crate::typed::msgpack::{self, Encoding, MAX_DEPTH, SomeNil};
use crate::typed::record::Record;
use crate::typed::types::Rollout;

const MAGIC: [u8; 8] = *b"RGTYPE\x01\x00";

/// A state that nests deeper gets no snapshot.
const MAX_WRITTEN_DEPTH: usize = 10_000;
/// ringraft 0.2.0 wrote a state of any depth, and read one of this depth.
const MAX_READ_DEPTH: usize = u16::MAX as usize;
/// Address space for these depths, also in an unoptimised build. Only the used part is memory.
const DEEP_STACK_BYTES: usize = 256 << 20;

/// Calls `run` with the most levels that the stack allows. A state that has more levels than a
/// message gets a second call, on a thread with a large stack.
fn with_stack<T: Send>(
    max_depth: usize,
    mut run: impl FnMut(usize) -> msgpack::Result<T> + Send,
) -> msgpack::Result<T> {
    match run(MAX_DEPTH) {
        Err(error) if error.is_too_deep() => thread::scope(|scope| {
            let builder = thread::Builder::new().stack_size(DEEP_STACK_BYTES);
            let deep = builder.spawn_scoped(scope, || run(max_depth));
            let deep = deep.map_err(|error| {
                msgpack::Error::new(format!("a deep state needs a thread of its own: {error}"))
            })?;
            deep.join()
                .unwrap_or_else(|it| std::panic::resume_unwind(it))
        }),
        outcome => outcome,
    }
}

fn encode<A: App>(state: &A, depth: usize, nil: SomeNil) -> msgpack::Result<(Vec<u8>, Encoding)> {
    let mut bytes = Vec::new();
    let encoding = msgpack::encode(&mut bytes, state, depth, nil)?;
    Ok((bytes, encoding))
}

/// A state between two entries.
pub(super) struct Captured<A> {
    pub(super) state: A,
    pub(super) version: u16,
    pub(super) record: Option<Record>,
    pub(super) holders: Option<BTreeSet<u64>>,
    /// Set if the nodes of an earlier release have to read the snapshot.
    pub(super) rollout: Option<Rollout>,
}

impl<A: App> Captured<A> {
    pub(super) fn write(self, to: &mut dyn Write) -> io::Result<()> {
        let (mut clone, rollout) = (Some(self.state), self.rollout);
        let bytes = with_stack(MAX_WRITTEN_DEPTH, |depth| {
            let state = clone.as_ref().ok_or_else(|| {
                msgpack::Error::new("it nests deeper when it is read than when it is written")
            })?;
            let (mut bytes, encoding) = encode(state, depth, SomeNil::Refuse)?;
            // The decoded state takes the place of the clone in memory.
            clone = None;
            msgpack::read_back::<A>(&bytes, encoding, depth, true)?;
            if let Some(rollout) = &rollout {
                rollout
                    .project(|types| &types.state, &mut bytes, 0)
                    .map_err(|error| {
                        error.adding("use it only once Context::version says that it is in force")
                    })?;
                msgpack::decode::<A>(&bytes, depth)?;
            }
            Ok(bytes)
        });
        let bytes = bytes.map_err(|why| {
            io::Error::other(format!(
                "the state would not read back as it is, so the log is kept: {why}"
            ))
        })?;
        let mut tail = A::VERSION.to_le_bytes().to_vec();
        let holders = msgpack::encode(&mut tail, &self.holders, MAX_DEPTH, SomeNil::Refuse);
        holders.expect("numbers encode");
        if let Some(record) = &self.record {
            record.put(&mut tail, None);
        }
        for part in [&MAGIC[..], &self.version.to_le_bytes(), &bytes, &tail] {
            to.write_all(part)?;
        }
        Ok(())
    }
}

/// Reads a snapshot for the release with the record `own`. `on_loss` gets a value that a snapshot
/// of ringraft 0.2.0 has, and that the type drops.
pub(super) fn read<A: App>(
    from: &mut dyn Read,
    own: &Record,
    on_loss: fn(msgpack::Error),
) -> io::Result<Captured<A>> {
    let invalid = |what: String| io::Error::new(io::ErrorKind::InvalidData, what);
    let mut all = Vec::new();
    from.read_to_end(&mut all)?;
    let Some([low, high, rest @ ..]) = all.strip_prefix(&MAGIC) else {
        let what = "the snapshot is not of a typed service, or of a later release of ringraft";
        return Err(invalid(what.into()));
    };
    let (version, mut rest) = (u16::from_le_bytes([*low, *high]), rest);
    let malformed = |why| invalid(format!("the snapshot is malformed: {why}"));
    let bytes = msgpack::split_value(&mut rest).map_err(malformed)?;
    let release = rest
        .split_off(..2)
        .map(|it| u16::from_le_bytes([it[0], it[1]]));
    let holders = match release {
        Some(_) => msgpack::split_value(&mut rest).and_then(|it| msgpack::decode(it, MAX_DEPTH)),
        None => Ok(Default::default()),
    };
    let (holders, _) = holders.map_err(malformed)?;
    let record = match rest {
        [] => None,
        record => Some(Record::read(record).map_err(malformed)?.0),
    };
    // The node itself refuses an effective version that this release lacks.
    let record = record
        .filter(|_| version <= A::VERSION)
        .map(|it| it.admit(own))
        .transpose()
        .map_err(invalid)?;
    let state = with_stack(MAX_READ_DEPTH, |depth| {
        let (state, decoding) = msgpack::decode::<A>(bytes, depth)?;
        let own_bytes = || encode(&state, depth, SomeNil::Mark).map(|it| it.0);
        match release {
            // A later release may have added fields that no schema shows.
            Some(release) if release > version => {}
            Some(_) if A::VERSION == version => {
                let raise = |error: msgpack::Error| error.adding("raise App::VERSION");
                msgpack::require_equal(bytes, &own_bytes()?).map_err(raise)?;
            }
            Some(_) if decoding.may_lose => msgpack::require_kept(bytes, &own_bytes()?)?,
            // ringraft 0.2.0 has kept the fields of a release that was rolled back.
            None if decoding.may_lose => {
                msgpack::require_kept(bytes, &own_bytes()?).unwrap_or_else(on_loss)
            }
            _ => {}
        }
        Ok(state)
    });
    let state = state.map_err(|why| {
        invalid(format!(
            "the snapshot of version {version} does not read as the state of this program: {why}. \
             Nothing has changed: run the release that has written it, or correct the type"
        ))
    })?;
    Ok(Captured {
        state,
        version,
        record,
        holders,
        rollout: None,
    })
}

/// A hash of the state that does not depend on the order of its maps and sets.
pub(super) fn digest<A: App>(mut state: A, rollout: Option<&Rollout>) -> io::Result<u64> {
    let state = &mut state;
    let hash = with_stack(MAX_WRITTEN_DEPTH, move |depth| {
        let (mut bytes, _) = encode(&*state, depth, SomeNil::Mark)?;
        if let Some(rollout) = rollout {
            rollout.project(|types| &types.state, &mut bytes, 0)?;
        }
        msgpack::hash(&bytes)
    });
    hash.map_err(|why| io::Error::other(format!("the state does not serialize: {why}")))
}

/// Gives the fields that the effective version lacks the values that a snapshot of that version
/// would give them.
///
/// For example, release 2 adds `retries`, which its `Default` sets to 3. Node A has replayed its
/// log and has 3, while node B has restored a snapshot without the field and has 0. After this
/// call both have 0.
pub(super) fn reset_new_fields<A: App>(state: &mut A, rollout: &Rollout) -> msgpack::Result<()> {
    with_stack(MAX_WRITTEN_DEPTH, |depth| {
        let (whole, encoding) = encode(&*state, depth, SomeNil::Mark)?;
        let mut earlier = whole.clone();
        rollout.project(|types| &types.state, &mut earlier, 0)?;
        if earlier == whole {
            return Ok(());
        }
        let (reset, _) = msgpack::decode::<A>(&earlier, depth)?;
        drop(earlier);
        let (bytes, _) = encode(&reset, depth, SomeNil::Mark)?;
        if msgpack::require_equal(&whole, &bytes).is_err() {
            // Nothing but the new fields may change.
            msgpack::read_back::<A>(&whole, encoding, depth, true)?;
            *state = reset;
        }
        Ok(())
    })
}

/// Makes `state` the initial state that entry 1 has recorded.
pub(super) fn adopt_initial<A: App>(state: &mut A, recorded: &[u8]) -> msgpack::Result<()> {
    let own = encode(state, MAX_DEPTH, SomeNil::Mark);
    let (first, _) = msgpack::decode::<A>(recorded, MAX_DEPTH)?;
    let (bytes, _) = encode(&first, MAX_DEPTH, SomeNil::Mark)?;
    // An equal state stays, with the fields that serde skips.
    let own = own.and_then(|(own, _)| msgpack::ordered_hash(&own));
    if own.ok() != Some(msgpack::ordered_hash(&bytes)?) {
        *state = first;
    }
    Ok(())
}
