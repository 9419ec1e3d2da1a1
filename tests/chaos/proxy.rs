//! A TCP proxy per directed link that delays, throttles, fragments or half-closes its connections.
//!
//! The hosts are unaware of it: `Fault::Redirect` sends their connections here.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use test_support::error::Fallible;
use test_support::network::{HUB, RAFT_PORT, addr};
use test_support::rng::Rng;

/// The faults that a proxy injects into the traffic of a link.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LinkFaults {
    /// Upper bound of the delay of each chunk. Chunks stay in order.
    pub(crate) delay_ms: u64,
    pub(crate) bytes_per_second: Option<u64>,
    /// Splits the stream into chunks of at most this size.
    pub(crate) max_chunk_bytes: Option<usize>,
    /// Closes one direction of each connection after this time; the other stays open.
    pub(crate) half_close_ms: Option<u64>,
    /// Closes the dialer's side after this time. Data in flight is still delivered, while the next
    /// connection is already in use.
    pub(crate) hang_up_ms: Option<u64>,
}

/// Chunks in flight per direction of a connection; beyond that the sender is blocked.
const MAX_QUEUED_CHUNKS: usize = 1024;

/// The proxies of a set of links. They stop on drop.
#[derive(Debug)]
pub(crate) struct LinkProxies {
    stop: Arc<AtomicBool>,
    accepted: Arc<AtomicU64>,
    threads: Vec<JoinHandle<()>>,
}

/// The proxy's port on the hub for a link.
pub(crate) fn port(from: usize, to: usize) -> u16 {
    8000 + (from * 10 + to) as u16
}

impl LinkProxies {
    pub(crate) fn open(links: &[(usize, usize)], faults: LinkFaults, seed: u64) -> Fallible<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        let mut proxies = Self {
            stop,
            accepted: Arc::default(),
            threads: Vec::new(),
        };
        for &(from, to) in links {
            let listener = TcpListener::bind((HUB, port(from, to)))?;
            listener.set_nonblocking(true)?;
            let (stop, accepted) = (proxies.stop.clone(), proxies.accepted.clone());
            let rng = Rng::new(seed, "link", u64::from(port(from, to)));
            let accept = move || accept(&listener, to, faults, rng, (&stop, &accepted));
            proxies.threads.push(std::thread::spawn(accept));
        }
        Ok(proxies)
    }

    /// Connections accepted so far.
    pub(crate) fn accepted(&self) -> u64 {
        self.accepted.load(Ordering::Relaxed)
    }
}

impl Drop for LinkProxies {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            let _ = thread.join(); // A proxy that panicked has closed its connections.
        }
    }
}

fn accept(
    listener: &TcpListener,
    to: usize,
    faults: LinkFaults,
    mut rng: Rng,
    (stop, accepted): (&Arc<AtomicBool>, &AtomicU64),
) {
    let mut relays = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let Ok((dialer, _)) = listener.accept() else {
            std::thread::sleep(Duration::from_millis(5));
            continue;
        };
        let target = format!("{}:{RAFT_PORT}", addr(to));
        let target = target.parse().expect("a valid address");
        // If the target does not accept, the dialer sees its connection closed.
        let Ok(acceptor) = TcpStream::connect_timeout(&target, Duration::from_secs(1)) else {
            continue;
        };
        let both = dialer
            .try_clone()
            .and_then(|d| Ok((d, acceptor.try_clone()?)));
        let Ok((dialer_too, acceptor_too)) = both else {
            continue;
        };
        accepted.fetch_add(1, Ordering::Relaxed);
        let one_way = rng.flip();
        for (from, to, forth) in [(dialer, acceptor, true), (acceptor_too, dialer_too, false)] {
            // Only one direction is half-closed.
            let half_close_ms = faults.half_close_ms.filter(|_| forth == one_way);
            let faults = LinkFaults {
                half_close_ms,
                ..faults
            };
            relays.extend(relay(from, to, faults, rng.next(), stop));
        }
    }
    for relay in relays {
        let _ = relay.join(); // As above.
    }
}

type Chunk = (Instant, Vec<u8>);

/// Relays one direction of a connection: one thread reads, another writes each chunk when it is
/// due.
fn relay(
    from: TcpStream,
    to: TcpStream,
    faults: LinkFaults,
    seed: u64,
    stop: &Arc<AtomicBool>,
) -> [JoinHandle<()>; 2] {
    let (sender, receiver) = sync_channel(MAX_QUEUED_CHUNKS);
    let (stop, stop_too) = (stop.clone(), stop.clone());
    let rng = Rng::new(seed, "relay", 0);
    let reader = move || read_chunks(&from, &sender, faults, rng, &stop);
    let writer = move || write_chunks(&to, &receiver, faults, &stop_too);
    [std::thread::spawn(reader), std::thread::spawn(writer)]
}

fn read_chunks(
    mut from: &TcpStream,
    sender: &SyncSender<Chunk>,
    faults: LinkFaults,
    mut rng: Rng,
    stop: &AtomicBool,
) {
    let begin = Instant::now();
    let within =
        |limit: Option<u64>| limit.is_none_or(|ms| begin.elapsed() < Duration::from_millis(ms));
    let _ = from.set_read_timeout(Some(Duration::from_millis(20))); // Fails only for zero.
    let mut buffer = vec![0; 16 << 10];
    let mut last = begin;
    while !stop.load(Ordering::Relaxed) {
        if !within(faults.half_close_ms) {
            // Data in flight still arrives; then the receiver reads end of file and may go on
            // writing.
            return;
        }
        if !within(faults.hang_up_ms) {
            break;
        }
        let count = match from.read(&mut buffer) {
            Ok(0) => return,
            Ok(count) => count,
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                continue;
            }
            Err(_) => break,
        };
        let delay = rng.millis(faults.delay_ms / 4, faults.delay_ms);
        last = last.max(Instant::now() + delay);
        if sender.send((last, buffer[..count].to_vec())).is_err() {
            break;
        }
    }
    let _ = from.shutdown(Shutdown::Both); // Fails if the peer has already closed.
}

fn write_chunks(
    mut to: &TcpStream,
    receiver: &Receiver<Chunk>,
    faults: LinkFaults,
    stop: &AtomicBool,
) {
    let _ = to.set_nodelay(true); // Otherwise the kernel would merge small chunks again.
    let _ = to.set_write_timeout(Some(Duration::from_secs(2)));
    while let Ok((due, bytes)) = receiver.recv() {
        while Instant::now() < due && !stop.load(Ordering::Relaxed) {
            let left = due.saturating_duration_since(Instant::now());
            std::thread::sleep(left.min(Duration::from_millis(20)));
        }
        let most = faults
            .bytes_per_second
            .map_or(usize::MAX, |rate| (rate / 50).max(1) as usize);
        for chunk in bytes.chunks(faults.max_chunk_bytes.unwrap_or(usize::MAX).min(most)) {
            if stop.load(Ordering::Relaxed) || to.write_all(chunk).is_err() {
                let _ = to.shutdown(Shutdown::Both); // Fails if the peer has already closed.
                return;
            }
            if let Some(rate) = faults.bytes_per_second {
                std::thread::sleep(Duration::from_secs(1) * chunk.len() as u32 / rate as u32);
            }
        }
    }
    let _ = to.shutdown(Shutdown::Write);
}
