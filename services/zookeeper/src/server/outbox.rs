//! Gathers the commands of one turn of the loop, so that one call proposes them all.
//!
//! Invariant: commands go to the node in the order in which they were added. Those for which it has no room stay here.

use ringraft::{Node, ProposeError, QueueId};

/// The outbox is full with so many commands, or so many bytes.
const MAX_COMMANDS: usize = 128;
const MAX_BYTES: usize = 64 << 10;

#[derive(Default)]
pub(super) struct Outbox {
    /// The commands, one after the other.
    bytes: Vec<u8>,
    /// The tag and the length of each.
    commands: Vec<(u64, usize)>,
}

impl Outbox {
    /// Whether another command may be added. A full outbox proposes its commands first.
    pub(super) fn make_room(&mut self, node: &Node, queue: QueueId) -> bool {
        if self.is_full() {
            // The next `submit` gets the same error, and reports it.
            let _ = self.propose(node, queue);
        }
        !self.is_full()
    }

    /// Adds the command that `write` appends, after [`make_room`](Self::make_room) has allowed that.
    pub(super) fn push(&mut self, tag: u64, write: impl FnOnce(&mut Vec<u8>)) {
        let before = self.bytes.len();
        write(&mut self.bytes);
        self.commands.push((tag, self.bytes.len() - before));
    }

    /// Proposes commands until the node is busy. `failed` gets the tags of those that it will never take.
    pub(super) fn submit(
        &mut self,
        node: &Node,
        queue: QueueId,
        mut failed: impl FnMut(u64, ProposeError),
    ) {
        while !self.commands.is_empty() {
            match self.propose(node, queue) {
                Ok(()) => {}
                Err(ProposeError::Busy) => return,
                Err(error) => {
                    failed(self.commands[0].0, error);
                    self.remove(1);
                }
            }
        }
    }

    /// The tags of the commands that wait.
    pub(super) fn tags(&self) -> impl Iterator<Item = u64> {
        self.commands.iter().map(|(tag, _)| *tag)
    }

    fn is_full(&self) -> bool {
        self.commands.len() >= MAX_COMMANDS || self.bytes.len() >= MAX_BYTES
    }

    fn propose(&mut self, node: &Node, queue: QueueId) -> Result<(), ProposeError> {
        let mut commands: [(u64, &[u8]); MAX_COMMANDS] = [(0, &[]); MAX_COMMANDS];
        let mut rest = &self.bytes[..];
        for (command, (tag, len)) in commands.iter_mut().zip(&self.commands) {
            let (bytes, after) = rest.split_at(*len);
            (*command, rest) = ((*tag, bytes), after);
        }
        let accepted = node.propose_many_to(queue, &commands[..self.commands.len()])?;
        self.remove(accepted);
        Ok(())
    }

    fn remove(&mut self, count: usize) {
        let bytes: usize = self.commands.drain(..count).map(|(_, len)| len).sum();
        self.bytes.drain(..bytes);
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::time::{Duration, Instant};

    use ringraft::{Batch, Config, Flush, Member, NodeId, StateMachine};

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
        let mut config = Config::new(NodeId(1), dir.path(), vec![Member::voter(NodeId(1), addr)]);
        config.host.flush = Flush::Never;
        (config.group.max_pending, config.group.propose_ring) = (64, 64);
        config.group.max_entry_bytes = 1000;
        let node = Node::start_on(listener, config, Echo).expect("the node starts");
        let limit = Duration::from_secs(60);
        node.wait_for_leader(limit).expect("it leads");
        let reader = std::thread::current();
        let queue = node.completion_queue(move || reader.unpark());
        let mut queue = queue.expect("a queue is free");
        let command = |tag| vec![tag as u8; if tag == 100 { 1001 } else { tag as usize }];

        let (mut outbox, mut count) = (Outbox::default(), 0);
        while outbox.make_room(&node, queue.id()) {
            outbox.push(count, |out| out.extend(command(count)));
            count += 1;
        }
        assert_eq!(count, 64 + MAX_COMMANDS as u64, "no answer was taken");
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
    }
}
