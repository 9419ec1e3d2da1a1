//! The walk of `docs/embedding.md`: its code, word for word, and the results that it promises.

use std::error::Error;
use std::io::{self, Read};
use std::path::Path;
use std::time::Duration;

use ringraft::session::{SessionLimits, Sessions};
use ringraft::{Batch, CapturedState, Member, Node, NodeId, ServeOptions, Server, StateMachine};
use ringraft_client::{Client, Consistency, FeedEvent, Options, Position};

type Fallible<T> = Result<T, Box<dyn Error>>;

#[derive(Default)]
struct Tickets {
    sold: u64,
}

impl StateMachine for Tickets {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, reply)) = batch.next() {
            self.sold += 1;
            let buyer = String::from_utf8_lossy(entry.command);
            let sale = format!("ticket {} for {buyer}", self.sold);
            reply.extend_from_slice(sale.as_bytes()); // For the buyer.
            batch.emit(sale.as_bytes()); // For subscribers.
        }
        Ok(())
    }
    fn query(&self, _query: &[u8], reply: &mut Vec<u8>) {
        reply.extend_from_slice(format!("{} sold", self.sold).as_bytes());
    }
    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let sold = self.sold;
        Ok(Box::new(move |to| to.write_all(&sold.to_le_bytes())))
    }
    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut sold = [0; 8];
        from.read_exact(&mut sold)?;
        self.sold = u64::from_le_bytes(sold);
        Ok(())
    }
}

fn sell_alone(dir: &Path, addr: &str) -> Fallible<String> {
    let members = vec![Member::voter(NodeId(1), addr)];
    let node = Node::builder(NodeId(1), dir, members).start(Tickets::default())?;
    node.wait_for_leader(Duration::from_secs(60))?;
    let reply = node.propose(b"Ada")?.wait()?;
    node.shutdown()?;
    Ok(String::from_utf8(reply.bytes)?)
}

fn start(id: u32, dir: &Path, peers: &[String; 3]) -> Fallible<Node> {
    let members = vec![
        Member::voter(NodeId(1), &peers[0]),
        Member::voter(NodeId(2), &peers[1]),
        Member::voter(NodeId(3), &peers[2]),
    ];
    let node = Node::builder(NodeId(id), dir, members)
        .cluster("tickets")
        .follow_list(true)
        .start(Sessions::new(Tickets::default(), SessionLimits::default()))?;
    Ok(node)
}

fn serve(node: &Node, addr: &str) -> io::Result<Server> {
    node.serve(addr, &ServeOptions::new())
}

fn connect(servers: &[String]) -> io::Result<Client> {
    Client::new(servers, &Options::new())
}

fn buy(client: &Client, buyer: &str) -> Fallible<String> {
    let reply = client.propose(buyer.as_bytes())?.wait()?;
    Ok(String::from_utf8(reply.bytes)?)
}

fn sold(client: &Client) -> Fallible<String> {
    let reply = client.read(b"", Consistency::Linearizable)?.wait()?;
    Ok(String::from_utf8(reply.bytes)?)
}

/// Adds the sales after `position` to `sales`, until none has come for a second.
fn follow(client: &Client, position: &mut Position, sales: &mut Vec<String>) -> Fallible<()> {
    let mut feed = client.subscribe_at(*position);
    while let Some(batch) = feed.wait(Duration::from_secs(1))? {
        for item in batch.items() {
            if let FeedEvent::Output(sale) = item.event {
                sales.push(String::from_utf8_lossy(sale).into());
            }
        }
        *position = batch.position();
    }
    Ok(())
}

fn import(sold: u64, backup: &Path) -> io::Result<()> {
    let mut file = std::fs::File::create_new(backup)?;
    let origin = ringraft::offline::BackupOrigin::new(0); // The number of the group.
    ringraft::offline::write_backup(&mut Tickets { sold }, origin, &mut file)?;
    file.sync_all()
}

/// Runs once on each initial member, before its first start.
fn prepare(id: u32, dir: &Path, members: Vec<Member>, backup: &Path) -> Fallible<()> {
    Node::builder(NodeId(id), dir, members).restore(backup)?;
    Ok(())
}

fn raffle(node: &Node, draw: impl FnOnce() -> String) -> Fallible<String> {
    let term = node.leader_term().ok_or("this node does not lead")?;
    let winner = draw();
    let reply = node.propose_in_term(term, winner.as_bytes())?.wait()?;
    Ok(String::from_utf8(reply.bytes)?)
}

#[derive(Default)]
struct NewTickets {
    sold: u64,
    version: u16,
}

impl StateMachine for NewTickets {
    fn newest_version(&self) -> u16 {
        1
    }
    fn version_in_force(&self) -> u16 {
        self.version
    }
    fn upgrade(&mut self, to: u16, _at: ringraft::Index) -> io::Result<()> {
        self.version = to;
        Ok(())
    }
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, reply)) = batch.next() {
            if self.version >= 1 && entry.command.is_empty() {
                reply.extend_from_slice(b"a ticket needs a name");
                continue;
            }
            self.sold += 1;
            let buyer = String::from_utf8_lossy(entry.command);
            let sale = format!("ticket {} for {buyer}", self.sold);
            reply.extend_from_slice(sale.as_bytes());
            batch.emit(sale.as_bytes());
        }
        Ok(())
    }
    fn query(&self, _query: &[u8], reply: &mut Vec<u8>) {
        reply.extend_from_slice(format!("{} sold", self.sold).as_bytes());
    }
    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let mut bytes = self.sold.to_le_bytes().to_vec();
        if self.version >= 1 {
            bytes.extend(self.version.to_le_bytes());
        }
        Ok(Box::new(move |to| to.write_all(&bytes)))
    }
    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let (mut sold, mut version) = ([0; 8], Vec::new());
        from.read_exact(&mut sold)?;
        from.read_to_end(&mut version)?;
        self.sold = u64::from_le_bytes(sold);
        self.version = version.try_into().map_or(0, u16::from_le_bytes);
        Ok(())
    }
}

/// Adds up the time that a state machine spends on its commands.
struct Timed<M> {
    machine: M,
    busy: Duration,
}

impl<M: StateMachine> ringraft::machine::Wrapper for Timed<M> {
    type Inner = M;
    fn inner(&self) -> &M {
        &self.machine
    }
    fn inner_mut(&mut self) -> &mut M {
        &mut self.machine
    }
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        let begin = std::time::Instant::now();
        self.machine.apply(batch)?;
        self.busy += begin.elapsed();
        Ok(())
    }
}

mod tests {
    use super::*;
    use crate::until;
    use test_support::ports::Ports;

    #[test]
    fn the_walk_has_the_code_of_this_file() {
        let blocks = include_str!("../../docs/embedding.md")
            .split("```rust ignore\n")
            .skip(1);
        let blocks: Vec<&str> = blocks.filter_map(|rest| rest.split("```").next()).collect();
        let (_, code) = include_str!("guide.rs").split_once("\n\n").expect("a head");
        let (code, _) = code.split_once("\nmod tests").expect("the tests");
        assert_eq!(blocks.join("\n"), code);
    }

    #[test]
    fn the_wrapper_times_commands_and_forwards_the_versions() -> Fallible<()> {
        let (machine, busy) = (NewTickets::default(), Duration::ZERO);
        let mut timed = Timed { machine, busy };
        ringraft::machine::TestLog::start(&mut timed)?.apply(&mut timed, ["Ada"; 100])?;
        assert_eq!(timed.machine.version_in_force(), 1);
        assert!(timed.busy > Duration::ZERO);
        Ok(())
    }

    #[test]
    fn one_node_keeps_its_state() -> Fallible<()> {
        let (dir, mut ports) = (tempfile::tempdir()?, Ports::claim());
        let addr = format!("127.0.0.1:{}", ports.next());
        assert_eq!(sell_alone(dir.path(), &addr)?, "ticket 1 for Ada");
        assert_eq!(sell_alone(dir.path(), &addr)?, "ticket 2 for Ada");
        Ok(())
    }

    #[test]
    fn imported_sales_go_through_an_upgrade_and_a_raffle() -> Fallible<()> {
        let (root, mut ports) = (tempfile::tempdir()?, Ports::claim());
        let (dir, backup) = (root.path().join("node"), root.path().join("backup"));
        let addr = format!("127.0.0.1:{}", ports.next());
        let members = vec![Member::voter(NodeId(1), &addr)];
        import(500, &backup)?;
        prepare(1, &dir, members.clone(), &backup)?;
        assert_eq!(sell_alone(&dir, &addr)?, "ticket 501 for Ada");

        let raffle_with = |max_version, winner: &str| -> Fallible<String> {
            let builder = Node::builder(NodeId(1), &dir, members.clone());
            let node = builder
                .max_version(max_version)
                .start(NewTickets::default())?;
            until("it leads", || node.leader_term().is_some());
            let sale = raffle(&node, || winner.into())?;
            node.snapshot()?.wait()?;
            node.shutdown()?;
            Ok(sale)
        };
        assert_eq!(raffle_with(0, "")?, "ticket 502 for ");
        assert_eq!(sell_alone(&dir, &addr)?, "ticket 503 for Ada");
        assert_eq!(raffle_with(1, "")?, "a ticket needs a name");
        let refused = sell_alone(&dir, &addr).expect_err("there is no way back");
        assert!(
            refused.to_string().starts_with("program too old"),
            "{refused}"
        );
        assert_eq!(raffle_with(1, "Bo")?, "ticket 504 for Bo");
        Ok(())
    }

    #[test]
    fn the_service_outlives_its_leader() -> Fallible<()> {
        let (dir, mut ports) = (tempfile::tempdir()?, Ports::claim());
        let mut addresses = || [(); 3].map(|()| format!("127.0.0.1:{}", ports.next()));
        let (peers, addrs) = (addresses(), addresses());
        let (mut nodes, mut servers) = (Vec::new(), Vec::new());
        for (id, addr) in (1..).zip(&addrs) {
            let node = start(id, &dir.path().join(id.to_string()), &peers)?;
            servers.push(serve(&node, addr)?);
            nodes.push(node);
        }
        let client = connect(&addrs)?;
        let (mut position, mut sales) = (Position::at(1), Vec::new());
        let mut follow_to = |count| {
            until("the sale is in the feed", || {
                follow(&client, &mut position, &mut sales).expect("a node has the feed");
                sales.len() >= count
            })
        };
        assert_eq!(buy(&client, "Ada")?, "ticket 1 for Ada");
        follow_to(1);
        until("all three have joined", || {
            nodes
                .iter()
                .all(|it| it.is_member() && it.status().open_seats.is_empty())
        });
        let leader = nodes[0].wait_for_leader(Duration::from_secs(60))?;
        nodes[leader.0 as usize - 1].abort();
        assert_eq!(buy(&client, "Bo")?, "ticket 2 for Bo");
        assert_eq!(sold(&client)?, "2 sold");
        follow_to(2);
        assert_eq!(sales, ["ticket 1 for Ada", "ticket 2 for Bo"]);
        Ok(())
    }
}
