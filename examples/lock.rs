//! Three processes on Tokio that take turns with one fair lock. Each runs a node, waits for its
//! turn with a watch, and works only while the lease of its session is valid.
//!
//! ```text
//! M=127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103
//! cargo run --example lock -- --id 1 --members $M --data /tmp/lock1   # first terminal
//! cargo run --example lock -- --id 2 --members $M --data /tmp/lock2   # second
//! cargo run --example lock -- --id 3 --members $M --data /tmp/lock3   # third
//! ```
//!
//! End the holder with Ctrl-C, and the next one follows at once. Kill it, or stop it with Ctrl-Z,
//! and the next one follows when its session expires. After `fg`, the old holder makes no further
//! step.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use clap::Parser;
use ringraft::typed::{App, Context, Error, Replica};
use ringraft::{Consistency, Member, Node, NodeId};
use serde::{Deserialize, Serialize};

// The replicated state.

/// The first ticket holds the lock, and the others wait in order.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Lock {
    queue: VecDeque<Ticket>,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Ticket {
    session: u64,
    /// Tells apart the tasks of a process, which share their session.
    owner: u64,
    /// The fencing token. Each holder has a higher one than those before it.
    token: u128,
}

/// Neither does harm twice, so a command with an unknown outcome can be repeated.
#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    Acquire { owner: u64 },
    Release { ticket: Ticket },
}

impl App for Lock {
    type Command = Command;
    /// The caller's ticket.
    type Reply = Option<Ticket>;
    type Query = ();
    /// The holder.
    type QueryReply = Option<Ticket>;
    /// The new holder.
    type Event = Option<Ticket>;

    const NAME: &'static str = "lock";
    const SESSION_TIMEOUT: Duration = Duration::from_secs(4);

    fn apply(&mut self, command: Command, cx: &mut Context<'_, Self>) -> Option<Ticket> {
        let (session, token) = (cx.session()?, cx.fencing_token());
        match command {
            Command::Acquire { owner } => {
                let is_own = |it: &&Ticket| (it.session, it.owner) == (session, owner);
                if let Some(ticket) = self.queue.iter().find(is_own) {
                    return Some(*ticket);
                }
                let ticket = Ticket {
                    session,
                    owner,
                    token,
                };
                self.change(cx, |queue| queue.push_back(ticket));
                Some(ticket)
            }
            Command::Release { ticket } => {
                self.change(cx, |queue| queue.retain(|other| *other != ticket));
                None
            }
        }
    }

    fn query(&self, (): ()) -> Option<Ticket> {
        self.queue.front().copied()
    }

    fn end_session(&mut self, session: u64, cx: &mut Context<'_, Self>) {
        self.change(cx, |queue| queue.retain(|it| it.session != session));
    }
}

impl Lock {
    /// Tells the watches if the change has made another holder.
    fn change(&mut self, cx: &mut Context<'_, Self>, change: impl FnOnce(&mut VecDeque<Ticket>)) {
        let before = self.query(());
        change(&mut self.queue);
        if self.query(()) != before {
            cx.emit(&self.query(()));
        }
    }
}

// Its user.

/// Takes the lock again and again, and calls `work` with the fencing token. The work is dropped if
/// the lock may be lost. Ends with the node.
pub(crate) async fn take_turns(
    replica: &Replica<Lock>,
    work: impl AsyncFn(u128),
) -> Result<Infallible, Error> {
    static OWNERS: AtomicU64 = AtomicU64::new(0);
    let owner = OWNERS.fetch_add(1, Ordering::Relaxed);
    loop {
        let ticket = propose(replica, Command::Acquire { owner }).await?;
        let ticket = ticket.expect("a replica proposes in a session");
        let lease = replica.lease(ticket.session);
        let turn = lease.while_valid(async {
            until_holder(replica, ticket).await?;
            work(ticket.token).await;
            Ok::<_, Error>(())
        });
        match turn.await {
            Ok(Err(error)) if !error.is_transient() => return Err(error),
            Ok(_) => {}
            Err(lost) => println!("token {}: {lost}", ticket.token),
        }
        // After a lapse the session may still have the ticket.
        propose(replica, Command::Release { ticket }).await?;
    }
}

/// Proposes a command until the group answers.
async fn propose(replica: &Replica<Lock>, command: Command) -> Result<Option<Ticket>, Error> {
    loop {
        match replica.propose(&command).await {
            Err(error) if error.is_transient() => {}
            outcome => return Ok(outcome?.value),
        }
    }
}

async fn until_holder(replica: &Replica<Lock>, ticket: Ticket) -> Result<(), Error> {
    // This node has applied the ticket, so it needs no other node for the read.
    let seen = replica.read(&(), Consistency::Stale).await?;
    let (mut holder, mut watch) = (seen.value, replica.watch(seen.position()).await?);
    while holder != Some(ticket) {
        holder = watch.next().await?.value;
    }
    Ok(())
}

#[derive(Parser)]
struct Options {
    /// This node: 1 for the first member
    #[arg(long)]
    id: u32,
    /// The addresses at which the nodes reach each other, the same list on every node
    #[arg(long, value_delimiter = ',')]
    members: Vec<String>,
    /// The directory for log and snapshots
    #[arg(long)]
    data: PathBuf,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt::init();
    let options = Options::parse();
    let members = (1..).zip(&options.members);
    let members = members.map(|(id, addr)| Member::voter(NodeId(id), addr));
    let builder = Node::builder(NodeId(options.id), options.data, members.collect());
    let replica = Replica::start(builder, Lock::default()).await?;
    let work = async |token| {
        for step in 1..=4 {
            println!("token {token}: step {step}");
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    };
    let end: Result<(), Box<dyn std::error::Error>> = tokio::select! {
        Err(error) = take_turns(&replica, work) => Err(error.into()),
        signal = tokio::signal::ctrl_c() => signal.map_err(Into::into),
    };
    replica.shutdown().await?; // The fault, if the node has stopped by itself.
    end
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;

    use ringraft::sim::TestCluster;
    use ringraft::typed::machine;

    use super::*;

    const STEP: Duration = Duration::from_millis(100);
    /// Longer than a session lasts without its node.
    const FAULT: Duration = Duration::from_secs(8);

    /// The time, the node and the token of each step that a holder has made.
    type Steps = Rc<RefCell<Vec<(Duration, NodeId, u128)>>>;

    /// A holder works until its lease lapses.
    fn contend(cluster: &mut TestCluster, id: NodeId, steps: &Steps) {
        let (replica, time, steps) = (
            Replica::new(cluster.node(id)),
            cluster.time(),
            steps.clone(),
        );
        let work = async move |token| loop {
            steps.borrow_mut().push((time.elapsed(), id, token));
            time.sleep(STEP).await;
        };
        cluster.spawn_on(id, async move {
            let Err(error) = take_turns(&replica, work).await;
            panic!("node {id}: {error}");
        });
    }

    /// Lets time pass until a holder is at work.
    fn holder(cluster: &mut TestCluster, steps: &Steps) -> (NodeId, u128) {
        let (time, count) = (cluster.time(), steps.borrow().len());
        cluster.block_on(async {
            while steps.borrow().len() == count {
                time.sleep(STEP).await;
            }
        });
        let (_, id, token) = steps.borrow()[count];
        (id, token)
    }

    fn run(seed: u64) -> Vec<(Duration, NodeId, u128)> {
        let start = || machine(Lock::default());
        let mut cluster = TestCluster::configured(seed, 3, start, |node| node.max_pending(64));
        let steps = Steps::default();
        (1..=3).for_each(|id| contend(&mut cluster, NodeId(id), &steps));
        for fault in ["overload", "partition", "pause", "power failure"] {
            let (id, token) = holder(&mut cluster, &steps);
            let node = cluster.node(id).with_timeout(Duration::MAX);
            let mut load = Vec::new();
            match fault {
                // Requests that never end take all capacity of the node.
                "overload" => load.extend(std::iter::from_fn(|| node.until_applied(1 << 40).ok())),
                "partition" => cluster.disconnect(id),
                "pause" => cluster.pause(id, FAULT + STEP),
                _ => cluster.power_off(id),
            }
            cluster.run_for(FAULT);
            let (_, next) = holder(&mut cluster, &steps);
            assert_eq!(next == token, fault == "overload", "seed {seed}, {fault}");
            cluster.reconnect(id);
            if matches!(fault, "overload" | "power failure") {
                cluster.kill(id);
                cluster.restart(id);
                contend(&mut cluster, id, &steps);
            }
            cluster.run_for(FAULT);
        }
        steps.take()
    }

    #[test]
    fn two_holders_never_overlap_and_a_seed_repeats() {
        let runs = [0, 1, 2].map(run);
        for (seed, steps) in runs.iter().enumerate() {
            for [(then, _, before), (now, _, after)] in steps.array_windows() {
                let is_in_turn = before == after || before < after && *then + STEP < *now;
                assert!(
                    is_in_turn,
                    "seed {seed}: {before} at {then:?}, {after} at {now:?}"
                );
            }
        }
        assert!(run(0) == runs[0] && runs[0] != runs[1]);
    }
}
