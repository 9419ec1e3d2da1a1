//! Tests of who gets in without a secret, between machines that are network namespaces.

mod members;
mod ports;

use std::time::{Duration, Instant};

use ringraft::NodeId;
use ringraft::admin::{Answer, Client, Command, Request};
use ringraft::options::Guard;
use test_support::wait::{DEADLINE, until_some};

/// A node id that no cluster of these tests has.
const STRANGER: u32 = 99;

fn connect(addr: &str, guard: &Guard) -> Client {
    until_some(format_args!("{addr} listens"), || {
        Client::connect(addr, guard, DEADLINE).ok()
    })
}

/// Whether the node answers an administrator. A refusal has to name the remedy.
fn administers(addr: &str, guard: &Guard) -> bool {
    let request = Request::new(Command::Status { detail: false });
    match connect(addr, guard).ask(&request).expect("an answer") {
        Answer::Status(_) => true,
        refusal => {
            let text = format!("{refusal:?}");
            assert!(text.contains("RINGRAFT_OPEN_PORTS=raft"), "{text}");
            false
        }
    }
}

/// A program that poses as a node of the cluster at an address.
struct Impostor(net::Net<Vec<u8>>);

impl Impostor {
    fn dial(addr: &str, id: u32) -> Self {
        let client = connect(addr, &Guard::default());
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let config = net::Config::new(client.cluster(), NodeId(id), net::channel::draw_key());
        let mut net = net::Net::new(config, listener).expect("a network");
        net.set_named_peers(&[(client.node(), addr.into())]);
        Self(net)
    }

    /// Polls until `decide` has a result for an event.
    fn until<T>(&mut self, mut decide: impl FnMut(net::Event<'_>) -> Option<T>) -> T {
        until_some("the impostor gets an answer", || {
            let (mut result, limit) = (None, Some(Duration::from_millis(10)));
            let polled = self.0.poll(Instant::now(), limit, &mut |event| {
                result = result.take().or_else(|| decide(event));
            });
            polled.expect("a poll");
            result
        })
    }

    /// Whether it is sent a frame before it is refused as a stranger.
    fn gets_in(mut self) -> bool {
        self.until(|event| match event {
            net::Event::Frame { .. } => Some(true),
            net::Event::Refused { refusal, .. } => {
                assert!(refusal.to_string().contains("RINGRAFT_OPEN_PORTS=raft"));
                Some(false)
            }
            _ => None,
        })
    }
}
