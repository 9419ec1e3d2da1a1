//! A proxy on loopback that delays or loses bytes, and cuts its connections, when a test says so.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use super::raw::hello;
use crate::api::listen;

pub(super) struct Relay {
    pub(super) addr: SocketAddr,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
pub(super) struct State {
    /// The time for each read.
    pub(super) delay: Duration,
    /// The next bytes that contain these are lost, and their connection ends.
    pub(super) loses: Option<Vec<u8>>,
    /// The hellos are changed, so that both sides speak version 1.
    pub(super) is_old: bool,
    sockets: Vec<TcpStream>,
    is_closed: bool,
}

impl Relay {
    pub(super) fn to(target: SocketAddr) -> Self {
        let (listener, addr) = listen();
        let relay = Self {
            addr: addr.parse().expect("an address"),
            state: Arc::default(),
        };
        let state = relay.state.clone();
        thread::spawn(move || {
            for one in listener
                .incoming()
                .flatten()
                .take_while(|_| !lock(&state).is_closed)
            {
                let Ok(other) = TcpStream::connect(target) else {
                    continue;
                };
                let copy = |socket: &TcpStream| socket.try_clone().expect("a descriptor");
                let mut locked = lock(&state);
                locked.sockets.retain(|socket| socket.peer_addr().is_ok());
                locked.sockets.push(copy(&one));
                for (from, to) in [(copy(&one), copy(&other)), (other, one)] {
                    let state = state.clone();
                    thread::spawn(move || carry(from, to, &state));
                }
            }
        });
        relay
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    pub(super) fn cut(&self) {
        for socket in self.state().sockets.drain(..) {
            drop(socket.shutdown(Shutdown::Both));
        }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.state().is_closed = true;
        self.cut();
        drop(TcpStream::connect(self.addr)); // Ends the wait for a connection.
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().expect("no panic with the lock")
}

fn carry(mut from: TcpStream, mut to: TcpStream, state: &Mutex<State>) {
    drop(to.set_nodelay(true));
    let (mut buffer, mut is_first) = (vec![0; 64 << 10], true);
    while let Ok(len @ 1..) = from.read(&mut buffer) {
        let (bytes, mut state) = (&mut buffer[..len], lock(state));
        if state
            .loses
            .take_if(|text| bytes.windows(text.len()).any(|it| it == *text))
            .is_some()
        {
            break;
        }
        if std::mem::take(&mut is_first) && state.is_old {
            let bytes = &mut bytes[..hello(1, 1).len()];
            let mut frame = net::fuzzing::decode_all(bytes, usize::MAX).0.remove(0);
            frame.head[b"RINGRAFT".len()] = 1;
            bytes.copy_from_slice(&frame.encode(false));
        }
        let delay = state.delay;
        drop(state);
        thread::sleep(delay);
        if to.write_all(bytes).is_err() {
            break;
        }
    }
    drop((from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both)));
}
