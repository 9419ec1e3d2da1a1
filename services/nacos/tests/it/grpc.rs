//! Tests of gRPC clients, beside HTTP clients.

use std::assert_matches;
use std::net::TcpListener;

use serde_json::{Value, json};
use test_support::grpc::{Client, ports_in};
use test_support::processes::DEADLINE;

use crate::access;
use crate::servers::Servers;

/// The MD5 digest of `1`.
const MD5_OF_1: &str = "c4ca4238a0b923820dcc509a6f75849b";

pub(crate) fn address(servers: &Servers, at: usize) -> String {
    format!("127.0.0.1:{}", servers.port(at) + 1_000)
}

pub(crate) fn connect(servers: &Servers, at: usize) -> Client {
    servers.until("a client connects", || {
        Client::connect(&address(servers, at), DEADLINE)
    })
}

/// Waits until the servers have found out that all of them apply the commands for gRPC.
pub(crate) fn start(count: usize) -> Servers {
    let servers = Servers::start(count);
    for at in 0..count {
        let client = connect(&servers, at);
        servers.until("the cluster has its version", || {
            lock(&client, "RELEASE").as_bool()
        });
    }
    servers
}

fn lock(client: &Client, operation: &str) -> Value {
    let request = json!({"lockOperationEnum": operation, "lockInstance": {"key": "k", "expiredTime": 600_000}});
    client.call("LockOperationRequest", request)["result"].clone()
}

fn config(data_id: &str, more: Value) -> Value {
    let mut request = json!({"dataId": data_id, "group": "g", "tenant": "public"});
    for (name, value) in more.as_object().into_iter().flatten() {
        request[name] = value.clone();
    }
    request
}

fn publish_by_http(servers: &Servers, at: usize, data_id: &str, content: &str) {
    let form = [("dataId", data_id), ("group", "g"), ("content", content)];
    assert_eq!(servers.post(at, "cs/configs", &form).text, "true");
}

fn until_ports(servers: &Servers, client: &Client, expected: &[u64]) {
    let what = format!("the service has the ports {expected:?}");
    servers.until(&what, || client.ports("s").filter(|it| it == expected));
}

#[test]
fn both_protocols_see_the_same_configurations() {
    let servers = start(1);
    let mut client = connect(&servers, 0);
    let missing = client.call("ConfigQueryRequest", config("a", json!({})));
    assert_eq!(
        (&missing["@"], &missing["errorCode"]),
        (&json!("ConfigQueryResponse"), &json!(300))
    );
    let listen = json!({"listen": true, "configListenContexts": [config("a", json!({"md5": ""})), config("b", json!({"md5": MD5_OF_1}))]});
    let changed = client.call("ConfigBatchListenRequest", listen);
    assert_eq!(changed["changedConfigs"], json!([config("b", json!({}))]));

    publish_by_http(&servers, 0, "a", "1");
    let push = client.next_push().expect("a push");
    assert_eq!(
        (&push["dataId"], &push["tenant"]),
        (&json!("a"), &json!("public"))
    );
    assert_eq!(
        client.call("ConfigQueryRequest", config("a", json!({})))["md5"],
        MD5_OF_1
    );
    let key = [("dataId", "a"), ("group", "g")];
    let listeners = servers.get(0, "cs/configs/listener", &key).json();
    assert_eq!(
        listeners["lisentersGroupkeyStatus"],
        json!({"127.0.0.1": MD5_OF_1})
    );

    let more = json!({"type": "yaml", "encryptedDataKey": "key", "tag": null});
    let publish = config(
        "a",
        json!({"content": "2", "casMd5": MD5_OF_1, "additionMap": more}),
    );
    assert_eq!(
        client.call("ConfigPublishRequest", publish.clone())["success"],
        true
    );
    let refused = client.call("ConfigPublishRequest", publish);
    assert_eq!(
        (&refused["@"], &refused["errorCode"]),
        (&json!("ConfigPublishResponse"), &json!(500))
    );
    assert_eq!(servers.get(0, "cs/configs", &key).text, "2");
    let read = client.call("ConfigQueryRequest", config("a", json!({})));
    assert_eq!(
        (&read["contentType"], &read["encryptedDataKey"]),
        (&json!("yaml"), &json!("key"))
    );

    let beta = config(
        "a",
        json!({"content": "3", "additionMap": {"betaIps": "127.0.0.1"}}),
    );
    client.call("ConfigPublishRequest", beta);
    assert_eq!(
        client.call("ConfigQueryRequest", config("a", json!({})))["beta"],
        true
    );
    publish_by_http(&servers, 0, "b", "1");
    client.call("ConfigRemoveRequest", config("b", json!({})));
    assert_eq!(
        servers
            .get(0, "cs/configs", &[("dataId", "b"), ("group", "g")])
            .status,
        404
    );
}

#[test]
fn instances_go_with_their_connection_and_subscribers_are_told() {
    let servers = start(1);
    let (owner, mut subscriber) = (connect(&servers, 0), connect(&servers, 0));
    let first = subscriber.call(
        "SubscribeServiceRequest",
        json!({"serviceName": "s", "subscribe": true}),
    );
    assert_eq!(ports_in(&first), Some(vec![]));
    assert!(owner.register("s", 1) && owner.register("s", 2));
    let push = subscriber.until_push(|push| ports_in(push) == Some(vec![2]));
    let time = |message: &Value| message["serviceInfo"]["lastRefTime"].as_u64();
    assert!(time(&first) < time(&push));
    let service = [("serviceName", "s")];
    assert_eq!(
        servers.get(0, "ns/instance/list", &service).json()["hosts"][0]["port"],
        2
    );
    assert_eq!(
        servers.get(0, "ns/service/subscribers", &service).json()["subscribers"][0]["app"],
        "shop"
    );

    let instances = [3, 4]
        .map(|port| json!({"ip": "127.0.0.1", "port": port, "instanceId": format!("id{port}")}));
    let batch =
        json!({"serviceName": "s", "type": "batchRegisterInstance", "instances": instances});
    assert_eq!(owner.call("BatchInstanceRequest", batch)["success"], true);
    let push = subscriber.until_push(|push| ports_in(push) == Some(vec![3, 4]));
    assert_eq!(push["serviceInfo"]["hosts"][0]["instanceId"], "id3");
    // The servers check its port, at which this one listens.
    let port = servers.port(0);
    let kept = json!({"serviceName": "s", "type": "registerInstance", "instance": {"ip": "127.0.0.1", "port": port, "ephemeral": false}});
    assert_eq!(
        owner.call("PersistentInstanceRequest", kept)["success"],
        true
    );
    drop(owner);
    subscriber.until_push(|push| ports_in(push) == Some(vec![port.into()]));
    let list = subscriber.call(
        "ServiceListRequest",
        json!({"namespace": "", "pageNo": 1, "pageSize": 5}),
    );
    assert_eq!(
        (&list["count"], &list["serviceNames"]),
        (&json!(1), &json!(["s"]))
    );
}

#[test]
fn operators_see_the_connections() {
    let servers = start(1);
    let client = connect(&servers, 0);
    let id = client.call("ServerCheckRequest", json!({}))["connectionId"].clone();
    assert!(client.register("s", 1));
    client.call(
        "SubscribeServiceRequest",
        json!({"serviceName": "t", "subscribe": true}),
    );
    let id = id.as_str().expect("an id");
    let get = |path: &str| {
        let url = format!("http://127.0.0.1:{}/nacos/{path}", servers.port(0));
        let text = ureq::get(url)
            .call()
            .expect("an answer")
            .into_body()
            .read_to_string();
        serde_json::from_str::<Value>(&text.expect("a text")).expect("JSON")
    };
    assert_eq!(
        get("v2/core/loader/current")[id]["metaInfo"]["appName"],
        "shop"
    );
    assert!(
        get("v2/ns/client/list")["data"]
            .as_array()
            .expect("a list")
            .contains(&id.into())
    );
    for (path, pointer, expected) in [
        (format!("?clientId={id}"), "/version", "test"),
        (
            format!("/publish/list?clientId={id}"),
            "/0/publisherInfo/ip",
            "127.0.0.1",
        ),
        (
            format!("/subscribe/list?clientId={id}"),
            "/0/serviceName",
            "t",
        ),
        (
            "/service/publisher/list?serviceName=s".into(),
            "/0/clientId",
            id,
        ),
        (
            "/service/subscriber/list?serviceName=t".into(),
            "/0/clientId",
            id,
        ),
    ] {
        let answer = get(&format!("v3/admin/ns/client{path}"));
        assert_eq!(
            answer["data"].pointer(pointer),
            Some(&expected.into()),
            "{answer}"
        );
    }
}

#[test]
fn instances_outlast_their_server_and_a_lost_majority() {
    let mut servers = start(3);
    let leader = servers.leader();
    let [second, third] = [1, 2].map(|more| (leader + more) % 3);
    let (lost, moved) = (connect(&servers, leader), connect(&servers, second));
    let reader = connect(&servers, third);
    servers.until("it is registered", || lost.register("s", 1).then_some(()));
    until_ports(&servers, &reader, &[1]);
    servers.kill(leader);
    servers.until("it is registered again", || {
        moved.register("s", 1).then_some(())
    });
    // This one is the server's to repeat: the client goes on without an answer.
    servers.kill(second);
    let request = json!({"serviceName": "s", "type": "registerInstance", "instance": {"ip": "127.0.0.1", "port": 2}});
    assert_eq!(reader.call("InstanceRequest", request)["errorCode"], 500);
    assert_eq!(connect(&servers, third).ports("s"), Some(vec![1]));
    servers.restart(second);
    let observer = connect(&servers, second);
    servers.until("the registration is made after all", || {
        // On a slow machine the server has sent the client away by now.
        let ports = observer.ports("s")?;
        (ports.contains(&2) || reader.is_closed()).then_some(())
    });
}

#[test]
fn two_of_three_new_servers_take_every_command() {
    let mut servers = Servers::prepare(3);
    servers.variables = vec![("RINGRAFT_FOUND_WITH_ALL", "false")];
    (0..2).for_each(|at| servers.restart(at));
    let client = connect(&servers, 0);
    servers.until("a registration", || client.register("s", 1).then_some(()));
}

#[test]
fn a_fuzzy_watch_follows_the_names_that_match() {
    let servers = start(1);
    publish_by_http(&servers, 0, "a1", "1");
    let mut client = connect(&servers, 0);
    let watch =
        json!({"groupKeyPattern": "public>>g>>a*", "watchType": "WATCH", "initializing": true});
    assert_eq!(
        client.call("ConfigFuzzyWatchRequest", watch)["success"],
        true
    );
    let first = client.next_push().expect("a push");
    assert_eq!(
        first["contexts"],
        json!([{"groupKey": "a1+g+public", "changedType": "ADD_CONFIG"}])
    );
    assert_eq!(
        client.next_push().expect("a push")["syncType"],
        "FINISH_FUZZY_WATCH_INIT_NOTIFY"
    );
    publish_by_http(&servers, 0, "b", "1");
    for (content, change) in [
        ("1", "ADD_CONFIG"),
        ("2", "CONFIG_CHANGED"),
        ("", "DELETE_CONFIG"),
    ] {
        match content {
            "" => drop(client.call("ConfigRemoveRequest", config("a2", json!({})))),
            content => publish_by_http(&servers, 0, "a2", content),
        }
        let push = client.next_push().expect("a push");
        assert_eq!(
            (&push["groupKey"], &push["changeType"]),
            (&json!("a2+g+public"), &json!(change))
        );
    }
    let watch = json!({"groupKeyPattern": "public>>*>>*", "watchType": "WATCH", "receivedGroupKeys": ["public@@g@@gone"]});
    client.call("NamingFuzzyWatchRequest", watch);
    assert_eq!(
        client.next_push().expect("a push")["changedType"],
        "DELETE_SERVICE"
    );
    assert!(client.register("s", 1));
    assert_eq!(
        client.next_push().expect("a push")["serviceKey"],
        "public@@DEFAULT_GROUP@@s"
    );
}

#[test]
fn a_lock_outlasts_its_connection_and_a_restart() {
    let mut servers = start(1);
    assert_eq!(lock(&connect(&servers, 0), "ACQUIRE"), true);
    servers.kill(0);
    servers.restart(0);
    let client = connect(&servers, 0);
    let results = ["ACQUIRE", "RELEASE", "ACQUIRE"].map(|operation| lock(&client, operation));
    assert_eq!(results, [false, true, true]);
}

#[test]
fn each_request_needs_a_token_and_its_permission() {
    let servers = access::start(1);
    servers.post(0, "auth/users/admin", &[("password", "pw")]);
    let admin = access::token(&servers, 0, "nacos", "pw");
    let administer = |path, form: &[(&str, &str)]| {
        let answer = servers.post(0, path, &[form, &[("accessToken", &admin)]].concat());
        assert_eq!(answer.status, 200, "{answer:?}");
    };
    administer("auth/users", &[("username", "ann"), ("password", "pw")]);
    administer("auth/roles", &[("username", "ann"), ("role", "r")]);
    let instance = json!({"ip": "127.0.0.1", "port": servers.port(0)});
    let naming = json!({"serviceName": "s", "groupName": "g", "type": "registerInstance", "instance": instance, "subscribe": true});
    let batch = json!({"serviceName": "s", "groupName": "g", "type": "batchRegisterInstance", "instances": [instance]});
    let watch = json!({"groupKeyPattern": "public>>g>>*", "watchType": "WATCH"});
    let requests = [
        ("r", "ConfigQueryRequest", config("a", json!({}))),
        (
            "r",
            "ConfigBatchListenRequest",
            json!({"configListenContexts": [config("a", json!({}))]}),
        ),
        ("r", "ConfigFuzzyWatchRequest", watch.clone()),
        ("r", "NamingFuzzyWatchRequest", watch),
        ("r", "ServiceQueryRequest", naming.clone()),
        ("r", "SubscribeServiceRequest", naming.clone()),
        ("r", "ServiceListRequest", naming.clone()),
        (
            "w",
            "ConfigPublishRequest",
            config("a", json!({"content": "1"})),
        ),
        ("w", "ConfigRemoveRequest", config("a", json!({}))),
        ("w", "InstanceRequest", naming.clone()),
        ("w", "BatchInstanceRequest", batch),
        ("w", "PersistentInstanceRequest", naming),
    ];
    let check = |client: &Client, allowed: &str| {
        for (action, kind, request) in &requests {
            let answer = client.call(kind, request.clone());
            assert_eq!(
                answer["errorCode"] != 403,
                allowed.contains(action),
                "{kind}: {answer}"
            );
            assert_ne!(answer["@"], "ErrorResponse");
        }
    };
    let mut client = connect(&servers, 0);
    for token in [None, Some("a.b.c".into())] {
        client.token = token;
        check(&client, "");
        assert_eq!(
            client.call("LockOperationRequest", json!({}))["errorCode"],
            403
        );
        assert_eq!(
            client.call("HealthCheckRequest", json!({}))["success"],
            true
        );
    }
    client.token = Some(access::token(&servers, 0, "ann", "pw"));
    for (resource, action, allowed) in [
        (":other:*", "rw", ""),
        (":g:*", "r", "r"),
        (":g:*", "w", "rw"),
    ] {
        administer(
            "auth/permissions",
            &[("role", "r"), ("resource", resource), ("action", action)],
        );
        check(&client, allowed);
    }
    let list = ureq::get(format!(
        "http://127.0.0.1:{}/nacos/v2/ns/client/list",
        servers.port(0)
    ))
    .call();
    assert_matches!(list, Err(ureq::Error::StatusCode(403)));
}

#[test]
fn a_server_whose_port_for_grpc_is_taken_serves_http_and_is_ready_once_it_is_free() {
    let mut servers = Servers::prepare(1);
    let taken = TcpListener::bind(address(&servers, 0)).expect("a free port");
    let mut ports = test_support::ports::Ports::claim();
    let metrics = format!("127.0.0.1:{}", ports.next());
    servers.restart_with(0, &["--metrics", &metrics]);
    servers.leader();
    publish_by_http(&servers, 0, "a", "1");
    servers.until("the warning", || servers.log("gRPC is not served"));
    let probes = || {
        let own = ureq::get(format!("http://{metrics}/readyz")).call().is_ok();
        [
            own,
            servers.get(0, "console/health/readiness", &[]).status == 200,
        ]
    };
    assert_eq!(probes(), [false; 2]);
    drop(taken);
    connect(&servers, 0);
    servers.until("it is ready", || (probes() == [true; 2]).then_some(()));
}
