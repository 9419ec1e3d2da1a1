//! The tests that every server passes.

use std::fs;

use test_support::suite::{Places, Program};

test_support::server_suite!(Program {
    executable: env!("CARGO_BIN_EXE_ringraft-zookeeper"),
    arguments,
    bad_request: (&[1, 0, 0, 0], "longer than jute.maxbuffer"),
    set_timing: |command, ms, bytes, kept| {
        command.arg(format!("-Dzookeeper.electionTimeoutMs={ms}"));
        command.arg(format!("-Dzookeeper.snapshotBytesPerSecond={bytes}"));
        command.arg(format!("-Dzookeeper.catchUpBytes={kept}"));
    },
});

fn arguments(places: &Places) -> Vec<String> {
    let (dir, port) = (places.dir.display(), places.members[0].0);
    let mut text = format!("dataDir={dir}\nadmin.enableServer=false\n");
    for (id, (_, peers)) in (1..).zip(&places.members) {
        text += &format!("server.{id}={}:{peers}:1\n", places.host);
    }
    text += &match &places.tls {
        None => format!("clientPort={port}\nclientPortAddress=127.0.0.1\n"),
        Some((own, authority)) => format!(
            "secureClientPort={port}\nsecureClientPortAddress=127.0.0.1\nssl.clientAuth=none\nssl.keyStore.location={own}\n\
             sslQuorum=true\nssl.quorum.keyStore.location={own}\nssl.quorum.trustStore.location={authority}\n"
        ),
    };
    fs::write(places.dir.join("myid"), "1").expect("written");
    fs::write(places.dir.join("zoo.cfg"), text).expect("written");
    vec![format!("{dir}/zoo.cfg")]
}
