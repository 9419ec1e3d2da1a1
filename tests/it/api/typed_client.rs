//! `typed::Client`, through the ports of real nodes.

use ringraft::feed::{Position, SubscribeError};
use ringraft::session::{LeaseError, SessionError};
use ringraft::typed::{self, App, Client, ClientError, Cluster, Error, Options, machine};
use ringraft::{Host, ServeOptions, Server};
use serde::{Deserialize, Serialize};

use super::harness::small_group;
use super::*;

/// A counter, and a lock that ends with its holder's session.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Desk {
    total: u64,
    holder: Option<u64>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    /// Replies with the total.
    Add(u64),
    /// Replies with the caller's session if it holds the lock, and otherwise with 0.
    Acquire,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum News {
    Total(u64),
    Released,
}

impl App for Desk {
    type Command = Command;
    type Reply = u64;
    type Query = ();
    type QueryReply = u64;
    type Event = News;

    fn apply(&mut self, command: Command, cx: &mut typed::Context<'_, Self>) -> u64 {
        match command {
            Command::Add(count) => {
                self.total += count;
                cx.emit(&News::Total(self.total));
                self.total
            }
            Command::Acquire => {
                let session = cx.session().expect("a client has one");
                let holds = *self.holder.get_or_insert(session) == session;
                if holds { session } else { 0 }
            }
        }
    }

    fn query(&self, (): ()) -> u64 {
        self.total
    }

    fn end_session(&mut self, session: u64, cx: &mut typed::Context<'_, Self>) {
        if self.holder.take_if(|holder| *holder == session).is_some() {
            cx.emit(&News::Released);
        }
    }
}

/// A service with other types.
#[derive(Clone, Serialize, Deserialize)]
struct Echo {}

impl App for Echo {
    type Command = String;
    type Reply = String;
    type Query = String;
    type QueryReply = String;
    type Event = String;

    fn apply(&mut self, text: String, _: &mut typed::Context<'_, Self>) -> String {
        text
    }

    fn query(&self, text: String) -> String {
        text
    }
}

fn serve(builder: Builder) -> (Node, Server) {
    let node = builder.start(machine(Desk::default())).expect("it starts");
    let server = node.serve("127.0.0.1:0", &ServeOptions::new());
    (node, server.expect("a free port"))
}

fn client<A: App>(server: &Server) -> Client<A> {
    Client::new([server.local_addr()], &Options::new()).expect("a client")
}

/// Blocks on a future that a runtime could move between its threads.
fn run<T>(future: impl Future<Output = T> + Send) -> T {
    block_on(future)
}

#[test]
fn commands_count_once_and_a_watch_goes_on_when_the_leader_stops() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (listeners, members) = three_members();
    let mut nodes = Vec::from_iter(listeners.into_iter().zip(&members).map(|(listener, own)| {
        let builder = Node::builder(own.id, dir.path().join(own.id.to_string()), members.clone());
        serve(small(builder).listener(listener))
    }));
    let addrs = Vec::from_iter(nodes.iter().map(|(_, server)| server.local_addr()));
    let desk = Client::<Desk>::new(&addrs, &Options::new()).expect("a client");
    let seen = run(desk.read(&(), Consistency::Linearizable)).expect("answered");
    let mut watch = run(desk.watch(seen.position())).expect("it begins");
    let reply = run(desk.propose(&Command::Add(1))).expect("applied");
    let first = run(watch.next()).expect("an event");
    assert_eq!((seen.value, reply.value), (0, 1));
    assert_eq!(first.value, News::Total(1));
    assert!((seen.index + 1..=reply.index).contains(&first.index));

    let leader = until_some("the client is at the leader", || {
        let id = NodeId(desk.untyped().node()?);
        let leads = |node: &Node| node.status().id == id && node.status().role == Role::Leader;
        nodes.iter().position(|(node, _)| leads(node))
    });
    let mut context = Context::from_waker(Waker::noop());
    let in_flight = Vec::from_iter((2..=50).map(|_| {
        let mut reply = Box::pin(desk.propose(&Command::Add(1)));
        (reply.as_mut().poll(&mut context), reply)
    }));
    let (node, server) = nodes.remove(leader);
    drop(server);
    node.shutdown().expect("no fault");
    for (total, (polled, reply)) in (2..).zip(in_flight) {
        let reply = match polled {
            Poll::Ready(reply) => reply,
            Poll::Pending => run(reply),
        };
        assert_eq!(reply.expect("applied").value, total);
    }
    assert_eq!(run(desk.propose(&Command::Add(1))).expect("done").value, 51);

    // Another client resumes from the stored position, on one of the other nodes.
    let other = client::<Desk>(&nodes[0].1);
    let mut resumed = run(other.watch(first.position)).expect("it begins");
    assert_eq!(resumed.position(), first.position);
    for total in 2..=51 {
        let event = run(watch.next()).expect("an event");
        assert_eq!(event.value, News::Total(total));
        assert_eq!(run(resumed.next()), Ok(event));
    }
}

#[test]
fn a_lock_is_held_under_a_lease_until_its_client_closes() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (_node, server) = serve(sole_member(dir.path()));
    let [holder, waiter] = [(); 2].map(|()| client::<Desk>(&server));
    let session = run(holder.propose(&Command::Acquire)).expect("done").value;
    let lease = holder.lease(session);
    let refused = run(lease.while_valid(waiter.propose(&Command::Acquire)));
    let refused = refused.expect("the lease lasts").expect("applied");
    assert_eq!(refused.value, 0);
    let mut watch = run(waiter.watch(refused.position())).expect("it begins");

    run(holder.clone().close()).expect("closed");
    assert_eq!(run(lease.while_valid(async {})), Err(LeaseError::Ended));
    let closed = run(holder.propose(&Command::Acquire));
    assert_eq!(closed, Err(Error::Session(SessionError::Closed)));
    assert_eq!(run(watch.next()).expect("an event").value, News::Released);
    let granted = run(waiter.propose(&Command::Acquire)).expect("applied");
    assert_eq!(Some(granted.value), waiter.untyped().session());
}

#[test]
fn a_request_of_another_type_is_rejected_and_changes_nothing() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (_node, server) = serve(sole_member(dir.path()));
    let (desk, stranger) = (client::<Desk>(&server), client::<Echo>(&server));
    let text = "hello".to_owned();
    for outcome in [
        run(stranger.propose(&text)),
        run(stranger.read(&text, Consistency::Linearizable)),
    ] {
        let error = outcome.expect_err("rejected");
        assert!(matches!(error, Error::Rejected(_)), "{error}");
        assert!(error.definitely_not_applied() && !error.is_transient());
    }
    let error = run(stranger.propose(&"x".repeat(MAX_ENTRY))).expect_err("too long");
    assert!(error.definitely_not_applied() && !error.is_transient());
    assert_eq!(run(desk.propose(&Command::Add(1))).expect("done").value, 1);
    let mut watch = run(stranger.watch(Position::at(1))).expect("it begins");
    assert!(matches!(run(watch.next()), Err(Error::Decode(_))));
}

#[test]
fn a_client_of_one_group_reaches_only_that_group() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (listener, addr) = listen();
    let host = Host::builder(NodeId(1), dir.path(), &addr, "desks");
    let host = host.listener(listener).start().expect("it starts");
    let _nodes = [1, 2].map(|group| {
        let builder = host.group(group, vec![Member::voter(NodeId(1), &addr)]);
        let node = small_group(builder).start(machine(Desk::default()));
        node.expect("it starts")
    });
    let server = host.serve("127.0.0.1:0", &ServeOptions::new(), |_| true);
    let server = server.expect("a free port");
    let cluster = Cluster::new([server.local_addr()], &Options::new()).expect("a client");
    let [one, two, three] = [1, 2, 3].map(|group| Client::<Desk>::of_group(&cluster, group));
    assert_eq!(run(one.propose(&Command::Add(5))).expect("done").value, 5);
    assert_eq!(run(two.propose(&Command::Add(7))).expect("done").value, 7);
    let unknown = Error::Client(ClientError::UnknownGroup { group: 3 });
    assert_eq!(run(three.propose(&Command::Add(1))), Err(unknown));

    let mut watch = run(one.watch(Position::at(1))).expect("it begins");
    let position = run(watch.next()).expect("an event").position;
    let error = run(two.watch(position)).expect_err("another group's position");
    assert_eq!(error, Error::Watch(SubscribeError::OtherHistory));
}
