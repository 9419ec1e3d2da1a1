//! The tests that every server passes. Those of the counters themselves are in `tests/it` of the repository.

use test_support::suite::{Places, Program};

test_support::server_suite!(Program {
    executable: env!("CARGO_BIN_EXE_ringraft-counter"),
    arguments,
    bad_request: (b"*x\r\n", "client disconnected: protocol error"),
});

fn arguments(places: &Places) -> Vec<String> {
    let host = places.host;
    let members = (1..).zip(&places.members);
    let members = members
        .map(|(id, (clients, peers))| format!("--members={id}={host}:{peers}/{host}:{clients}"));
    let data = format!("--data={}", places.dir.join("data").display());
    let own = ["serve", "--id=1", "--segment-mib=4", &data].map(String::from);
    own.into_iter()
        .chain(members)
        .chain(places.tls_options())
        .collect()
}
