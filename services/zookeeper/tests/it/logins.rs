//! Clients log in with SASL and with `addauth`. `tests/clients/run` has the real clients, and
//! Kerberos.

use std::fs;
use std::process::Command;

use md5::{Digest, Md5};
use tempfile::NamedTempFile;
use test_support::zookeeper::{Client, EXISTS, GET_ACL, Packet, Session};

use crate::{NO_AUTH, SUPER_USER, Servers, add_auth, create_for, get, path, who_am_i};

const SASL: i32 = 102;
const AUTH_FAILED: i32 = -115;
const LOGIN_REQUIRED: i32 = -124;

fn write_users(file: &NamedTempFile, users: &str) {
    let text = format!(
        "Server {{\n  org.apache.zookeeper.server.auth.DigestLoginModule required {users};\n}};\n"
    );
    fs::write(file, text).expect("written");
}

fn start(count: usize, more: &str) -> (Servers, NamedTempFile) {
    let file = NamedTempFile::new().expect("a file");
    write_users(
        &file,
        r#"user_bob="b" user_eve="e" user_root="r" user_super="s""#,
    );
    let more = format!(
        "java.security.auth.login.config={}\n{more}",
        file.path().display()
    );
    (Servers::start_with(count, |_| more.clone()), file)
}

fn connect(servers: &Servers, at: usize) -> Client {
    servers.connect(at, Session::default(), 10_000)
}

fn send(client: &mut Client, token: &str) -> (i32, Packet) {
    client
        .call(SASL, Packet::default().text(token))
        .expect("a reply")
}

/// Asks for a challenge, and returns the response to it.
fn respond(client: &mut Client, user: &str, password: &str) -> String {
    let challenge = send(client, "").1.next_text();
    let nonce = challenge.split('"').nth(3).expect("a nonce");
    let hex = |bytes: &[u8]| format!("{:032x}", u128::from_be_bytes(Md5::digest(bytes).into()));
    let secret = Md5::digest(format!("{user}:zk-sasl-md5:{password}"));
    let first = hex(&[&secret, format!(":{nonce}:c").as_bytes()].concat());
    let second = hex(b"AUTHENTICATE:zookeeper/zk-sasl-md5");
    let proof = hex(format!("{first}:{nonce}:00000001:c:auth:{second}").as_bytes());
    format!(
        r#"username="{user}",realm="zk-sasl-md5",nonce="{nonce}",cnonce="c",nc=00000001,qop=auth,digest-uri="zookeeper/zk-sasl-md5",response={proof}"#
    )
}

fn log_in(servers: &Servers, at: usize, user: &str, password: &str) -> Result<Client, i32> {
    let mut client = connect(servers, at);
    let response = respond(&mut client, user, password);
    match send(&mut client, &response).0 {
        0 => Ok(client),
        code => Err(code),
    }
}

#[test]
fn a_user_of_the_jaas_file_owns_its_nodes_on_every_server() {
    let (servers, file) = start(2, "superUser.1=root");
    let mut bob = log_in(&servers, 0, "bob", "b").expect("the password");
    assert_eq!(who_am_i(&mut bob), ["ip:127.0.0.1", "sasl:bob"]);
    assert_eq!(create_for(&mut bob, "/named", ("sasl", "bob")), 0);
    assert_eq!(create_for(&mut bob, "/own", ("auth", "")), 0);
    assert_eq!(create_for(&mut bob, "/other", ("digest", "a:b")), 0);
    let data = || Ok("data".to_owned());
    for (user, of_sasl, other) in [
        ("bob", data(), Err(NO_AUTH)),
        ("eve", Err(NO_AUTH), Err(NO_AUTH)),
        ("super", data(), Err(NO_AUTH)),
        ("root", data(), data()),
    ] {
        let mut client = log_in(&servers, 1, user, &user[..1]).expect(user);
        let read = ["/named", "/own", "/other"].map(|node| get(&mut client, node));
        assert_eq!(read, [of_sasl.clone(), of_sasl, other], "{user}");
    }
    write_users(&file, r#"user_new="n""#);
    servers.until("the file is read again", || {
        log_in(&servers, 0, "new", "n").ok()
    });
    assert_eq!(log_in(&servers, 0, "bob", "b").err(), Some(AUTH_FAILED));
}

#[test]
fn a_wrong_replayed_or_malformed_token_ends_its_connection() {
    let (servers, _file) = start(1, "");
    assert_eq!(log_in(&servers, 0, "bob", "e").err(), Some(AUTH_FAILED));
    servers.until_logged("the password of \"bob\" is wrong");
    let mut bob = connect(&servers, 0);
    let response = respond(&mut bob, "bob", "b");
    assert_eq!(send(&mut bob, &response).0, 0);
    for token in [&response, "", "\0\"=", &"x".repeat(500_000)] {
        let mut client = connect(&servers, 0);
        assert_eq!(send(&mut client, "").0, 0);
        assert_eq!(
            send(&mut client, token),
            (AUTH_FAILED, Packet::default().int(-1))
        );
        client.receive().expect_err("it is closed");
    }
    assert_eq!(who_am_i(&mut bob), ["ip:127.0.0.1", "sasl:bob"]);
}

#[test]
fn a_required_login_comes_before_every_other_request() {
    let exists = |client: &mut Client| {
        client
            .call(EXISTS, path("/").bool(false))
            .expect("a reply")
            .0
    };
    let (mut servers, _file) = start(
        1,
        "sessionRequireClientSASLAuth=true\nallowSaslFailedClients=true",
    );
    let mut client = connect(&servers, 0);
    assert_eq!(add_auth(&mut client, "digest", "a:b"), 0);
    assert_eq!(exists(&mut client), LOGIN_REQUIRED);
    client.receive().expect_err("it is closed");
    assert_eq!(log_in(&servers, 0, "bob", "e").err(), Some(LOGIN_REQUIRED));
    assert_eq!(
        exists(&mut log_in(&servers, 0, "bob", "b").expect("the password")),
        0
    );

    servers.restart_with(0, "sessionRequireClientSASLAuth=false\nenforce.auth.enabled=true\nenforce.auth.schemes=digest");
    assert_eq!(exists(&mut connect(&servers, 0)), LOGIN_REQUIRED);
    let mut client = log_in(&servers, 0, "bob", "e").expect("it may go on");
    assert_eq!(add_auth(&mut client, "digest", "no colon"), 0);
    assert_eq!(who_am_i(&mut client), ["ip:127.0.0.1", "digest:no colon"]);
}

#[test]
fn neither_the_super_user_nor_skip_acl_shows_in_what_is_stored() {
    let mut servers = Servers::start_with(1, |_| SUPER_USER.into());
    let mut client = connect(&servers, 0);
    assert_eq!(add_auth(&mut client, "digest", "super:test"), 0);
    assert_eq!(create_for(&mut client, "/a", ("auth", "")), 0);
    assert_eq!(
        create_for(&mut client, "/b", ("sasl", "bob")),
        -114,
        "SASL is not configured"
    );
    let (_, mut list) = client.call(GET_ACL, path("/a")).expect("a reply");
    assert_eq!(
        (list.next_int(), list.next_int(), list.next_text()),
        (1, 31, "digest".into())
    );
    assert_eq!(get(&mut connect(&servers, 0), "/a"), Err(NO_AUTH));

    servers.restart_with(0, "skipACL=yes");
    let mut client = connect(&servers, 0);
    assert_eq!(create_for(&mut client, "/a/b", ("ip", "10.0.0.1")), 0);
    assert_eq!(get(&mut client, "/a/b"), Ok("data".into()));
    assert_eq!(who_am_i(&mut client), ["ip:127.0.0.1"]);
    // Each server decides on a request by what its entry says.
    servers.restart_with(0, "skipACL=no");
    assert_eq!(get(&mut connect(&servers, 0), "/a/b"), Err(NO_AUTH));
}

#[test]
fn a_jaas_file_that_cannot_be_used_is_named_at_the_start() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("jaas.conf");
    let keytab = "Server { com.sun.security.auth.module.Krb5LoginModule required keyTab=\"/none.keytab\"; };";
    for (text, says) in [
        (None, "jaas.conf: No such file"),
        (
            Some("Server {\n a required user_a=\"b\"\n};"),
            "jaas.conf: line 3",
        ),
        (
            Some("Server { a required; };"),
            "jaas.conf: the section of the server has no user",
        ),
        (Some("Client { a required; };"), "nobody could log in"),
        (
            Some(keytab),
            if cfg!(feature = "kerberos") {
                "the keytab /none.keytab"
            } else {
                "--features kerberos"
            },
        ),
    ] {
        text.into_iter()
            .for_each(|text| fs::write(&file, text).expect("written"));
        let mut server = Command::new(env!("CARGO_BIN_EXE_ringraft-zookeeper"));
        server.env(
            "SERVER_JVMFLAGS",
            format!(
                "-Xmx1g -Djava.security.auth.login.config={}",
                file.display()
            ),
        );
        server.args([
            "-Dzookeeper.sessionRequireClientSASLAuth=true",
            "--listen=127.0.0.1:0",
            "--data",
        ]);
        let output = server.arg(dir.path()).output().expect("it ends");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains(says), "{said}");
    }
}
