//! Gathers the commands of one turn of an event loop, so that few calls propose them all.
//!
//! Invariant: commands go to the node in the order in which they were added. Those for which it has
//! no capacity stay here.

use ringraft::Node;
use ringraft::error::{ProposeError, ReadError, RequestError};
use ringraft::queue::QueueId;

/// The most commands of one call.
const MAX_COMMANDS_PER_CALL: usize = 128;

/// Commands that the node has not accepted yet, each with the tag of its answer.
#[derive(Debug)]
pub struct Outbox {
    /// The commands, one after the other.
    bytes: Vec<u8>,
    /// The tag and the length of each.
    commands: Vec<(u64, usize)>,
    full_commands: usize,
    full_bytes: usize,
}

impl Outbox {
    /// An outbox that is full with so many commands, or so many bytes.
    pub fn new(full_commands: usize, full_bytes: usize) -> Self {
        Self {
            bytes: Vec::new(),
            commands: Vec::new(),
            full_commands,
            full_bytes,
        }
    }

    /// Whether the node should get the commands before more are added.
    pub fn is_full(&self) -> bool {
        self.commands.len() >= self.full_commands || self.bytes.len() >= self.full_bytes
    }

    /// Whether another command may be added. A full outbox proposes its commands first.
    pub fn reclaim_capacity(&mut self, node: &Node, queue: QueueId) -> bool {
        if self.is_full() {
            // The next `submit` gets the same error, and reports it.
            let _ = self.propose(node, queue);
        }
        !self.is_full()
    }

    /// Adds the command that `write` appends.
    pub fn push(&mut self, tag: u64, write: impl FnOnce(&mut Vec<u8>)) {
        let before = self.bytes.len();
        write(&mut self.bytes);
        self.commands.push((tag, self.bytes.len() - before));
    }

    /// Proposes commands until the node is busy. `failed` gets the tags of those that it refuses
    /// for another reason.
    pub fn submit(
        &mut self,
        node: &Node,
        queue: QueueId,
        mut failed: impl FnMut(u64, ProposeError),
    ) {
        loop {
            match self.propose(node, queue) {
                Ok(()) | Err(ProposeError::Busy) => return,
                Err(error @ ProposeError::TooLarge { .. }) => {
                    failed(self.commands[0].0, error);
                    self.remove(1);
                }
                // A later command must not overtake one that may be proposed again.
                Err(error) => return self.clear(|tag| failed(tag, error.clone())),
            }
        }
    }

    /// Removes the commands that wait, and passes their tags to `each`.
    pub fn clear(&mut self, each: impl FnMut(u64)) {
        self.tags().for_each(each);
        self.remove(self.commands.len());
    }

    /// The tags of the commands that wait.
    pub fn tags(&self) -> impl Iterator<Item = u64> {
        self.commands.iter().map(|(tag, _)| *tag)
    }

    /// Proposes commands until the node refuses one, which stays as the first.
    fn propose(&mut self, node: &Node, queue: QueueId) -> Result<(), ProposeError> {
        let (mut accepted, mut outcome, mut bytes) = (0, Ok(()), &self.bytes[..]);
        while accepted < self.commands.len() && outcome.is_ok() {
            let (waiting, mut rest) = (&self.commands[accepted..], bytes);
            let mut batch = [(0, &[][..]); MAX_COMMANDS_PER_CALL];
            for (command, (tag, len)) in batch.iter_mut().zip(waiting) {
                let (own, after) = rest.split_at(*len);
                (*command, rest) = ((*tag, own), after);
            }
            let proposed =
                node.propose_many_to(queue, &batch[..waiting.len().min(MAX_COMMANDS_PER_CALL)]);
            outcome = proposed.map(|count| {
                bytes = &bytes[len_of(&waiting[..count])..];
                accepted += count;
            });
        }
        self.remove(accepted);
        outcome
    }

    fn remove(&mut self, count: usize) {
        if count == 0 {
            return;
        }
        self.bytes.drain(..len_of(&self.commands[..count]));
        self.commands.drain(..count);
        self.bytes.shrink_to(2 * self.full_bytes);
    }
}

/// Whether a request that has failed in this way had no effect, and may succeed if the same node
/// gets it again: after an election, or when the leader has capacity.
pub fn may_resubmit(error: &RequestError) -> bool {
    matches!(
        error,
        RequestError::Propose(
            ProposeError::NotLeader { .. } | ProposeError::Dropped | ProposeError::Busy
        ) | RequestError::Read(
            ReadError::NotLeader { .. } | ReadError::Unconfirmed | ReadError::Busy
        )
    )
}

fn len_of(commands: &[(u64, usize)]) -> usize {
    commands.iter().map(|(_, len)| len).sum()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::time::{Duration, Instant};

    use ringraft::options::Flush;
    use ringraft::{Batch, Member, NodeId, StateMachine};

    use super::*;

    struct Echo;

    impl StateMachine for Echo {
        fn apply(&mut self, batch: &mut Batch<'_>) -> std::io::Result<()> {
            while let Some((entry, reply)) = batch.next() {
                reply.extend_from_slice(entry.command);
            }
            Ok(())
        }

        fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
    }

    #[test]
    fn commands_keep_their_order_while_the_node_is_busy_and_one_that_is_refused_is_reported() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let addr = listener.local_addr().expect("it is bound").to_string();
        let node = Node::builder(NodeId(1), dir.path(), vec![Member::voter(NodeId(1), addr)])
            .flush(Flush::Never)
            .max_pending(64)
            .propose_ring(64)
            .max_entry_bytes(1000)
            .listener(listener)
            .start(Echo)
            .expect("the node starts");
        let limit = Duration::from_secs(60);
        node.wait_for_leader(limit).expect("it leads");
        let reader = std::thread::current();
        let queue = node.completion_queue(move || reader.unpark());
        let mut queue = queue.expect("a queue is free");
        let command = |tag| vec![tag as u8; if tag == 100 { 1001 } else { tag as usize }];

        let (mut outbox, mut count) = (Outbox::new(150, 64 << 10), 0);
        while outbox.reclaim_capacity(&node, queue.id()) {
            outbox.push(count, |out| out.extend(command(count)));
            count += 1;
        }
        assert_eq!(count, 64 + 150, "no answer was taken");
        let (mut answered, mut failed, begin) = (Vec::new(), Vec::new(), Instant::now());
        while answered.len() + failed.len() < count as usize {
            assert!(begin.elapsed() < limit, "only {answered:?}");
            queue.sleep(|| std::thread::park_timeout(limit));
            queue.drain(usize::MAX, |completion| {
                assert_eq!(completion.reply, command(completion.tag));
                answered.push(completion.tag);
            });
            outbox.submit(&node, queue.id(), |tag, error| failed.push((tag, error)));
        }
        assert_eq!(failed, [(100, ProposeError::TooLarge { max: 1000 })]);
        assert!(answered.into_iter().eq((0..100).chain(101..count)));

        node.shutdown().expect("it ends in order");
        (0..2).for_each(|tag| outbox.push(tag, |out| out.push(0)));
        failed.clear();
        outbox.submit(&node, queue.id(), |tag, error| failed.push((tag, error)));
        assert_eq!((failed.len(), outbox.tags().count()), (2, 0));
    }
}
