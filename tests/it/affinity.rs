//! The recipe for bare metal: the cores of the threads, and the sleeps of the port for clients.

use std::collections::BTreeSet;
use std::ffi::{c_int, c_ulong};
use std::fs;
use std::io;
use std::net::TcpListener;

use ringraft::options::{Flush, IdleStrategy, Threads};
use ringraft::{Batch, CapturedState, Host, Member, Node, NodeId, ServeOptions, StateMachine};
use ringraft_client::{Client, Options};
use test_support::skip::skip;

use crate::{DEADLINE, in_its_own_process};

struct Discard;

impl StateMachine for Discard {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while batch.next().is_some() {}
        Ok(())
    }

    fn query(&self, _query: &[u8], _reply: &mut Vec<u8>) {}

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        Ok(Box::new(|_| Ok(())))
    }

    fn restore(&mut self, _from: &mut dyn io::Read) -> io::Result<()> {
        Ok(())
    }
}

#[derive(Debug)]
struct Thread {
    name: String,
    cores: String,
    sleeps: u64,
}

/// `None` if the thread has ended.
fn thread(status: &std::path::Path) -> Option<Thread> {
    let text = fs::read_to_string(status).ok()?;
    let field = |name| Some(text.lines().find_map(|it| it.strip_prefix(name))?.trim());
    Some(Thread {
        name: field("Name:")?.to_owned(),
        cores: field("Cpus_allowed_list:")?.to_owned(),
        sleeps: field("voluntary_ctxt_switches:")?.parse().ok()?,
    })
}

fn threads() -> Vec<Thread> {
    let tasks = fs::read_dir("/proc/self/task").expect("a list of threads");
    let status = |task: fs::DirEntry| thread(&task.path().join("status"));
    tasks.flatten().filter_map(status).collect()
}

/// The cores of this thread as a list, and the first of them; `None` with a single core.
fn own_cores() -> Option<(String, usize)> {
    let cores = thread("/proc/thread-self/status".as_ref())?.cores;
    let first = cores.split_once([',', '-'])?.0.parse().ok()?;
    Some((cores, first))
}

fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let addr = listener.local_addr().expect("bound").to_string();
    (listener, addr)
}

#[test]
fn no_helper_is_confined_to_the_core_of_a_stage() {
    if own_cores().is_none() {
        return skip("it needs two cores");
    }
    in_its_own_process("affinity::helpers");
}

#[test]
#[ignore = "looks at all threads of its process; the test above runs it in a separate process"]
fn helpers() {
    let (all_cores, core) = own_cores().expect("two cores");
    let (temp, (listener, addr)) = (tempfile::tempdir().expect("a directory"), listen());
    let host = Host::builder(NodeId(1), temp.path(), &addr, "pinned").listener(listener);
    let host = host.threads(Threads::PerStage { cores: vec![core] });
    let host = host.start().expect("it starts");
    let nodes = Vec::from_iter((0..3).map(|group| {
        let group = host.group(group, vec![Member::voter(NodeId(1), &addr)]);
        let node = group.one_of_many().start(Discard).expect("it opens");
        node.wait_for_leader(DEADLINE).expect("a leader");
        node.propose(b"x").expect("room").wait().expect("applied");
        node
    }));
    // The append stage starts a pool, which closes the log.
    nodes[0].shutdown().expect("in order");

    let threads = threads();
    let confined = threads.iter().filter(|it| it.cores != all_cores);
    let confined = BTreeSet::from_iter(confined.map(|it| it.name.trim_start_matches("rr1-")));
    let stages = ["append", "apply", "consensus", "network", "reply"];
    assert_eq!(confined, stages.into(), "{threads:#?}");
    let has_pool = threads.iter().any(|it| it.name.starts_with("rr1-io-"));
    assert!(has_pool, "{threads:#?}");
    host.shutdown().expect("in order");
}

/// Confines this thread, and the threads that it starts, to `core`. Any call of io_uring by them
/// ends the process, as under systemd's `SystemCallFilter=~@aio`.
fn confine_and_forbid_io_uring(core: usize) {
    /// An instruction of classic BPF: code, two jumps and an operand.
    #[repr(C)]
    struct Instruction(u16, u8, u8, u32);
    #[repr(C)]
    struct Program(u16, *const Instruction);
    unsafe extern "C" {
        fn prctl(option: c_int, ...) -> c_int;
        fn sched_setaffinity(thread: c_int, bytes: usize, set: *const [u64; 16]) -> c_int;
    }
    const SET_DUMPABLE: c_int = 4;
    const SET_SECCOMP: c_int = 22;
    const SET_NO_NEW_PRIVS: c_int = 38;
    // Every use of io_uring begins with this call, which has one number on all architectures.
    const IO_URING_SETUP: u32 = 425;
    let rules = [
        Instruction(0x20, 0, 0, 0), // Loads the number of the call.
        Instruction(0x15, 0, 1, IO_URING_SETUP),
        Instruction(6, 0, 0, 0x8000_0000), // Ends the process.
        Instruction(6, 0, 0, 0x7fff_0000), // Allows the call.
    ];
    let program = Program(4, rules.as_ptr());
    let [off, on, filter]: [c_ulong; 3] = [0, 1, 2];
    let mut set = [0; 16];
    set[core / 64] = 1 << (core % 64);
    // SAFETY: the calls only read `set` and `program`, which have the kernel's layouts.
    let failed = unsafe {
        sched_setaffinity(0, size_of_val(&set), &raw const set)
            | prctl(SET_DUMPABLE, off)
            | prctl(SET_NO_NEW_PRIVS, on, off, off, off)
            | prctl(SET_SECCOMP, filter, &raw const program)
    };
    assert_eq!(failed, 0, "{}", io::Error::last_os_error());
}

#[test]
fn a_host_that_flushes_on_a_thread_makes_no_call_of_io_uring() {
    if own_cores().is_none() {
        return skip("it needs two cores");
    }
    in_its_own_process("affinity::without_io_uring");
}

#[test]
#[ignore = "installs a filter that ends its process; the test above runs it in a separate process"]
fn without_io_uring() {
    let (_, own_core) = own_cores().expect("two cores");
    // As with `isolcpus`: the stages get a core that the other threads do not use.
    let core = own_core + 1;
    confine_and_forbid_io_uring(own_core);
    let temp = tempfile::tempdir().expect("a directory");
    let backup = temp.path().join("backup");
    for name in ["first", "restored"] {
        let (listener, addr) = listen();
        let members = vec![Member::voter(NodeId(1), addr)];
        let builder = Node::builder(NodeId(1), temp.path().join(name), members)
            .cluster(name)
            .listener(listener)
            .flush(Flush::Thread)
            .threads(Threads::PerStage { cores: vec![core] });
        if backup.exists() {
            builder.restore(&backup).expect("restored");
        }
        let node = builder.start(Discard).expect("it starts");
        node.wait_for_leader(DEADLINE).expect("a leader");
        let options = ServeOptions::new().core(core);
        let server = node.serve("127.0.0.1:0", &options).expect("it listens");
        let client = Client::new([server.local_addr()], &Options::new()).expect("a client");
        client.propose(b"x").expect("room").wait().expect("applied");
        let mut file = fs::File::create(&backup).expect("created");
        node.export_snapshot(&mut file).expect("written");
        node.shutdown().expect("in order");
    }
}

#[test]
fn the_port_for_clients_can_poll_on_a_core_of_its_own() {
    const COMMANDS: u64 = 100;
    let Some((all_cores, core)) = own_cores() else {
        return skip("it needs two cores");
    };
    // No other test has this id, which names the thread.
    let (id, (listener, addr)) = (NodeId(4711), listen());
    let temp = tempfile::tempdir().expect("a directory");
    let builder = Node::builder(id, temp.path(), vec![Member::voter(id, addr)]);
    let node = builder.listener(listener).start(Discard).expect("started");
    node.wait_for_leader(DEADLINE).expect("a leader");
    let serve = |options: ServeOptions| {
        let server = node.serve("127.0.0.1:0", &options).expect("it listens");
        let client = Client::new([server.local_addr()], &Options::new()).expect("a client");
        let port = || {
            let is_port = |it: &Thread| it.name == "rr4711-clients";
            threads().into_iter().rfind(is_port).expect("it runs")
        };
        let propose = || client.propose(b"x").expect("room").wait().expect("applied");
        propose();
        let before = port().sleeps;
        (0..COMMANDS).for_each(|_| _ = propose());
        (port().cores, port().sleeps - before)
    };
    let (cores, sleeps) = serve(ServeOptions::new());
    println!("by default: {sleeps} sleeps for {COMMANDS} commands");
    assert!(cores == all_cores && sleeps > 0, "{cores}: {sleeps}");
    let (cores, sleeps) = serve(ServeOptions::new().idle(IdleStrategy::Yield).core(core));
    println!("polling: {sleeps} sleeps for {COMMANDS} commands");
    // The kernel may still put the thread to sleep for a lock, or for a page.
    assert!(sleeps < COMMANDS / 2, "{sleeps} sleeps");
    assert_eq!(cores, core.to_string());
    node.shutdown().expect("in order");
}
