//! The name of a service and the version of its snapshots: who may read whose directory.

use std::assert_matches;
use std::io::{self, Read, Write};

use ringraft::CapturedState;
use ringraft::error::StorageError;
use ringraft::machine::Service;
use ringraft::session::{SessionLimits, Sessions};

use super::*;

/// Keeps the length of all commands. Its snapshots begin with their version.
#[derive(Clone, Copy)]
struct Lengths {
    service: Service,
    sum: u64,
}

impl Lengths {
    fn new(name: &'static str, version: u16) -> Self {
        let service = Service { name, version };
        Self { service, sum: 0 }
    }

    fn read(&mut self, version: u16, from: &mut dyn Read) -> io::Result<()> {
        let mut bytes = [0; 10];
        from.read_exact(&mut bytes)?;
        let (of, sum) = bytes.split_at(2);
        assert_eq!(of, version.to_le_bytes(), "the version that was announced");
        self.sum = u64::from_le_bytes(sum.try_into().expect("eight bytes"));
        Ok(())
    }
}

impl StateMachine for Lengths {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, reply)) = batch.next() {
            self.sum += entry.command.len() as u64;
            reply.extend_from_slice(&self.sum.to_le_bytes());
        }
        Ok(())
    }

    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend_from_slice(&self.sum.to_le_bytes());
    }

    fn service(&self) -> Service {
        self.service
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let Self { service, sum } = *self;
        Ok(Box::new(move |out: &mut dyn Write| {
            out.write_all(&service.version.to_le_bytes())?;
            out.write_all(&sum.to_le_bytes())
        }))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.read(self.service.version, from)
    }

    fn migrate(&mut self, version: u16, from: &mut dyn Read) -> io::Result<()> {
        match version {
            0 => Err(io::Error::other("nobody remembers version 0")),
            _ => self.read(version, from),
        }
    }
}

fn start(dir: &Path, machine: impl StateMachine) -> Result<Node, StartError> {
    sole_member(dir).start(machine)
}

fn refused(dir: &Path, machine: impl StateMachine) -> String {
    start(dir, machine).expect_err("refused").to_string()
}

#[test]
fn a_directory_is_read_by_its_service_and_no_earlier_version() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let node = start(dir.path(), Lengths::new("orders", 2)).expect("new");
    commit(&node, b"12345");
    let mut backup = Vec::new();
    node.export_snapshot(&mut backup).expect("exported");
    node.shutdown().expect("an orderly shutdown");

    let (bills, unnamed) = (Lengths::new("bills", 2), Lengths::new("", 2));
    let again = start(dir.path(), Lengths::new("orders", 3)).expect("a later version");
    assert_eq!(read(&again, Consistency::Linearizable), 5);
    again.shutdown().expect("an orderly shutdown");
    let other = refused(dir.path(), bills);
    let says =
        "made with the service \"orders\", and the node was started with the service \"bills\"";
    assert!(other.contains(says), "{other}");
    assert!(refused(dir.path(), unnamed).contains("a service without a name"));
    let early = start(dir.path(), Lengths::new("orders", 1)).expect_err("refused");
    assert_matches!(
        &early,
        StartError::Storage(StorageError::Newer {
            found: 2,
            supported: 1,
            ..
        }),
        "{early}"
    );
    assert!(
        early
            .to_string()
            .contains("version 2 of the service \"orders\"")
    );
    let wrapped = Sessions::new(Lengths::new("orders", 2), SessionLimits::default());
    assert!(refused(dir.path(), wrapped).contains("wrapped in Sessions"));
    let long = refused(
        dir.path(),
        Lengths::new("a name of more than thirty-two bytes", 2),
    );
    assert!(long.contains("at most 32"), "{long}");

    // A backup remembers its service, too.
    let (file, new) = (dir.path().join("backup"), dir.path().join("new"));
    std::fs::write(&file, backup).expect("written");
    sole_member(&new).restore(&file).expect("restored");
    assert!(refused(&new, bills).contains("the service \"orders\""));
    let new = start(&new, Lengths::new("orders", 2)).expect("its own service");
    assert_eq!(read(&new, Consistency::Linearizable), 5);
}

#[test]
fn a_service_gets_a_name_later_and_its_snapshots_are_migrated() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let run = |machine: Lengths, sum| {
        let node = start(dir.path(), machine).expect("it reads the directory");
        assert_eq!(number(&commit(&node, b"12345")), sum);
        node.snapshot().expect("it begins").wait().expect("taken");
        node.shutdown().expect("an orderly shutdown");
    };
    run(Lengths::new("", 0), 5);
    let error = refused(dir.path(), Lengths::new("orders", 1));
    let says = "migrate returned an error at index ";
    assert!(
        error.contains(says) && error.contains("nobody remembers version 0"),
        "{error}"
    );
    run(Lengths::new("orders", 0), 10);
    assert!(refused(dir.path(), Lengths::new("bills", 0)).contains("\"orders\""));

    let dir = tempfile::tempdir().expect("a temporary directory");
    let run = |version, sum| {
        let node = start(dir.path(), Lengths::new("orders", version)).expect("it can read that");
        assert_eq!(number(&commit(&node, b"12345")), sum);
        node.snapshot().expect("it begins").wait().expect("taken");
        node.shutdown().expect("an orderly shutdown");
    };
    run(1, 5);
    run(2, 10);
    run(4, 15);
    let error = refused(dir.path(), Lengths::new("orders", 3));
    assert!(
        error.contains("version 4 of the service \"orders\""),
        "{error}"
    );
}

/// A cluster whose nodes are upgraded one by one.
struct Rolling {
    nodes: Vec<Node>,
    places: Places,
}

impl Rolling {
    fn start(machines: [Lengths; 3]) -> Self {
        let (nodes, places) = (Vec::new(), Places::new());
        let mut rolling = Self { nodes, places };
        for (at, machine) in machines.into_iter().enumerate() {
            let node = rolling.open(at, machine);
            rolling.nodes.push(node);
        }
        rolling
    }

    fn open(&self, at: usize, machine: Lengths) -> Node {
        let builder = self
            .places
            .initial_member(at)
            .found_with_all(false)
            .segment_bytes(256 << 10)
            .snapshot_every_bytes(400 << 10)
            .trailing_entries(0);
        builder.start(machine).expect("the node starts")
    }

    fn restart(&mut self, at: usize, machine: Lengths) {
        self.nodes[at].shutdown().expect("an orderly shutdown");
        self.nodes[at] = self.open(at, machine);
    }

    /// Upgrades the first two nodes while the third is away, until that one needs a snapshot.
    /// Returns the last index that it has, and the sum.
    fn upgrade_without_the_third(&mut self, machine: Lengths) -> (Index, u64) {
        let last = commit(&self.nodes[0], b"1").index;
        until("all have it", || {
            let mut nodes = self.nodes.iter();
            nodes.all(|node| node.status().applied >= last)
        });
        self.nodes[2].shutdown().expect("an orderly shutdown");
        self.restart(0, machine);
        self.restart(1, machine);
        let long = vec![b'x'; 32 << 10];
        let mut sum = 1;
        until("the others have compacted what it needs", || {
            sum = number(&commit(&self.nodes[0], &long));
            let mut others = self.nodes[..2].iter();
            others.all(|node| node.status().first > last + 1)
        });
        (last, sum)
    }
}

#[test]
fn in_a_rolling_upgrade_a_node_refuses_a_later_snapshot_until_it_is_upgraded() {
    let of = |version| Lengths::new("orders", version);
    let mut cluster = Rolling::start([of(1); 3]);
    let (last, sum) = cluster.upgrade_without_the_third(of(2));
    cluster.nodes[2] = cluster.open(2, of(1));
    let error = until_some("it refuses the snapshot", || {
        cluster.nodes[2].status().snapshot.error
    });
    assert!(
        error.contains("version 2 of the service \"orders\""),
        "{error}"
    );
    let status = cluster.nodes[2].status();
    assert!(
        status.first == 1 && status.last >= last,
        "it keeps its log: {status}"
    );
    assert!(cluster.nodes[2].status().error.is_none());
    assert_eq!(number(&commit(&cluster.nodes[1], b"1")), sum + 1);

    cluster.restart(2, of(2));
    assert_eq!(read(&cluster.nodes[2], Consistency::Linearizable), sum + 1);
}

#[test]
fn a_service_gets_its_name_in_a_rolling_upgrade() {
    let of = |name| Lengths::new(name, 0);
    let mut cluster = Rolling::start([of(""); 3]);
    let (_, sum) = cluster.upgrade_without_the_third(of("orders"));
    // It gets a snapshot with the name, and starts with it again.
    cluster.nodes[2] = cluster.open(2, of(""));
    assert_eq!(read(&cluster.nodes[2], Consistency::Linearizable), sum);
    for name in ["", "orders"] {
        cluster.restart(2, of(name));
        assert_eq!(read(&cluster.nodes[2], Consistency::Linearizable), sum);
    }
}

#[test]
fn nodes_of_different_services_refuse_each_other() {
    let [orders, bills] = ["orders", "bills"].map(|name| Lengths::new(name, 1));
    let cluster = Rolling::start([orders, orders, bills]);
    commit(&cluster.nodes[0], b"1");
    until("both refuse the third", || {
        let refusals = cluster.nodes[2].status().refusals;
        refusals.len() == 2 && refusals[0].reason.contains("different services")
    });
    assert_eq!(cluster.nodes[2].leader(), None);
}
