//! A query batch is one read of the node that carries the queries of many clients
//! (`server/queries.rs`).
//!
//! The body of a batch has the capacity for an answer, and a buffer for each connection, which has
//! a buffer for each query. The reply has the outcomes for the first connections, at least for one:
//! those of its first queries, and an [`End`]. The other queries have had no effect.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::protocol::jute::{Input, Output, frame};
use crate::store::answer::{Answer, AnswerCapacity, TURN_WORK, is_heavy};
use crate::store::query::{BATCH, Query};

/// A batch ends with the answer that reaches this much work. No command is applied while it is
/// answered.
const FULL_WORK: usize = 2 * TURN_WORK;
/// Stands in place of the length of an answer, as the values of [`End`] do.
const PANICKED: i32 = -1;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome<'a> {
    Answered(&'a [u8]),
    Panicked,
    End(End),
}

/// Why a connection has no further answers in a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// All its queries are answered, it has had its share of the work, or the batch is full.
    Done = -2,
    /// The last query was heavy.
    Heavy = -3,
    /// The next answer needs more capacity.
    NoCapacity = -4,
    /// A limit has refused a watch of the next query, which may have set others.
    WatchRefused = -5,
}

impl<'a> Outcome<'a> {
    pub(crate) fn read(input: &mut Input<'a>) -> Option<Self> {
        match input.int().ok()? {
            len @ 0.. => input.take(len as usize).ok().map(Self::Answered),
            PANICKED => Some(Self::Panicked),
            end => [End::Done, End::Heavy, End::NoCapacity, End::WatchRefused]
                .into_iter()
                .find(|it| *it as i32 == end)
                .map(Self::End),
        }
    }
}

/// The length of all answers of a batch with this capacity for each, at most.
pub(crate) fn max_reply_bytes(capacity: usize) -> usize {
    capacity + capacity.min(FULL_WORK)
}

/// Writes a batch without queries.
pub(crate) fn begin(out: &mut Vec<u8>, capacity: AnswerCapacity) {
    Query::of_server(BATCH, 0, &[]).write(out);
    out.long(capacity.bytes as i64);
    out.bool(capacity.is_limit);
}

/// Answers the queries in the body of a batch until it is full. A panic fails only its own query.
pub(super) fn answer(
    body: &[u8],
    reply: &mut Vec<u8>,
    answer_one: impl Fn(&[u8], &mut Answer<'_>),
) {
    let mut input = Input(body);
    let capacity = AnswerCapacity {
        bytes: input.long().unwrap_or(0) as usize,
        is_limit: input.bool().unwrap_or(true),
    };
    let mut left = capacity.bytes.min(FULL_WORK);
    while left > 0
        && let Ok(Some(queries)) = input.buffer()
    {
        let (mut queries, mut work, mut end) = (Input(queries), 0, End::Done);
        while end == End::Done
            && work < left.min(TURN_WORK)
            && let Ok(Some(query)) = queries.buffer()
        {
            let before = reply.len();
            let write = |out: &mut Vec<u8>| {
                let mut answer = Answer::new(out, capacity);
                answer_one(query, &mut answer);
                work += query.len() + answer.len() + answer.work;
                if answer.lacks_watch {
                    end = End::WatchRefused;
                } else if !answer.fits() {
                    end = End::NoCapacity;
                } else if is_heavy(query.len() + answer.len(), answer.work) {
                    end = End::Heavy;
                }
            };
            if catch_unwind(AssertUnwindSafe(|| frame(reply, write))).is_err() {
                reply.truncate(before);
                reply.int(PANICKED);
            } else if matches!(end, End::NoCapacity | End::WatchRefused) {
                reply.truncate(before);
            }
        }
        reply.int(end as i32);
        left = left.saturating_sub(work);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each query is the length of its answer; a negative one panics.
    fn run(bytes: usize, connections: &[&[i32]]) -> String {
        let (mut batch, mut reply) = (Vec::new(), Vec::new());
        begin(
            &mut batch,
            AnswerCapacity {
                bytes,
                is_limit: false,
            },
        );
        for queries in connections {
            frame(&mut batch, |out| {
                queries
                    .iter()
                    .for_each(|len| frame(out, |out| out.int(*len)))
            });
        }
        let body = Query::read(&batch).expect("a batch").body;
        answer(body, &mut reply, |query, out| {
            let len = Input(query).int().expect("a length");
            out.bytes(&vec![0; len.unsigned_abs() as usize]);
            assert!(len >= 0, "the query asks for a panic");
        });
        let mut reply = Input(&reply);
        let words = std::iter::from_fn(|| Outcome::read(&mut reply)).map(|it| match it {
            Outcome::Answered(answer) => answer.len().to_string(),
            Outcome::Panicked => "panic".into(),
            Outcome::End(end) => format!("{end:?}"),
        });
        Vec::from_iter(words).join(" ")
    }

    #[test]
    fn a_connection_gets_a_share_of_a_batch_until_the_batch_is_full() {
        let found = run(1 << 30, &[&[0, 600_000, 1], &[2], &[500_000, 3], &[4]]);
        assert_eq!(found, "0 600000 Done 2 Done 500000 Done");
    }

    #[test]
    fn only_a_single_query_is_heavy_and_never_a_pipeline() {
        assert_eq!(
            run(1 << 30, &[&[10_000; 1000]]),
            "10000 ".repeat(53) + "Done"
        );
        assert_eq!(run(1 << 30, &[&[1, 3_000_000, 2]]), "1 3000000 Heavy");
    }

    #[test]
    fn no_query_overtakes_one_without_capacity() {
        assert_eq!(run(100, &[&[1, 101, 2]]), "1 NoCapacity");
    }

    #[test]
    fn a_panic_fails_only_its_query() {
        assert_eq!(run(100, &[&[5, -6], &[7]]), "5 panic Done 7 Done");
    }
}
