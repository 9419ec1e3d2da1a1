//! The tool at a host whose release is too old.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;

use net::fuzzing::{OwnedFrame, decode_all};
use serde_json::{Value, json};

use super::backup::says;
use super::fleet::Fleet;

const TOO_OLD: &str = "node 4 is too old (release 0.1.5): upgrade it through release 0.2.0";

fn read_frame(socket: &mut TcpStream) -> io::Result<OwnedFrame> {
    let mut bytes = vec![0; 8];
    socket.read_exact(&mut bytes)?;
    let len = u32::from_le_bytes(*bytes.last_chunk().expect("the length"));
    bytes.resize(8 + len as usize, 0);
    socket.read_exact(&mut bytes[8..])?;
    Ok(decode_all(&bytes, usize::MAX).0.remove(0))
}

/// Serves a connection as node 4 of release 0.1.5, which leads group 0.
fn serve(mut socket: TcpStream) -> io::Result<()> {
    let mut hello = read_frame(&mut socket)?;
    hello.head[24] = 4; // The node's id.
    socket.write_all(&hello.encode(false))?;
    let group = json!({ "group": 0, "role": "leader", "founding": "7" });
    let roster = json!({ "groups": { "revision": 1, "ranges": [[0, 0]] } });
    let host = json!({ "node": 4, "version": "0.1.5", "groups": [group], "roster": roster });
    let status = json!({ "status": host });
    loop {
        let mut message = read_frame(&mut socket)?;
        let request: Value = serde_json::from_slice(&message.body)?;
        assert!(request["command"]["status"].is_object(), "{request}");
        message.body = status.to_string().into();
        socket.write_all(&message.encode(true))?;
    }
}

/// Returns the address of an old host, which runs until the process ends.
fn start_old_host() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let addr = listener.local_addr().expect("bound").to_string();
    thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            thread::spawn(|| serve(socket));
        }
    });
    addr
}

/// A tool that tried again until this timeout would not end in time.
fn assert_refused_at_once(peers: &str, command: &[&str], code: i32) {
    let args = [&["admin", "--peers", peers, "--timeout", "600"], command].concat();
    let output = says(&args, code);
    assert!(output.contains(TOO_OLD), "{output}");
}

#[test]
fn a_host_before_0_2_0_is_named_at_once() {
    let old = start_old_host();
    for command in ["status", "snapshot", "rebalance-replicas"] {
        assert_refused_at_once(&old, &[command], 2);
    }
}

#[test]
fn a_host_before_0_2_0_gets_no_replicas() {
    let fleet = Fleet::new(1, 1, |_| vec![1]);
    let add = format!("4={}", start_old_host());
    assert_refused_at_once(&fleet.addr(1), &["rebalance-replicas", "--add", &add], 1);
}
