//! The loop with real sockets, and a service that echoes what it receives.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle};

use super::*;

const DEADLINE: Duration = Duration::from_secs(30);

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    has_fault: AtomicBool,
    /// Input waits, as if the node had no capacity for it.
    is_busy: AtomicBool,
    /// The loop waits before its next sleep, and says so.
    is_held: AtomicBool,
    is_waiting: AtomicBool,
    refusals: AtomicUsize,
    sleeps: AtomicUsize,
    closed: AtomicUsize,
}

/// Greets a client with the digits of its listener, slot and generation, and then echoes. With
/// `CHECK_MS` above the deadline, no periodic turn hides a lost event.
struct Echo<const CHECK_MS: u64> {
    slots: Slots<Client>,
    max_clients: usize,
    /// Bytes for the client in a slot.
    answers: Receiver<(usize, &'static [u8])>,
    shared: Arc<Shared>,
}

struct Client(Socket);

impl AsMut<Socket> for Client {
    fn as_mut(&mut self) -> &mut Socket {
        &mut self.0
    }
}

impl<const CHECK_MS: u64> Service for Echo<CHECK_MS> {
    type Connection = Client;
    const CHECK_INTERVAL: Duration = Duration::from_millis(CHECK_MS);
    const REJECTION: &'static [u8] = b"full";

    fn slots(&mut self) -> &mut Slots<Client> {
        &mut self.slots
    }

    fn deliver(&mut self) -> usize {
        let deliver = |(slot, bytes)| {
            self.slots
                .get_mut(slot)
                .expect("a client")
                .0
                .out
                .extend(bytes);
            self.slots.mark_ready(slot);
        };
        self.answers.try_iter().map(deliver).count()
    }

    fn sleep(&mut self, timeout: Duration, sleep: impl FnOnce(Duration)) {
        self.shared.sleeps.fetch_add(1, SeqCst);
        if self.shared.is_held.load(SeqCst) {
            self.shared.is_waiting.store(true, SeqCst);
            until(|| !self.shared.is_held.load(SeqCst));
        }
        sleep(timeout);
    }

    fn has_capacity_for(&self, _: SocketAddr) -> bool {
        self.slots.len() < self.max_clients
    }

    fn rejected(&mut self, _: SocketAddr) {}

    fn accepted(&mut self, mut socket: Socket, listener: usize) -> Client {
        socket.out.push(b'0' + listener as u8);
        Client(socket)
    }

    fn serve(&mut self, client: &mut Client, slot: usize, turn: &mut Turn) -> io::Result<bool> {
        let socket = &mut client.0;
        if socket.input.is_empty() && socket.unsent() == 1 {
            let digits = [slot as u8 % 10, self.slots.generation(slot) as u8];
            socket.out.extend(digits.map(|digit| b'0' + digit));
        }
        while socket.is_readable() {
            socket.read(&mut turn.buffer)?;
        }
        if socket.begin < socket.input.len() && self.shared.is_busy.load(SeqCst) {
            self.shared.refusals.fetch_add(1, SeqCst);
            self.slots.retry_later(slot);
            return Ok(true);
        }
        socket.out.extend(&socket.input[socket.begin..]);
        socket.begin = socket.input.len();
        Ok(!(socket.write()? && socket.has_ended()))
    }

    fn closed(&mut self, _: &Client, _: usize) {
        self.shared.closed.fetch_add(1, SeqCst);
    }

    fn check(&mut self) -> Result<(), String> {
        if self.shared.has_fault.load(SeqCst) {
            Err("the disk is full".into())
        } else {
            Ok(())
        }
    }
}

/// A loop with two listeners. One without checks ends with the process.
struct Server {
    addrs: [SocketAddr; 2],
    shared: Arc<Shared>,
    answers: Sender<(usize, &'static [u8])>,
    waker: Waker,
    thread: JoinHandle<Exit>,
}

impl Server {
    fn without_checks(max_clients: usize) -> Self {
        Self::start::<3_600_000>(max_clients, |_| {})
    }

    /// `before` runs when the ports are open, and the loop does not run yet.
    fn start<const CHECK_MS: u64>(max_clients: usize, before: impl FnOnce(SocketAddr)) -> Self {
        let listeners = [(); 2].map(|()| Listener::bind("127.0.0.1:0", None).expect("a port"));
        let addrs = listeners.each_ref().map(Listener::addr);
        let mut event_loop = EventLoop::new(listeners.into()).expect("a poll");
        let (shared, (answers, received)) = (Arc::new(Shared::default()), channel());
        let mut echo = Echo::<CHECK_MS> {
            slots: Slots::default(),
            max_clients,
            answers: received,
            shared: shared.clone(),
        };
        before(addrs[0]);
        let (waker, own) = (event_loop.waker(), shared.clone());
        let run = move || event_loop.run(&mut echo, &own.stop).expect("it polls");
        Self {
            addrs,
            shared,
            answers,
            waker,
            thread: thread::spawn(run),
        }
    }

    fn greeted(&self, listener: usize, greeting: &str) -> TcpStream {
        let mut client = connect(self.addrs[listener]);
        expect(&mut client, greeting);
        client
    }
}

fn connect(addr: SocketAddr) -> TcpStream {
    let client = TcpStream::connect_timeout(&addr, DEADLINE).expect("it listens");
    client.set_read_timeout(Some(DEADLINE)).expect("a socket");
    client
}

#[track_caller]
fn expect(client: &mut TcpStream, text: &str) {
    let mut received = vec![0; text.len()];
    client.read_exact(&mut received).expect(text);
    assert_eq!(String::from_utf8_lossy(&received), text);
}

#[track_caller]
fn until(condition: impl Fn() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < DEADLINE, "the condition never held");
        thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn a_client_over_the_limit_is_rejected_until_a_slot_is_free_for_its_next_generation() {
    let server = Server::without_checks(2);
    let (first, _second) = (server.greeted(0, "000"), server.greeted(1, "110"));
    let rejection = io::read_to_string(connect(server.addrs[0]));
    assert_eq!(rejection.expect("it is closed in order"), "full");
    drop(first);
    until(|| server.shared.closed.load(SeqCst) == 1);
    server.greeted(1, "101");
}

#[test]
fn more_clients_than_a_turn_accepts_need_no_further_event() {
    let mut clients = Vec::new();
    let queue =
        |addr| clients.extend((0..listener::MAX_ACCEPTS_PER_TURN + 10).map(|_| connect(addr)));
    Server::start::<3_600_000>(usize::MAX, queue);
    clients.iter_mut().for_each(|client| expect(client, "0"));
}

#[test]
fn the_end_of_a_stream_that_arrives_with_its_last_bytes_is_noticed() {
    let server = Server::without_checks(1);
    let (mut client, shared) = (server.greeted(0, "000"), &server.shared);
    shared.is_held.store(true, SeqCst);
    server.waker.wake();
    until(|| shared.is_waiting.load(SeqCst));
    // One event reports both, and the read of the bytes is short.
    client.write_all(b"last").expect("sent");
    client.shutdown(Shutdown::Write).expect("connected");
    shared.is_held.store(false, SeqCst);
    assert_eq!(
        io::read_to_string(client).expect("it is closed in order"),
        "last"
    );
}

#[test]
fn more_bytes_than_the_socket_holds_are_sent_in_order_before_it_closes() {
    let server = Server::without_checks(1);
    let mut client = server.greeted(0, "000");
    let sent = (0..=250).collect::<Vec<u8>>().repeat(64 << 10);
    client.write_all(&sent).expect("sent");
    client.shutdown(Shutdown::Write).expect("connected");
    let mut received = Vec::new();
    client.read_to_end(&mut received).expect("received");
    assert!(received == sent, "{} bytes", received.len());
}

#[test]
fn a_refused_request_is_retried_without_an_event_and_the_loop_sleeps_meanwhile() {
    let server = Server::without_checks(1);
    let (mut client, shared) = (server.greeted(0, "000"), &server.shared);
    shared.is_busy.store(true, SeqCst);
    let sleeps = shared.sleeps.load(SeqCst);
    client.write_all(b"again").expect("sent");
    until(|| shared.refusals.load(SeqCst) >= 50);
    assert!(shared.sleeps.load(SeqCst) >= sleeps + 25);
    shared.is_busy.store(false, SeqCst);
    expect(&mut client, "again");
}

#[test]
fn an_answer_wakes_the_loop() {
    let server = Server::without_checks(1);
    let mut client = server.greeted(0, "000");
    for _ in 0..20 {
        let sleeps = server.shared.sleeps.load(SeqCst);
        server.answers.send((0, b"answer")).expect("it runs");
        server.waker.wake();
        expect(&mut client, "answer");
        until(|| server.shared.sleeps.load(SeqCst) > sleeps);
    }
}

#[test]
fn the_flag_or_a_fault_ends_an_idle_loop() {
    let [stopped, failed] = [(); 2].map(|()| Server::start::<1>(1, |_| {}));
    stopped.shared.stop.store(true, SeqCst);
    failed.shared.has_fault.store(true, SeqCst);
    until(|| stopped.thread.is_finished() && failed.thread.is_finished());
    let exits = [stopped, failed].map(|server| server.thread.join().expect("no panic"));
    assert_eq!(
        exits,
        [Exit::Requested, Exit::Fault("the disk is full".into())]
    );
}

#[test]
fn a_slot_is_listed_once_also_when_its_connection_changes() {
    let (mut slots, mut ready) = (Slots::default(), Vec::new());
    let slot = slots.insert("first");
    slots.retry_later(slot);
    assert_eq!(slots.remove(slot).as_deref(), Some(&"first"));
    assert_eq!((slots.insert("second"), slots.generation(slot)), (slot, 1));
    slots.mark_retries_ready();
    slots.swap_ready(&mut ready);
    assert_eq!((ready, slots.has_retries()), (vec![slot], false));
    assert_eq!(slots.take_ready(slot).as_deref(), Some(&"second"));
}
