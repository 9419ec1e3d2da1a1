//! Unauthenticated clients that connect to some addresses all the time: some stay silent, some send garbage as fast as it is taken, and
//! some have a certificate of another authority.
//!
//! They stand for other machines. So they have a core of their own, and each connection has a source address of its own: with one for
//! all, the kernel soon spends most of the time in search of a free port.

use std::collections::VecDeque;
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use core_affinity::CoreId;
use ringraft::Guard;
use ringraft::admin::Client;
use socket2::{Domain, Socket, Type};

/// The core that the strangers have for themselves.
const CORE: usize = 1;
/// How many of the silent connections are replaced by new ones: a node closes most of them.
const REPLACED_PER_S: u32 = 1000;
/// Handshakes per second that fail.
const HANDSHAKES_PER_S: u32 = 100;
/// Time limit of a handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);
static GARBAGE: [u8; 64 << 10] = [0xA5; 64 << 10];

/// The threads run until they are told to stop. Each returns the number of its attempts.
pub(crate) struct Strangers {
    stop: Arc<AtomicBool>,
    begin: Instant,
    silent: JoinHandle<u64>,
    garbage: JoinHandle<u64>,
    handshakes: JoinHandle<u64>,
}

pub(crate) struct Attempts {
    pub(crate) garbage_per_s: f64,
    pub(crate) handshakes_per_s: f64,
}

impl Strangers {
    /// Returns when all silent ones are connected.
    pub(crate) fn begin(addrs: &[String], foreign: &Guard, silent: usize) -> Result<Self, String> {
        let stop = Arc::new(AtomicBool::new(false));
        let connect = |at: usize| connect(&addrs[at % addrs.len()]);
        let connected: std::io::Result<VecDeque<_>> = (0..silent).map(connect).collect();
        let connected = connected.map_err(|error| format!("connecting strangers: {error}"))?;
        let thread = |run: fn(&str, &mut VecDeque<TcpStream>, &Guard), per_s: u32, mut state| {
            let (stop, addrs, foreign) = (stop.clone(), addrs.to_vec(), foreign.clone());
            std::thread::spawn(move || {
                run_on(CORE);
                let (begin, mut done) = (Instant::now(), 0);
                for addr in addrs.iter().cycle() {
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }
                    run(addr, &mut state, &foreign);
                    done += 1;
                    let due = Duration::from_secs(done) / per_s;
                    std::thread::sleep(due.saturating_sub(begin.elapsed()));
                }
                done
            })
        };
        Ok(Self {
            begin: Instant::now(),
            silent: thread(replace_one, REPLACED_PER_S, connected),
            garbage: thread(send_garbage, u32::MAX, VecDeque::new()),
            handshakes: thread(shake_hands, HANDSHAKES_PER_S, VecDeque::new()),
            stop,
        })
    }

    pub(crate) fn end(self) -> Result<Attempts, String> {
        self.stop.store(true, Ordering::Relaxed);
        let seconds = self.begin.elapsed().as_secs_f64();
        let per_s = |thread: JoinHandle<u64>| {
            let attempts = thread.join().map_err(|_| "a stranger panicked".to_owned());
            attempts.map(|attempts| attempts as f64 / seconds)
        };
        per_s(self.silent)?;
        Ok(Attempts {
            garbage_per_s: per_s(self.garbage)?,
            handshakes_per_s: per_s(self.handshakes)?,
        })
    }
}

/// The calling thread, and those that it starts, run on this core only.
pub(crate) fn run_on(core: usize) {
    let is_set = core_affinity::set_for_current(CoreId { id: core });
    assert!(is_set, "there is a core {core}");
}

/// Connects from the next address of the loopback network.
fn connect(addr: &str) -> std::io::Result<TcpStream> {
    static NEXT: AtomicU32 = AtomicU32::new(1);
    let host = NEXT.fetch_add(1, Ordering::Relaxed) % (1 << 23);
    let from = Ipv4Addr::from_bits(Ipv4Addr::new(127, 128, 0, 0).to_bits() | host);
    let to: SocketAddr = addr.parse().map_err(std::io::Error::other)?;
    let socket = Socket::new(Domain::for_address(to), Type::STREAM, None)?;
    socket.bind(&SocketAddr::from((from, 0)).into())?;
    socket.connect(&to.into())?;
    Ok(socket.into())
}

// Whatever the other side does with these connections is right, so no error matters.

fn replace_one(addr: &str, connected: &mut VecDeque<TcpStream>, _: &Guard) {
    if let Ok(stream) = connect(addr) {
        connected.pop_front();
        connected.push_back(stream);
    }
}

fn send_garbage(addr: &str, _: &mut VecDeque<TcpStream>, _: &Guard) {
    if let Ok(mut stream) = connect(addr) {
        while stream.write_all(&GARBAGE).is_ok() {}
    }
}

fn shake_hands(addr: &str, _: &mut VecDeque<TcpStream>, foreign: &Guard) {
    let _ = Client::connect(addr, foreign, HANDSHAKE_TIMEOUT);
}

/// Allows as many open files as possible.
pub(crate) fn raise_file_limit() -> Result<(), String> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let maximum = getrlimit(Resource::Nofile).maximum;
    let raised = Rlimit {
        current: maximum,
        maximum,
    };
    setrlimit(Resource::Nofile, raised).map_err(|error| format!("limit of open files: {error}"))
}
