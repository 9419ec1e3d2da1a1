//! Tests of the counter server's read modes, and of leases across a pause of the process.

use redis::Value;
use test_support::counters::{Cluster, Outcome, ask_line, bulk, incr};

use crate::until_some;

const MODES: [&str; 6] = ["index", "lease", "log", "stale 0", "stale 60000", "stale"];

#[test]
fn every_read_mode_returns_what_it_promises() {
    let mut cluster = Cluster::prepare(3);
    for id in cluster.ids() {
        cluster.set_args(id, &["--lease"]);
        cluster.start_node(id);
    }
    let leader = cluster.until_leader();
    for id in cluster.ids() {
        let mut client = cluster.client(id);
        assert_eq!(ask_line(&mut client, "READMODE"), Ok(bulk("index")));
        for mode in MODES {
            assert_eq!(
                ask_line(&mut client, &format!("READMODE {mode}")),
                Ok(Value::Okay)
            );
            assert_eq!(ask_line(&mut client, "READMODE"), Ok(bulk(mode)));
            let key = mode.replace(' ', "-");
            let value = cluster.incr(leader, &key);
            let right = |value: i64| Ok(bulk(&value.to_string()));
            if mode.starts_with("stale") && mode != "stale 0" {
                until_some("a stale read returns the new value", || {
                    (ask_line(&mut client, &format!("GET {key}")) == right(value)).then_some(())
                });
            } else {
                // An error means that the leader changed, which can happen on a slow machine.
                let seen = until_some("the read is answered", || {
                    ask_line(&mut client, &format!("GET {key}")).ok()
                });
                assert_eq!(Ok(seen), right(value), "READMODE {mode} on server {id}");
            }
        }
        for wrong in ["READMODE fast", "READMODE lease 5", "READMODE stale x"] {
            assert!(ask_line(&mut client, wrong).is_err(), "{wrong}");
        }
        assert_eq!(
            ask_line(&mut client, "READMODE"),
            Ok(bulk("stale")),
            "an invalid mode changed it"
        );
    }
}

/// While the leader is paused, another one is elected and acknowledges increments. A client then
/// sends the paused leader a read; after it resumes, it must not answer by its expired lease.
#[test]
fn a_lease_does_not_outlast_a_pause() {
    let mut cluster = Cluster::prepare(3);
    for id in cluster.ids() {
        let threads = ["per-stage", "shared", "auto"][id - 1];
        cluster.set_args(id, &["--lease", "--threads", threads]);
        cluster.start_node(id);
    }
    for iteration in 0..4 {
        let old = cluster.until_leader();
        let mut client = cluster.client(old);
        assert_eq!(ask_line(&mut client, "READMODE lease"), Ok(Value::Okay));
        let before = cluster.incr(old, "a");
        assert_eq!(
            ask_line(&mut client, "GET a"),
            Ok(bulk(&before.to_string()))
        );

        cluster.pause(old);
        let others: Vec<usize> = cluster.ids().filter(|&id| id != old).collect();
        let new = cluster.until_leader_of(&others);
        let mut at_new = cluster.client(new);
        let after = until_some("the other servers count on", || {
            match incr(&mut at_new, "a") {
                Outcome::Done(value) => Some(value),
                _ => None,
            }
        });
        client
            .send_packed_command(&redis::cmd("GET").arg("a").get_packed_command())
            .expect("sent");
        cluster.resume(old);
        let seen = client.recv_response();
        let right = |seen: &Value| matches!(seen, Value::BulkString(text) if text == after.to_string().as_bytes());
        match seen {
            Ok(seen) => assert!(right(&seen), "round {iteration}: {seen:?} after {after}"),
            Err(error) => assert!(error.to_string().contains("TRYAGAIN"), "{error}"),
        }
    }
}
