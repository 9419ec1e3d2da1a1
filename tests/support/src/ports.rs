//! Ports for servers with fixed port numbers. They lie below the ephemeral range, so a killed
//! server finds its port free when it restarts.
//!
//! Invariant: on this machine, a block of ports has one holder at a time, which listens on the
//! block's first port while it uses the others. Blocks lie only in odd thousands, so the ports that
//! are 1,000 higher are the holder's too: a Nacos server takes one for gRPC.

use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicU16, Ordering};

const FIRST: u16 = 12_000;
const LAST: u16 = 31_000;
const BLOCK: u16 = 16;

/// A block of ports reserved for this process.
#[derive(Debug)]
pub struct Ports {
    first: u16,
    taken: u16,
    _claim: TcpListener,
}

impl Ports {
    /// Claims a free block.
    pub fn claim() -> Self {
        let is_odd =
            |first: &u16| [*first, first + BLOCK - 1].map(|port| port / 1_000 % 2) == [1, 1];
        let firsts: Vec<u16> = (FIRST..LAST).step_by(BLOCK.into()).filter(is_odd).collect();
        let blocks = firsts.len() as u16;
        // Processes start searching at different places; only the claim guarantees exclusion.
        // So does each claim: a node of an earlier test may still be ending, and dial its peers'
        // ports.
        static CLAIMS: AtomicU16 = AtomicU16::new(0);
        let start = (std::process::id() as u16).wrapping_mul(31);
        let start = start.wrapping_add(CLAIMS.fetch_add(1, Ordering::Relaxed)) % blocks;
        (0..blocks)
            .map(|at| firsts[usize::from((start + at) % blocks)])
            .find_map(|first| {
                let claim = TcpListener::bind(("127.0.0.1", first)).ok()?;
                Some(Self {
                    first,
                    taken: 0,
                    _claim: claim,
                })
            })
            .expect("a free block of ports")
    }

    /// The next port of the block that is free right now.
    pub fn next(&mut self) -> u16 {
        loop {
            self.taken += 1;
            assert!(self.taken < BLOCK, "a block has only {BLOCK} ports");
            let port = self.first + self.taken;
            if let Ok(probe) = TcpListener::bind(("127.0.0.1", port)) {
                // A child that another test has just forked would keep the socket listening.
                let _ = TcpStream::from(OwnedFd::from(probe)).shutdown(Shutdown::Read);
                return port;
            }
        }
    }
}
