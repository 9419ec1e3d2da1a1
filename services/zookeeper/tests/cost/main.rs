//! A request takes no more memory than its size allows. A server runs in this process, and a
//! counting allocator measures it.
//!
//! There is one test, because the allocator counts over all threads. `SEED=N` chooses other inputs.

mod cases;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io, thread};

use test_support::allocator::{Counting, allocations, peak_of};
use test_support::ports::Ports;
use test_support::processes::Processes;
use test_support::rng::Rng;
use test_support::zookeeper::{Client, Packet, Session};

use crate::cases::{CASES, Case, OPTIONS, Source, WORDS, ask, prepare};

#[global_allocator]
static COUNTING: Counting = Counting;

/// The README's bound: bytes for any request, and for each of its bytes.
const FIXED_BYTES: usize = 1 << 20;
const FACTOR: usize = 32;
/// An eighth of `maxClientMemory`. The state machine, the node and the connection each have a copy
/// of a reply for a moment.
const MAX_REPLY_BYTES: usize = 16 << 20;
/// The commands of the admin server. Their input is the state, except for `restore`.
const COMMANDS: &str = "configuration connection_stat_reset connections dirs dump environment get_trace_mask is_read_only leader monitor \
    restore ruok server_stats snapshot stat_reset stats voting_view watch_summary watches watches_by_path zabstate";

#[test]
fn every_request_takes_the_memory_that_its_size_allows() {
    static STOP: AtomicBool = AtomicBool::new(false);
    // The buffers of a snapshot would count for a request.
    // SAFETY: This is the only test, and it has started no thread that could read the environment.
    unsafe { std::env::set_var("RINGRAFT_MAX_REPLAY_TIME_MS", "3600000") };
    let (processes, mut ports) = (Processes::new(), Ports::claim());
    let (port, admin, file) = (ports.next(), ports.next(), processes.path("zoo.cfg"));
    let text = format!(
        "{OPTIONS}dataDir={}\nclientPortAddress=127.0.0.1\nclientPort={port}\nadmin.serverAddress=127.0.0.1\nadmin.serverPort={admin}\n\
         admin.rateLimiterIntervalInMS=0\nmaxSessionTimeout=600000\nmaxClientMemory=134217728\n",
        processes.path("data").display()
    );
    fs::write(&file, text).expect("a writable directory");
    let setup = zookeeper::Setup::read(&file).expect("a configuration");
    let server = thread::spawn(|| zookeeper::serve_with(setup, &STOP));
    processes.until("a session", || {
        Client::connect(port, Session::default(), 30_000).ok()
    });
    let [addr, admin] = [port, admin].map(|port| format!("127.0.0.1:{port}"));
    every_type_has_a_case(port, &admin);

    let seed = std::env::var("SEED").map_or(1, |seed| seed.parse().expect("a number"));
    for size in [24_000, 240_000] {
        let random = Rng::new(seed, "cost", size as u64);
        let source = &mut Source { random, size };
        let owner = prepare(&addr, source).expect("a state");
        for case @ Case(name, operation, expected, ..) in CASES {
            let mut sender = case.connect(&addr, source).expect(name);
            let packet = case.packet(source);
            let further = match operation {
                105 => FACTOR * size,
                22 if name.contains("reply") => 3 * MAX_REPLY_BYTES,
                _ => 0,
            };
            let code = measure(name, size, further, || sender.send(&packet));
            assert_eq!(code, *expected, "{name}");
            sender.undo();
        }
        for word in WORDS.split(' ') {
            measure(word, size, 0, || {
                ask(&addr, word.as_bytes(), &mut io::sink())
            });
        }
        let mut snapshot = Vec::new();
        for command in COMMANDS.split(' ').filter(|it| *it != "restore") {
            let body = measure_command(&admin, "GET", command, &[], size);
            if command == "snapshot" {
                snapshot = body;
            }
        }
        drop(owner);
        measure_command(&admin, "POST", "restore", &snapshot, snapshot.len());
    }
    STOP.store(true, Ordering::Relaxed);
    assert_eq!(server.join().expect("no panic"), Ok(()));
}

/// Bounds the memory of `work`, and the number of its allocations. `further`: bytes of watches or
/// of a long reply, which have limits of their own.
fn measure<T>(name: &str, size: usize, further: usize, work: impl FnOnce() -> io::Result<T>) -> T {
    let before = allocations();
    let (result, peak) = peak_of(work);
    let count = (allocations() - before) as usize;
    println!(
        "{name}: {size} bytes take {peak} ({} times), in {count} allocations",
        peak / size
    );
    assert!(
        peak <= FIXED_BYTES + FACTOR * size + further,
        "{name}: too much memory"
    );
    assert!(count <= 10_000 + size, "{name}: too many allocations");
    result.expect(name)
}

/// Returns the body of the answer. The header of the request has nearly the greatest length.
fn measure_command(addr: &str, method: &str, command: &str, body: &[u8], size: usize) -> Vec<u8> {
    let (query, len) = ("a&".repeat(3900), body.len());
    let header = format!(
        "{method} /commands/{command}?{query} HTTP/1.1\r\nAuthorization: ip\r\nContent-Length: {len}\r\n\r\n"
    );
    let (request, mut answer) = (
        [header.as_bytes(), body].concat(),
        Vec::with_capacity(8 << 20),
    );
    measure(command, size, 0, || ask(addr, &request, &mut answer));
    assert!(
        answer.starts_with(b"HTTP/1.1 200"),
        "{}",
        answer.escape_ascii()
    );
    let end = answer.windows(4).position(|it| it == b"\r\n\r\n");
    answer.split_off(end.expect("a header") + 4)
}

fn every_type_has_a_case(port: u16, admin: &str) {
    let between = |text: &'static str, begin, end| {
        let (_, rest) = text.split_once(begin).expect(begin);
        rest.split_once(end).expect(end).0
    };
    let declared = between(
        include_str!("../../src/protocol/records.rs"),
        "mod op {",
        "}",
    );
    let declared = declared.split([' ', ';']).filter_map(|it| it.parse().ok());
    for operation in declared.filter(|it| CASES.iter().all(|case| case.1 != *it)) {
        let mut client = Client::connect(port, Session::default(), 30_000).expect("a session");
        let (code, _) = client.call(operation, Packet::default()).expect("a reply");
        assert_eq!(code, -6, "the operation {operation} has no case");
    }
    let words = between(
        include_str!("../../src/admin/four_letter.rs"),
        "const WORDS",
        "];",
    );
    let words = BTreeSet::from_iter(words.split('"').skip(1).step_by(2));
    assert_eq!(words, WORDS.split(' ').collect(), "a word has no case");
    let mut page = Vec::new();
    ask(admin, b"GET /commands HTTP/1.1\r\n\r\n", &mut page).expect("an answer");
    let links = str::from_utf8(&page).expect("text").split('"');
    let commands = BTreeSet::from_iter(links.filter_map(|it| it.strip_prefix("/commands/")));
    assert_eq!(
        commands,
        COMMANDS.split(' ').collect(),
        "a command has no case"
    );
}
