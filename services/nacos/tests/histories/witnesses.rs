//! The clients of a stall (`test_support::stalls`): an instance that sends beats, listeners and a
//! subscriber, and a consumer that looks for the instance.

use std::thread::sleep;
use std::time::Duration;

use serde_json::{Value, json};
use test_support::grpc::{Client, ports_in};
use test_support::network::{CLIENT_PORT, addr};
use test_support::servers::SERVERS;
use test_support::stalls::{Cast, Observer, Outcome, Witness};
use ureq::Agent;
use ureq::http::Request;

/// The defaults of Nacos's clients.
const BEAT_INTERVAL: Duration = Duration::from_secs(5);
const MAX_WAIT: Duration = Duration::from_secs(3);

/// The text of a successful answer.
fn send(server: usize, method: &str, path: &str) -> Option<String> {
    // Long polls and changes take longer.
    let max_wait = MAX_WAIT * if method == "POST" { 5 } else { 1 };
    let agent: Agent = Agent::config_builder()
        .timeout_global(Some(max_wait))
        .build()
        .into();
    let uri = format!("http://{}:{CLIENT_PORT}/nacos/v1/{path}", addr(server));
    let request = Request::builder()
        .method(method)
        .uri(uri)
        .header("Long-Pulling-Timeout", "10000")
        .body(());
    agent
        .run(request.expect("a valid request"))
        .ok()?
        .into_body()
        .read_to_string()
        .ok()
}

fn beat(mut server: usize, instance: String) -> Witness {
    Box::new(move || {
        if send(server, "PUT", &format!("ns/instance/beat?{instance}")).is_some() {
            sleep(BEAT_INTERVAL);
            return None;
        }
        server = server % SERVERS + 1;
        sleep(Duration::from_millis(100));
        Some(Outcome::SentAway)
    })
}

fn poll(server: usize, name: &str) -> Witness {
    let path = format!("cs/configs/listener?Listening-Configs={name}%02G%02%01");
    Box::new(move || match send(server, "POST", &path) {
        Some(changed) => (!changed.trim().is_empty()).then_some(Outcome::Heard),
        None => Some(Outcome::SentAway),
    })
}

fn await_push(
    server: usize,
    kind: &str,
    request: Value,
    is_change: fn(&Value) -> bool,
) -> Option<Witness> {
    let mut client = Client::connect(
        &format!("{}:{}", addr(server), CLIENT_PORT + 1000),
        MAX_WAIT,
    )?;
    client
        .try_call(kind, request)
        .filter(|it| it["success"] == true)?;
    Some(Box::new(move || {
        if let Some(push) = client.next_push() {
            let ack = json!({"requestId": push["requestId"]}).to_string();
            client.write(client.encode("NotifySubscriberResponse", &ack), false);
            return is_change(&push).then_some(Outcome::Heard);
        }
        let health = client.try_call("HealthCheckRequest", json!({}));
        health
            .is_none_or(|it| it["success"] != true)
            .then_some(Outcome::SentAway)
    }))
}

pub(crate) struct Consumer {
    server: usize,
    name: String,
}

impl Consumer {
    fn finds_instance(&self) -> Option<bool> {
        let list = send(
            self.server,
            "GET",
            &format!(
                "ns/catalog/instances?serviceName={}&clusterName=DEFAULT&pageNo=1&pageSize=9",
                self.name
            ),
        )?;
        Some(list.contains(r#""healthy":true"#))
    }
}

impl Observer for Consumer {
    fn leader() -> Option<usize> {
        for server in 1..=SERVERS {
            send(server, "GET", "console/health/readiness")?;
        }
        let leader = send(1, "GET", "ns/raft/leader")?;
        (1..=SERVERS).find(|server| leader.contains(&addr(*server)))
    }

    fn cast(victim: usize, name: &str) -> Option<Cast<Self>> {
        let observer = Self {
            server: victim % SERVERS + 1,
            name: name.into(),
        };
        let instance = format!("serviceName={name}&ip=127.0.0.1&port=1");
        for server in [observer.server, victim] {
            send(server, "POST", &format!("ns/instance?{instance}"))?;
        }
        assert!(observer.finds_instance()?);
        let listen = json!({"listen": true, "configListenContexts": [{"dataId": name, "group": "G", "md5": ""}]});
        let listener = await_push(victim, "ConfigBatchListenRequest", listen, |push| {
            push["@"] == "ConfigChangeNotifyRequest"
        })?;
        let subscribe = json!({"serviceName": format!("{name}-awaited"), "subscribe": true});
        let subscriber = await_push(victim, "SubscribeServiceRequest", subscribe, |push| {
            ports_in(push) == Some(vec![2])
        })?;
        Some(Cast {
            holder: beat(victim, instance),
            waiters: vec![
                ("long poll", poll(victim, name)),
                ("listener", listener),
                ("subscriber", subscriber),
            ],
            observer,
        })
    }

    fn write(&mut self, is_awaited: bool) -> bool {
        let post = |path: String| send(self.server, "POST", &path).is_some();
        let name = if is_awaited { &self.name } else { "load" };
        let instance = format!("ns/instance?serviceName={name}-awaited&ip=127.0.0.1&port=2");
        post(format!(
            "cs/configs?dataId={name}&group=G&content={}",
            "x".repeat(6000)
        )) && (!is_awaited || post(instance))
    }

    fn find_loss(&mut self) -> Option<String> {
        (!self.finds_instance()?).then(|| "an instance that sends beats has expired".into())
    }
}
