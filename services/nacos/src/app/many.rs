//! Proposes the changes of one request together, so that they share the writes of the log.

use ringraft::Node;
use ringraft::error::{ProposeError, RequestError};

/// The most changes in flight. The requests of other clients need capacity, too.
const WINDOW: usize = 256;

/// The reply to a command, or why there is none.
pub(super) type Outcome = Result<Vec<u8>, ProposeError>;

/// Proposes commands whose tags are their positions, and blocks until they have their outcomes. It
/// proposes no more once one has failed or was refused, so the last commands may have no outcome:
/// they were not proposed.
pub(super) fn propose(node: &Node, commands: &[(u64, Vec<u8>)]) -> Vec<Outcome> {
    let thread = std::thread::current();
    let Some(mut queue) = node.completion_queue(move || thread.unpark()) else {
        return Vec::new();
    };
    let mut outcomes: Vec<Outcome> = Vec::new();
    let mut has_failed = false;
    while !has_failed {
        let rest = &commands[outcomes.len()..];
        let window = &rest[..rest.len().min(WINDOW)];
        let Ok(mut open @ 1..) = node.propose_many_to(queue.id(), window) else {
            break;
        };
        outcomes.resize(outcomes.len() + open, Err(ProposeError::Unknown));
        // Each command is answered within the time limit of `node`.
        while open > 0 {
            queue.sleep(std::thread::park);
            open -= queue.drain(open, |completion| {
                has_failed |= completion.result.is_err();
                outcomes[completion.tag as usize] = match completion.result {
                    Ok(_) => Ok(completion.reply.to_vec()),
                    Err(RequestError::Propose(error)) => Err(error),
                    Err(_) => Err(ProposeError::Unknown),
                };
            });
        }
    }
    outcomes
}
