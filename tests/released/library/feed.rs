//! The stored feed of a release: its feed records, the positions that it has issued, and its named
//! holds.

use ringraft::Node;
use ringraft::feed::{FeedEvent, Position};
use serde::{Deserialize, Serialize};

use super::{Case, propose, with_case};

/// An item as the release has delivered it.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub(super) struct Item {
    index: u64,
    time_us: u64,
    position: Vec<u8>,
    event: String,
}

impl Item {
    pub(super) fn position(&self) -> Position {
        Position::from_bytes(&self.position).expect("a position")
    }
}

/// Reads the feed up to the last committed entry.
pub(super) fn read(case: &Case, node: &Node, from: Position) -> Vec<Item> {
    case.memos(node);
    let last = node.status().applied;
    let mut feed = node.subscribe_at(from).expect("the node has the position");
    let mut items = Vec::new();
    test_support::wait::until("the feed has reached the state", || {
        while let Some(batch) = feed.try_next().expect("the feed has no gap") {
            items.extend(batch.items().map(|item| Item {
                index: item.index,
                time_us: item.time_us,
                position: item.position.to_bytes().into(),
                event: describe(item.event),
            }));
        }
        feed.next_index() > last
    });
    items
}

fn describe(event: FeedEvent<'_>) -> String {
    match event {
        FeedEvent::Command { session, command } => {
            format!(
                "command {} {}",
                session.unwrap_or(0),
                command.escape_ascii()
            )
        }
        FeedEvent::Timer { key, due_us } => format!("timer {key} {due_us}"),
        FeedEvent::SessionEnded { session } => format!("end {session}"),
        FeedEvent::Output(output) => format!("output {}", output.escape_ascii()),
        other => panic!("describe {other:?} here"),
    }
}

#[test]
fn the_stored_holds_keep_the_feed_and_the_stored_positions_resume_it() {
    with_case("7fd74fe4", "feed", |case, dir| {
        let (second_round, _) = case.subscribe_from.expect("an index");
        let running = case.start(dir);
        for node in &running.groups[0] {
            let holds = node
                .holds()
                .into_iter()
                .map(|hold| (hold.name, hold.max_bytes));
            assert_eq!(Vec::from_iter(holds), case.holds);
            // Without the holds, these snapshots would replace the log of the release.
            for _ in 0..2 {
                propose(node, &case.plain("later"));
                node.snapshot().expect("accepted").wait().expect("taken");
            }
            assert!(read(&case, node, Position::at(1)).starts_with(&case.feed));
            for kind in ["command", "output reply", "timer", "end", "output end"] {
                let at = case
                    .feed
                    .iter()
                    .position(|item| item.event.starts_with(kind));
                let (item, rest) = case.feed[at.expect(kind)..].split_first().expect(kind);
                // No start applies the first round again, so only the stored feed records have it.
                assert!(item.index < second_round, "{item:?}");
                assert!(
                    read(&case, node, item.position()).starts_with(rest),
                    "after {item:?}"
                );
            }
        }
        running.shut_down();
    });
}
