//! The long answers of all sessions, by the index of their command's entry, and so oldest first.
//!
//! Answers are added in that order, and mostly removed in it. So they lie in a queue, and an answer
//! that is removed from its middle leaves a gap until the gaps outnumber the answers.

use std::collections::VecDeque;
use std::sync::Arc;

use ringraft_session::Sequence;

use crate::types::Index;

/// A long answer, with the session and the number whose slot refers to it.
#[derive(Clone, Debug)]
pub(super) struct LongAnswer {
    pub(super) session_index: u32,
    pub(super) sequence: Sequence,
    /// Shared with the snapshots that are being written.
    pub(super) bytes: Arc<[u8]>,
}

#[derive(Debug, Default)]
pub(super) struct LongAnswers {
    /// Invariant: the indexes rise, and the first element is no gap.
    queue: VecDeque<(Index, Option<LongAnswer>)>,
    gaps: usize,
    bytes: u64,
}

impl LongAnswers {
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// The total length of the answers.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Index, &LongAnswer)> {
        let all = self.queue.iter();
        all.filter_map(|(index, answer)| Some((*index, answer.as_ref()?)))
    }

    /// The bytes of an answer that a session refers to.
    pub(super) fn of(&self, index: Index) -> &Arc<[u8]> {
        let answer = self.find(index).and_then(|at| self.queue[at].1.as_ref());
        &answer.expect("the session's slot refers to it").bytes
    }

    pub(super) fn push(&mut self, index: Index, answer: LongAnswer) {
        let last = self.queue.back().map(|(last, _)| *last);
        assert!(last < Some(index), "answer {index} follows answer {last:?}");
        self.bytes += answer.bytes.len() as u64;
        self.queue.push_back((index, Some(answer)));
    }

    pub(super) fn pop_oldest(&mut self) -> Option<(Index, LongAnswer)> {
        let index = self.queue.front()?.0;
        Some((index, self.remove(index)?))
    }

    pub(super) fn remove(&mut self, index: Index) -> Option<LongAnswer> {
        let at = self.find(index)?;
        let answer = self.queue[at].1.take()?;
        self.bytes -= answer.bytes.len() as u64;
        self.gaps += 1;
        while self.queue.pop_front_if(|it| it.1.is_none()).is_some() {
            self.gaps -= 1;
        }
        if 2 * self.gaps > self.queue.len() {
            self.queue.retain(|(_, answer)| answer.is_some());
            self.gaps = 0;
        }
        if self.queue.capacity() / 8 > self.queue.len().max(128) {
            self.queue.shrink_to(self.queue.capacity() / 2);
        }
        Some(answer)
    }

    fn find(&self, index: Index) -> Option<usize> {
        if self.queue.front()?.0 == index {
            return Some(0);
        }
        self.queue.binary_search_by_key(&index, |it| it.0).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_answer_keeps_no_later_gaps() {
        let mut answers = LongAnswers::default();
        for index in 1..=1000 {
            let answer = LongAnswer {
                session_index: 0,
                sequence: index,
                bytes: [index as u8; 30].into(),
            };
            answers.push(index, answer);
            if index > 2 {
                assert!(answers.remove(index - 1).is_some());
                assert!(answers.remove(index - 1).is_none());
            }
            assert!(answers.queue.len() <= 4);
        }
        assert_eq!((answers.bytes(), answers.of(1000)[0]), (60, 232));
        let oldest = std::iter::from_fn(|| answers.pop_oldest());
        assert_eq!(Vec::from_iter(oldest.map(|it| it.0)), [1, 1000]);
        assert!(answers.is_empty());
    }
}
