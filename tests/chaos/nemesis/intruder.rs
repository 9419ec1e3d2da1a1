//! Intruders: garbage on the ports, a node of another cluster, a member that lost its directory.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use test_support::error::{Error, Fallible};
use test_support::network::{self, RAFT_PORT, addr};
use test_support::rng::Rng;
use test_support::sandbox;

use super::{Nemesis, victim};
use crate::cluster::{client_addr, members};
use crate::wait::sleep;
use crate::world::{OUTSIDER, World};

pub(super) fn all() -> Vec<Box<dyn Nemesis>> {
    vec![
        Box::new(Garbage),
        Box::new(ForeignNode),
        Box::new(WipedNode),
    ]
}

struct Garbage;

impl Nemesis for Garbage {
    fn name(&self) -> &'static str {
        "garbage"
    }

    fn description(&self) -> &'static str {
        "connections to all ports that send garbage, replay a greeting, stay silent or come in bursts"
    }

    fn inject(&mut self, world: &mut World, rng: &mut Rng) -> Fallible<()> {
        let ids = Vec::from_iter(world.cluster().ids());
        let mut silent = Vec::new();
        for _ in 0..20 + rng.below(60) {
            let id = ids[rng.below(ids.len())];
            let raft = format!("{}:{RAFT_PORT}", addr(id));
            let raft: SocketAddr = raft.parse().expect("a valid address");
            let target = if rng.below(4) == 0 {
                client_addr(id)
            } else {
                raft
            };
            // A node may limit connections.
            let timeout = Duration::from_millis(500);
            let Ok(mut stream) = TcpStream::connect_timeout(&target, timeout) else {
                continue;
            };
            let _ = stream.set_read_timeout(Some(Duration::from_millis(30)));
            let mut received = vec![0; 4096];
            // The node may close the connection at any point.
            let _ = match rng.below(5) {
                0 => {
                    let count = 1 + rng.below(5000);
                    stream.write_all(&rng.bytes(count))
                }
                1 => stream.write_all(&[0xff; 4096]),
                2 => stream.write_all(b"*1000000000\r\n$9999999999\r\nGET / HTTP/1.1\r\n\r\n"),
                3 => {
                    // Its own greeting, first verbatim, then with a bit flipped.
                    let count = stream.read(&mut received).unwrap_or(0);
                    let whole = stream.write_all(&received[..count]);
                    if count > 0 {
                        received[rng.below(count)] ^= 1 << rng.below(8);
                    }
                    whole.and_then(|()| stream.write_all(&received[..count]))
                }
                _ => Ok(()),
            };
            if rng.flip() {
                silent.push(stream);
            }
            sleep(rng.millis(0, 20))?;
        }
        sleep(rng.millis(0, 300))
    }
}

/// A node of another cluster whose member list includes nodes of this one.
struct ForeignNode;

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill(); // Fails only if it has already exited.
        let _ = self.0.wait();
    }
}

impl Nemesis for ForeignNode {
    fn name(&self) -> &'static str {
        "foreign-node"
    }

    fn description(&self) -> &'static str {
        "a node of another cluster lists two of these nodes as its members"
    }

    fn inject(&mut self, world: &mut World, rng: &mut Rng) -> Fallible<()> {
        let mut known = Vec::from_iter(world.cluster().ids());
        rng.shuffle(&mut known);
        known.truncate(2);
        known.push(OUTSIDER);
        known.sort_unstable();
        let dir = world.dir();
        let number = rng.next();
        let log = std::fs::File::create(dir.join(format!("foreign-{number}.log")))?;
        let mut command: Command = network::on(OUTSIDER);
        command.arg(sandbox::server()).arg("serve");
        command.args(["--id", &OUTSIDER.to_string(), "--members", &members(&known)]);
        command
            .arg("--data")
            .arg(dir.join(format!("foreign-{number}")));
        command.args([
            "--election-timeout",
            "300ms",
            "--segment-mib",
            "4",
            "--log",
            "info",
        ]);
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        let foreign = KillOnDrop(command.spawn()?);
        sleep(rng.millis(800, 2000))?;
        let is_leader =
            crate::cluster::raft_status(OUTSIDER).is_some_and(|status| status.is_leader);
        drop(foreign);
        if is_leader {
            let text = "a node of another cluster was elected".to_owned();
            return Err(Error::Violation(text));
        }
        Ok(())
    }
}

/// A member that lost its directory does not know its own votes and acknowledgements. The others
/// must refuse it.
struct WipedNode;

impl Nemesis for WipedNode {
    fn name(&self) -> &'static str {
        "wiped-node"
    }

    fn description(&self) -> &'static str {
        "a node restarts with an empty directory, and later with its own"
    }

    fn inject(&mut self, world: &mut World, rng: &mut Rng) -> Fallible<()> {
        let id = victim(world, rng);
        let (own, number) = (world.disks.data(id), rng.next());
        let empty = world.dir().join(format!("empty-{number}"));
        let cluster = world.cluster();
        cluster.kill_if_running(id);
        cluster.set_data(id, empty);
        cluster.start_node(id);
        sleep(rng.millis(300, 1500))?;
        // It may have exited by itself after the others refused it.
        cluster.kill_if_running(id);
        cluster.set_data(id, own);
        cluster.start_node(id);
        Ok(())
    }
}
