//! Two releases of a typed service, and the test of their rolling upgrade in the simulator.
//!
//! ```text
//! cargo run --example upgrade
//! ```
//!
//! In a real project, `v1` is the last release of your own crate, as a `[dev-dependencies]` entry
//! under another name, and `main` is a test.

use ringraft::sim::TestCluster;
use ringraft::typed::{self, Error, Replica};
use ringraft::{Consistency, NodeId};

/// Release 1 queues jobs.
mod v1 {
    use ringraft::typed::{App, Context};
    use serde::{Deserialize, Serialize};

    #[derive(Clone, Default, Serialize, Deserialize)]
    pub struct Jobs {
        pub queue: imbl::Vector<Job>,
    }

    #[derive(Clone, Serialize, Deserialize)]
    pub struct Job {
        name: String,
    }

    #[derive(Serialize, Deserialize)]
    pub enum Command {
        Submit { name: String },
    }

    impl App for Jobs {
        type Command = Command;
        type Reply = usize;
        type Query = ();
        type QueryReply = usize;
        type Event = ();

        fn apply(&mut self, Command::Submit { name }: Command, _: &mut Context<'_, Self>) -> usize {
            self.queue.push_back(Job { name });
            self.queue.len()
        }

        fn query(&self, (): ()) -> usize {
            self.queue.len()
        }
    }
}

/// Release 2 gives a job a priority, and limits the queue.
mod v2 {
    use ringraft::typed::{App, Context};
    use serde::{Deserialize, Serialize};

    #[derive(Clone, Default, Serialize, Deserialize)]
    pub struct Jobs {
        pub queue: imbl::Vector<Job>,
        #[serde(default)]
        pub limit: usize,
    }

    #[derive(Clone, Serialize, Deserialize)]
    pub struct Job {
        name: String,
        #[serde(default)]
        pub priority: u8,
    }

    #[derive(Serialize, Deserialize)]
    pub enum Command {
        Submit {
            name: String,
            #[serde(default)]
            priority: u8,
        },
    }

    impl App for Jobs {
        type Command = Command;
        type Reply = usize;
        type Query = ();
        type QueryReply = usize;
        type Event = ();

        const VERSION: u16 = 1;

        fn apply(&mut self, command: Command, cx: &mut Context<'_, Self>) -> usize {
            let Command::Submit { name, priority } = command;
            // An old command has a new effect, which the nodes of release 1 would not share.
            if cx.version() < 1 || self.queue.len() < self.limit {
                self.queue.push_back(Job { name, priority });
            }
            self.queue.len()
        }

        fn query(&self, (): ()) -> usize {
            self.queue.len()
        }

        fn upgrade(&mut self, to: u16) {
            if to == 1 {
                self.limit = 1000;
            }
        }
    }
}

pub(crate) fn main() -> Result<(), Box<dyn std::error::Error>> {
    let release_1 = || typed::machine(v1::Jobs::default());
    let release_2 = || typed::machine(v2::Jobs::default());
    let submit = |name: &str, priority| v2::Command::Submit {
        name: name.into(),
        priority,
    };
    let (mut cluster, canary) = (TestCluster::new(1, 3, release_1), NodeId(1));
    let old = Replica::<v1::Jobs>::new(cluster.node(NodeId(2)));
    cluster.block_on(old.propose(&v1::Command::Submit { name: "a".into() }))?;

    cluster.restart_with(canary, release_2)?;
    let new = Replica::<v2::Jobs>::new(cluster.node(canary));
    cluster.block_on(new.propose(&submit("b", 0)))?;
    let early = cluster.block_on(new.propose(&submit("c", 9)));
    let Err(error @ Error::NotInForce(_)) = early else {
        return Err("release 1 would have dropped the priority".into());
    };
    println!("one node has release 2, and takes no priority yet: {error}");

    let snapshot = new.node().snapshot()?;
    cluster.block_on(snapshot)?;
    cluster.restart_with(canary, release_1)?;
    let back = Replica::<v1::Jobs>::new(cluster.node(canary));
    let count = cluster.block_on(back.read(&(), Consistency::Linearizable))?;
    assert_eq!(count.value, 2);
    println!("it is rolled back, and has both jobs");

    for id in 1..=3 {
        cluster.restart_with(NodeId(id), release_2)?;
    }
    cluster.run_until_version(1);
    let new = Replica::<v2::Jobs>::new(cluster.node(canary));
    cluster.block_on(new.propose(&submit("c", 9)))?;
    let jobs = cluster.block_on(new.view(Consistency::Linearizable))?.value;
    let priorities = Vec::from_iter(jobs.queue.iter().map(|job| job.priority));
    assert_eq!((priorities, jobs.limit), (vec![0, 0, 9], 1000));
    println!("all nodes have release 2, and the third job has its priority");
    Ok(())
}
