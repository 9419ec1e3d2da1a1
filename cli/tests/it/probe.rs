//! Tests of the argument of `probe`. `tests/deploy` in the root runs it against servers.

use std::io::ErrorKind;
use std::net::TcpListener;

use super::backup::says;

#[test]
fn a_probe_of_a_url_fails_without_a_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    listener.set_nonblocking(true).expect("a socket");
    let addr = listener.local_addr().expect("bound");
    for wrong in [format!("{addr}/readyz"), format!("user@{addr}")] {
        let output = says(&["probe", &wrong], 1);
        assert!(output.contains("is not HOST:PORT"), "{output}");
    }
    let nobody = listener.accept().expect_err("no connection");
    assert_eq!(nobody.kind(), ErrorKind::WouldBlock);
}
