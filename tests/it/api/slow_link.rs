//! A slow link on loopback: a proxy that delays, throttles and counts the bytes of its connections.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

/// The bytes of a second pass in so many packets.
const PACKETS_PER_SECOND: usize = 50;

pub(super) struct SlowLink {
    pub(super) addr: SocketAddr,
    counts: Arc<Counts>,
}

#[derive(Default)]
struct Counts {
    connections: AtomicUsize,
    request_bytes: AtomicUsize,
    is_closed: AtomicBool,
}

impl SlowLink {
    /// Each direction of each connection carries `rate` bytes a second.
    pub(super) fn to(target: SocketAddr, rate: usize, round_trip: Duration) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let link = Self {
            addr: listener.local_addr().expect("it is bound"),
            counts: Arc::default(),
        };
        let counts = link.counts.clone();
        thread::spawn(move || -> io::Result<()> {
            for client in listener
                .incoming()
                .take_while(|_| !counts.is_closed.load(SeqCst))
            {
                let (client, node) = (client?, TcpStream::connect(target)?);
                counts.connections.fetch_add(1, SeqCst);
                let counts = counts.clone();
                let count = move |bytes| _ = counts.request_bytes.fetch_add(bytes, SeqCst);
                carry(
                    client.try_clone()?,
                    node.try_clone()?,
                    rate,
                    round_trip / 2,
                    count,
                );
                carry(node, client, rate, round_trip / 2, drop);
            }
            Ok(())
        });
        link
    }

    pub(super) fn connections(&self) -> usize {
        self.counts.connections.load(SeqCst)
    }

    /// The bytes that it has taken from clients.
    pub(super) fn request_bytes(&self) -> usize {
        self.counts.request_bytes.load(SeqCst)
    }
}

impl Drop for SlowLink {
    fn drop(&mut self) {
        self.counts.is_closed.store(true, SeqCst);
        drop(TcpStream::connect(self.addr)); // Ends the wait for a connection.
    }
}

/// Carries one direction until either side closes it.
fn carry(
    mut from: TcpStream,
    mut to: TcpStream,
    rate: usize,
    delay: Duration,
    count: impl Fn(usize) + Send + 'static,
) {
    let (packets, arriving) = mpsc::sync_channel(1024);
    thread::spawn(move || {
        let mut packet = vec![0; rate.div_ceil(PACKETS_PER_SECOND)];
        while let Ok(bytes @ 1..) = from.read(&mut packet) {
            count(bytes);
            thread::sleep(Duration::from_secs_f64(bytes as f64 / rate as f64));
            if packets
                .send((Instant::now() + delay, packet[..bytes].to_vec()))
                .is_err()
            {
                break;
            }
        }
    });
    thread::spawn(move || -> io::Result<()> {
        to.set_nodelay(true)?;
        for (arrival, packet) in arriving {
            thread::sleep(arrival.saturating_duration_since(Instant::now()));
            to.write_all(&packet)?;
        }
        to.shutdown(Shutdown::Both)
    });
}
