//! Tests of the quota for the size of the state.

use serde_json::json;

use crate::grpc;
use crate::servers::{Answer, Servers};

const QUOTA_BYTES: usize = 1 << 20;
const CONTENT_BYTES: usize = 20 << 10;

fn publish(servers: &Servers, name: usize, content: &str) -> Answer {
    let name = name.to_string();
    servers.post(
        0,
        "cs/configs",
        &[("dataId", &name), ("group", "g"), ("content", content)],
    )
}

/// Restarts a server with this limit, and waits until the first server has this quota.
fn set_limit(servers: &mut Servers, at: usize, limit: &'static str, quota_bytes: usize) {
    servers.kill(at);
    servers.variables = vec![("RINGRAFT_MAX_MEMORY", limit)];
    servers.restart(at);
    servers.until("the quota is in force", || {
        servers
            .send(0, "GET", "console/health/readiness", &[], b"")
            .filter(|it| it.status == 200)?;
        let metrics = servers
            .send(0, "GET", "/actuator/prometheus", &[], b"")?
            .text;
        let mut lines = metrics.lines().filter(|it| it.contains("quota_bytes"));
        lines
            .any(|it| it.ends_with(&format!(" {quota_bytes}")))
            .then_some(())
    });
}

#[test]
fn a_full_cluster_refuses_growth_and_does_all_else() {
    let mut servers = Servers::start(2);
    // The limit of another server counts for the one that is asked.
    set_limit(&mut servers, 1, "1mb", QUOTA_BYTES);
    let content = "x".repeat(CONTENT_BYTES);
    let count = (0..100).position(|name| publish(&servers, name, &content).status != 200);
    let count = count.expect("a refusal");
    assert!(
        (45..=QUOTA_BYTES / CONTENT_BYTES + 1).contains(&count),
        "{count}"
    );
    let refused = publish(&servers, 0, &format!("{content}x"));
    assert!(
        refused.status == 429 && refused.text.contains("RINGRAFT_MAX_MEMORY"),
        "{refused:?}"
    );
    for line in [
        "POST /v3/admin/cs/config?dataId=new&groupName=g&content=1",
        "POST cs/configs?dataId=0&group=g&tag=blue&content=1",
        "POST ns/instance?serviceName=s&ip=127.0.0.1&port=1&ephemeral=false",
        "POST ns/service?serviceName=t",
        "POST console/namespaces?customNamespaceId=dev&namespaceName=dev",
    ] {
        let answer = servers.request(0, line, &[]);
        assert!(
            answer.status == 429 && answer.text.contains("quota"),
            "{line}: {answer:?}"
        );
    }
    let client = grpc::connect(&servers, 0);
    let refused = client.call(
        "ConfigPublishRequest",
        json!({"dataId": "new", "group": "g", "content": "1"}),
    );
    assert!(
        refused["message"].to_string().contains("quota"),
        "{refused}"
    );

    // Ephemeral instances have a reserve, which ends too.
    assert!(client.register("s", 2));
    let register = |port| {
        let line = format!(
            "POST ns/instance?serviceName=s&ip=127.0.0.1&port={port}&metadata=a%3D{content}"
        );
        servers.request(0, &line, &[]).status
    };
    assert_eq!(register(10), 200);
    let statuses: Vec<_> = (11..20).map(register).collect();
    assert_eq!(statuses.last(), Some(&429));
    assert_eq!(register(10), 200);

    // Replacements go on, and their history stays within its share.
    let other = "y".repeat(CONTENT_BYTES);
    (0..40).for_each(|_| assert_eq!(publish(&servers, 0, &other).text, "true"));
    let history = servers
        .request(0, "GET cs/history?search=accurate&dataId=0&group=g", &[])
        .json();
    let kept = history["totalCount"].as_u64().expect("a number") as usize;
    assert!(
        (1..=QUOTA_BYTES / 2 / CONTENT_BYTES).contains(&kept),
        "{kept}"
    );
    assert_eq!(
        servers
            .request(0, "GET cs/configs?dataId=0&group=g", &[])
            .text,
        other
    );
    assert_eq!(
        servers
            .post(0, "auth/users/admin", &[("password", "pw")])
            .status,
        200
    );

    for name in 0..10 {
        let line = format!("DELETE cs/configs?dataId={name}&group=g");
        assert_eq!(servers.request(0, &line, &[]).text, "true");
    }
    assert_eq!(publish(&servers, 100, &content.repeat(12)).text, "true");
    assert_eq!(publish(&servers, 101, "1").status, 429);
    set_limit(&mut servers, 1, "2mb", 2 * QUOTA_BYTES);
    assert_eq!(publish(&servers, 101, "1").text, "true");
}

/// The limit is a little above what the allocator would reserve at once.
#[cfg(target_os = "linux")]
#[test]
fn the_log_fits_under_a_limit_of_address_space() {
    let mut servers = Servers::prepare(1);
    servers.address_space = Some(1_170 << 20);
    servers.restart(0);
    servers.leader();
    for round in 0..50 {
        let answer = publish(&servers, 0, &format!("{round:2}").repeat(500_000));
        assert_eq!(answer.status, 200, "{answer:?} in round {round}");
    }
}
