//! A user of `ringraft-client`, which the script `run` builds with the client of the last release.
//!
//! Its arguments are the file of a shared key and the addresses of three nodes, which run the state
//! machine of `library/memos.rs`. It prints a line to ask `library/client.rs` for a fault.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use ringraft_client::{Client, Consistency, Error, FeedEvent, Guard, Options, Pipeline, Position};

type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

const LIMIT: Duration = Duration::from_secs(30);
const IN_FLIGHT: u64 = 50;

fn main() -> Outcome<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let (key, addresses) = args.split_first().ok_or("no arguments")?;
    let without_key = Client::new(addresses, &Options::new())?
        .propose(b"no key")?
        .wait();
    assert_matches!(without_key, Err(Error::Refused(_)));

    let options = Options::new().guard(Guard::shared_key(key)?);
    let client = Client::new(addresses, &options)?;
    let first = client.propose(b"first")?.wait()?;
    assert_eq!(first.bytes, 6_u64.to_le_bytes());
    let session = client.session().ok_or("no session")?;
    let too_large = client.propose(&[0; 5_000])?.wait();
    assert_matches!(too_large, Err(Error::TooLarge { .. }));
    for address in addresses {
        read_in_each_way(&Client::new([address], &options)?, first.index)?;
    }
    let mut feed = client.subscribe_at(Position::at(1));
    let batch = feed.wait(LIMIT)?.ok_or("no batch")?;
    let command = FeedEvent::Command {
        session: Some(session),
        command: b"first",
    };
    let events = batch.items().map(|item| (item.index, item.event));
    assert!(events.eq([
        (first.index, command),
        (first.index, FeedEvent::Output(b"reply 6"))
    ]));
    use_many_groups(addresses, &options)?;

    let mut pipeline = Pipeline::new(addresses, &options)?;
    let mut count = 0;
    for fault in ["transfer", "crash"] {
        load_through(fault, &mut pipeline, &mut count)?;
    }
    let closed = pipeline.session();
    pipeline.close(0)?;
    assert_eq!(
        pipeline.poll(LIMIT, |answer| assert!(answer.result.is_ok())),
        1
    );
    let state = String::from_utf8(client.read(b"", Consistency::Linearizable)?.wait()?.bytes)?;
    let memos: Vec<&str> = state.lines().skip(1).collect();
    assert_eq!(memos.len() as u64, count, "each command counts");
    assert_eq!(
        BTreeSet::from_iter(&memos).len(),
        memos.len(),
        "no command counts twice"
    );

    // The first client's session and feed have outlived both leaders.
    let due = client.propose(b"timer 7 1000")?.wait()?.bytes;
    assert_eq!(client.session(), Some(session));
    let (mut commands, mut ended, mut timer) = (Vec::new(), None, None);
    while timer.is_none() {
        for item in feed.wait(LIMIT)?.ok_or("no batch")?.items() {
            match item.event {
                FeedEvent::Command { session, command } if session == closed => {
                    commands.push(String::from_utf8(command.into())?);
                }
                FeedEvent::SessionEnded { session } => ended = Some(session),
                FeedEvent::Timer { key, due_us } => {
                    timer = Some((key, due_us.to_le_bytes().to_vec()))
                }
                _ => {}
            }
        }
    }
    assert!(commands == memos, "the feed has the order of the state");
    assert_eq!((ended, timer), (closed, Some((7, due))));
    client.close()?.wait()?;
    println!("{count} commands counted once");
    Ok(())
}

fn read_in_each_way(client: &Client, written: u64) -> Outcome<()> {
    let bounded = Consistency::BoundedStaleness {
        max_age: LIMIT,
        max_lag: 0,
    };
    for consistency in [
        Consistency::Linearizable,
        Consistency::Lease,
        bounded,
        Consistency::Stale,
        Consistency::Log,
    ] {
        let reply = client.read(b"", consistency)?.wait()?;
        assert!(
            reply.bytes == b"first\n" && written <= reply.index,
            "{consistency:?}: {reply:?}"
        );
    }
    Ok(())
}

/// Uses the only group, without adding a memo, and asks for a group that no node has.
fn use_many_groups(addresses: &[String], options: &Options) -> Outcome<()> {
    let cluster = ringraft_client::Cluster::new(addresses, options)?;
    let time = cluster.group(0).propose(b"time")?.wait()?;
    read_in_each_way(&cluster.group(0), time.index)?;
    for closing in cluster.close() {
        closing.wait()?;
    }
    let unknown = cluster.group(7).propose(b"time")?.wait();
    assert_matches!(unknown, Err(Error::UnknownGroup { .. }));
    Ok(())
}

/// Keeps commands in flight from before a fault of the connected node until another node serves.
fn load_through(fault: &str, pipeline: &mut Pipeline, count: &mut u64) -> Outcome<()> {
    let fault_at = *count + 4 * IN_FLIGHT;
    let (mut answered, mut struck) = (*count, None);
    loop {
        let has_moved = struck
            .zip(pipeline.node())
            .is_some_and(|(old, new)| old != new);
        while !has_moved && *count < answered + IN_FLIGHT {
            pipeline.propose(*count, format!("note {count}").as_bytes())?;
            *count += 1;
        }
        if answered == *count {
            return Ok(());
        }
        answered +=
            pipeline.poll(LIMIT, |answer| assert!(answer.result.is_ok(), "{answer:?}")) as u64;
        if struck.is_none() && fault_at <= answered {
            struck = pipeline.node().inspect(|node| println!("{fault} {node}"));
        }
    }
}
