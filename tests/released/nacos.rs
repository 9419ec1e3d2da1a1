//! The Nacos server, and a client of it.

use std::path::Path;
use std::process::Command;

use serde_json::{Map, Value, json};
use test_support::grpc;
use test_support::processes::{DEADLINE, Processes};
use ureq::Agent;
use ureq::http::Request;

use crate::cluster::{Nodes, Outcome, Server};
use crate::release::Build;

/// The requests of a round, for which `#` stands. No instance is checked or expires, so none
/// changes by itself.
const CHANGES: &str = r#"
POST console/namespaces?customNamespaceId=space#&namespaceName=Space&namespaceDesc=first
PUT console/namespaces?namespace=space1&namespaceShowName=Renamed#&namespaceDesc=edited
POST console/namespaces?customNamespaceId=gone&namespaceName=Gone
DELETE console/namespaces?namespaceId=gone
POST cs/configs?dataId=shop#.yaml&group=g&content=open:+true&type=yaml&appName=shop&desc=text&config_tags=a,b
POST cs/configs?dataId=shop1.yaml&group=g&content=round:+#&type=yaml
POST cs/configs?dataId=shop#.yaml&group=g&content=tagged&tag=blue
POST cs/configs?dataId=beta#&group=g&content=for+all
POST cs/configs?dataId=beta#&group=g&content=for+some betaIps:127.0.0.9
POST cs/configs?dataId=other&group=g&tenant=space#&content=elsewhere
POST cs/configs?clone=true&tenant=space# [{"cfgId":"1","dataId":"copy","group":""}]
POST cs/configs?dataId=removed#&group=g&content=soon+gone
DELETE cs/configs?dataId=removed#&group=g
POST ns/service?serviceName=orders#&protectThreshold=0.3&metadata=team%3Da
PUT ns/service?serviceName=orders1&protectThreshold=0.#&metadata=team%3Db#
PUT ns/cluster?serviceName=orders#&clusterName=c&checkPort=9&useInstancePort4Check=false&healthChecker=%7B%22type%22:%22NONE%22%7D
POST ns/instance?serviceName=orders#&clusterName=c&ip=127.0.0.1&port=1&ephemeral=false&weight=2&metadata=zone%3Dx
POST ns/instance?serviceName=orders#&clusterName=c&ip=127.0.0.1&port=2&ephemeral=false
POST ns/instance?serviceName=orders#&clusterName=c&ip=127.0.0.1&port=3&ephemeral=false
PATCH ns/instance?serviceName=orders1&clusterName=c&ip=127.0.0.1&port=1&ephemeral=false&weight=1#
PUT ns/health/instance?serviceName=orders#&clusterName=c&ip=127.0.0.1&port=2&healthy=false
DELETE ns/instance?serviceName=orders#&clusterName=c&ip=127.0.0.1&port=3&ephemeral=false
PUT ns/instance/metadata/batch?serviceName=orders#&consistencyType=persist&metadata=batch%3D#
POST ns/instance?serviceName=leased#&ip=127.0.0.1&port=4&metadata=preserved.heart.beat.timeout%3D3600000,preserved.ip.delete.timeout%3D3600000
POST ns/service?serviceName=gone&protectThreshold=0.5
DELETE ns/service?serviceName=gone
PUT ns/operator/switches?entry=clientBeatInterval&value=#000
POST ns/raft/datum {"key":"datum#","value":{"round":#}}
POST ns/raft/datum {"key":"gone","value":1}
DELETE ns/raft/datum?key=gone
POST auth/users?username=user#&password=first
PUT auth/users?username=user#&newPassword=secret#
POST auth/roles?username=user#&role=readers#
POST auth/permissions?role=readers#&resource=space#:*:*&action=r
POST auth/permissions?role=readers#&resource=gone:*:*&action=w
DELETE auth/permissions?role=readers#&resource=gone:*:*&action=w
POST auth/users?username=gone&password=gone
POST auth/roles?username=gone&role=gone
DELETE auth/roles?username=gone&role=gone
DELETE auth/users?username=gone
POST ns/service?serviceName=drained#&ephemeral=true
POST ns/instance?serviceName=drained#&ip=127.0.0.1&port=4&metadata=preserved.heart.beat.timeout%3D3600000,preserved.ip.delete.timeout%3D3600000
PUT ns/instance?serviceName=drained#&ip=127.0.0.1&port=4&weight=7&metadata=operator%3D#
POST ns/instance?serviceName=drained#&ip=127.0.0.1&port=4&metadata=preserved.heart.beat.timeout%3D3600000,preserved.ip.delete.timeout%3D3600000
POST ns/instance?serviceName=orders#&clusterName=c&ip=127.0.0.1&port=5&ephemeral=false
DELETE ns/instance?serviceName=orders#&ip=127.0.0.1&port=5&ephemeral=false"#;

/// Three lines for each edit: the request that reads the item, the place of the item's fingerprint
/// in the answer, and the change.
const CHECKED_EDITS: &str = "
GET cs/configs?dataId=shop#.yaml&group=g&show=all
/fingerprint
POST cs/configs?dataId=shop#.yaml&group=g&content=checked:+#&type=yaml&desc=edited
GET ns/catalog/service?serviceName=orders#
/service/fingerprint
PUT ns/service?serviceName=orders#&protectThreshold=0.4&metadata=checked%3D#";

/// The requests that show all these changes.
const READS: &str = "
GET console/namespaces
GET cs/configs?search=accurate&dataId=&group=&pageNo=1&pageSize=100
GET cs/configs?search=accurate&dataId=&group=&tenant=space#&pageNo=1&pageSize=100
GET cs/configs?dataId=shop#.yaml&group=g&show=all
GET cs/configs?dataId=shop#.yaml&group=g&tag=blue
GET cs/configs?dataId=beta#&group=g&beta=true
GET cs/history?search=accurate&dataId=shop#.yaml&group=g
GET cs/history?search=accurate&dataId=removed#&group=g
GET cs/history?nid=1&dataId=first&group=keys
GET ns/service/list?pageNo=1&pageSize=100
GET ns/service?serviceName=orders#
GET ns/catalog/instances?serviceName=orders#&clusterName=c&pageNo=1&pageSize=100
GET ns/instance?serviceName=leased#&ip=127.0.0.1&port=4
GET ns/instance?serviceName=drained#&ip=127.0.0.1&port=4
GET ns/operator/switches
GET ns/raft/datum?keys=datum#,gone
GET auth/users?pageNo=1&pageSize=100
GET auth/roles?pageNo=1&pageSize=100
GET auth/permissions?pageNo=1&pageSize=100
POST auth/login?username=user#&password=secret#";

/// The changes of a round by gRPC. The second content is published only if the first is there. No
/// read shows the locks: they have ended long before a test reads them.
const GRPC_CHANGES: &str = r##"
InstanceRequest {"serviceName":"held#","type":"registerInstance","instance":{"ip":"127.0.0.1","port":5,"weight":3,"metadata":{"round":"#"}}}
BatchInstanceRequest {"serviceName":"batch#","type":"batchRegisterInstance","instances":[{"ip":"127.0.0.1","port":6,"instanceId":"own"},{"ip":"127.0.0.1","port":7}]}
InstanceRequest {"serviceName":"left#","type":"registerInstance","instance":{"ip":"127.0.0.1","port":8}}
InstanceRequest {"serviceName":"left#","type":"deregisterInstance","instance":{"ip":"127.0.0.1","port":8}}
ConfigPublishRequest {"dataId":"compared#","group":"g","content":"1"}
ConfigPublishRequest {"dataId":"compared#","group":"g","content":"2","casMd5":"c4ca4238a0b923820dcc509a6f75849b","additionMap":{"encryptedDataKey":"key#"}}
ConfigPublishRequest {"dataId":"typed#","group":"g","content":"a=#","additionMap":{"type":"toml"}}
LockOperationRequest {"lockOperationEnum":"ACQUIRE","lockInstance":{"key":"locked#","expiredTime":600000}}
LockOperationRequest {"lockOperationEnum":"ACQUIRE","lockInstance":{"key":"released"}}
LockOperationRequest {"lockOperationEnum":"RELEASE","lockInstance":{"key":"released"}}"##;

/// The change of a connection that is closed afterwards.
const OF_CLOSED: &str = r#"InstanceRequest {"serviceName":"held1","type":"registerInstance","instance":{"ip":"127.0.0.1","port":9}}"#;

/// The requests that show them. After a start, the instances wait 35 s for their client.
const GRPC_READS: &str = r#"
ServiceQueryRequest {"serviceName":"held#"}
ServiceQueryRequest {"serviceName":"batch#"}
ServiceQueryRequest {"serviceName":"left#"}
ConfigQueryRequest {"dataId":"compared#","group":"g"}
ConfigQueryRequest {"dataId":"typed#","group":"g"}"#;

/// Fields that depend on the time of the request.
const CHANGING: [&str; 3] = ["accessToken", "lastBeat", "lastRefTime"];

pub(crate) struct Nacos {
    agent: Agent,
    port: u16,
    /// The connection that holds this client's instances.
    holder: Option<Grpc>,
}

pub(crate) fn http_client() -> Agent {
    let config = Agent::config_builder().http_status_as_error(false);
    let config = config.proxy(None).max_redirects(0);
    config.timeout_global(Some(DEADLINE)).build().into()
}

impl Nacos {
    /// Sends `METHOD PATH`, after which a body in JSON or a `HEADER:VALUE` may follow. Returns
    /// status and text.
    fn send(&self, line: &str) -> Outcome<(u16, String)> {
        let mut parts = line.splitn(3, ' ');
        let mut next = || parts.next().unwrap_or_default();
        let (method, path, more) = (next(), next(), next());
        let uri = format!("http://127.0.0.1:{}/nacos/v1/{path}", self.port);
        let request = Request::builder().method(method).uri(uri);
        let request = match more.split_once(':') {
            Some((name, value)) if !more.starts_with(['[', '{']) => {
                request.header(name, value).body("")
            }
            _ => request
                .header("content-type", "application/json")
                .body(more),
        };
        let mut answer = self.agent.run(request?)?;
        Ok((
            answer.status().as_u16(),
            answer.body_mut().read_to_string()?,
        ))
    }

    fn change(&self, line: &str) -> Outcome<()> {
        match self.send(line)? {
            (200, text) if text != "false" => Ok(()),
            (status, text) => Err(format!("{line}: {status} {text}").into()),
        }
    }

    /// The console's edits, whose commands have the fingerprint of the item that they replace.
    fn write_checked(&self, round: u32) -> Outcome<()> {
        for edit in requests(CHECKED_EDITS, round).collect::<Vec<_>>().chunks(3) {
            let [read, place, change] = edit else {
                return Err(format!("an edit has three lines: {edit:?}").into());
            };
            let (_, item) = self.send(&format!("{read} request-source:console"))?;
            let item: Value = serde_json::from_str(&item)?;
            let seen = item.pointer(place).and_then(Value::as_str);
            let seen = seen.ok_or_else(|| format!("{read}: no fingerprint in {item}"))?;
            self.change(&format!("{change}&seen={seen} request-source:console"))?;
        }
        Ok(())
    }

    fn write_by_grpc(&mut self, round: u32) -> Outcome<()> {
        let change = |grpc: &Grpc, line: &str| -> Outcome<()> {
            let answer = grpc.call(line)?;
            if answer["success"] == true && answer["result"] != false {
                Ok(())
            } else {
                Err(format!("{line}: {answer}").into())
            }
        };
        let (waiting, closed) = (Processes::new(), Grpc::connect(self.port)?);
        waiting.until("the leader has heard the version of each server", || {
            change(&closed, OF_CLOSED).ok()
        });
        drop(closed);
        let holder = self.holder.insert(Grpc::connect(self.port)?);
        requests(GRPC_CHANGES, round).try_for_each(|line| change(holder, &line))?;
        waiting.until("the instance of the closed connection is gone", || {
            let answer = holder.call(r#"ServiceQueryRequest {"serviceName":"held1"}"#);
            let hosts = answer.ok()?["serviceInfo"]["hosts"].take();
            let is_gone = hosts.as_array()?.iter().all(|host| host["port"] != 9);
            is_gone.then_some(())
        });
        Ok(())
    }
}

fn requests(lines: &str, round: u32) -> impl Iterator<Item = String> {
    let lines = lines.trim().lines();
    lines.map(move |line| line.replace('#', &round.to_string()))
}

fn remove_changing(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|name, _| !CHANGING.contains(&name.as_str()));
            fields.values_mut().for_each(remove_changing);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_changing),
        _ => {}
    }
}

impl Server for Nacos {
    const NAME: &str = "nacos";
    const PORTS: u16 = 11_300;

    fn command(build: &Build, nodes: Nodes, id: u16, data: &Path) -> Command {
        let addr = |id| format!("127.0.0.1:{}", nodes.client_port(id));
        let mut command = build.command("ringraft-nacos");
        command.args(["--listen", &addr(id), "--data"]).arg(data);
        if nodes.count > 1 {
            command.args(["--servers", &nodes.list(addr)]);
        }
        command
    }

    fn raft_addr(nodes: Nodes, id: u16) -> String {
        format!("127.0.0.1:{}", nodes.client_port(id) - 1_000)
    }

    fn connect(port: u16) -> Outcome<Self> {
        Ok(Self {
            agent: http_client(),
            port,
            holder: None,
        })
    }

    fn put(&mut self, key: &str) -> Outcome<()> {
        self.change(&format!(
            "POST cs/configs?dataId={key}&group=keys&content=1"
        ))
    }

    fn has(&mut self, key: &str) -> Outcome<bool> {
        match self.send(&format!("GET cs/configs?dataId={key}&group=keys"))? {
            (200, text) => Ok(text == "1"),
            (404, _) => Ok(false),
            (status, text) => Err(format!("{status} {text}").into()),
        }
    }

    fn write_everything(&mut self, round: u32) -> Outcome<()> {
        // The administrator can come after other users.
        if round == 2 {
            self.change("POST auth/users/admin?password=secret")?;
        }
        requests(CHANGES, round).try_for_each(|line| self.change(&line))?;
        self.write_checked(round)?;
        self.write_by_grpc(round)
    }

    /// A service goes some time after its last instance.
    fn leave(mut self) {
        self.holder = None;
        let names = "held#\nbatch#\nleft#";
        for name in requests(names, 1).chain(requests(names, 2)) {
            Processes::new().until("the service is removed", || {
                // Refused while it has instances.
                let _ = self.send(&format!("DELETE ns/service?serviceName={name}"));
                let list = self.send("GET ns/service/list?pageNo=1&pageSize=100");
                list.ok()
                    .filter(|(status, list)| *status == 200 && !list.contains(&name))
            });
        }
    }

    fn read_everything(&mut self) -> Outcome<Value> {
        let mut state = Map::new();
        for line in requests(READS, 1).chain(requests(READS, 2)) {
            let (status, text) = self.send(&line)?;
            // The recorded states have the message of Nacos 1 for a beta.
            let text = text.replace("query beta ok", "stop beta ok");
            // The text of a refusal is no part of the state.
            let mut answer = match status {
                200 => serde_json::from_str(&text).unwrap_or(json!(text)),
                _ => json!(status),
            };
            remove_changing(&mut answer);
            state.insert(line, answer);
        }
        let grpc = Grpc::connect(self.port)?;
        for line in requests(GRPC_READS, 1).chain(requests(GRPC_READS, 2)) {
            let mut answer = grpc.call(&line)?;
            if answer["success"] == false {
                answer = answer["errorCode"].take();
            }
            remove_changing(&mut answer);
            state.insert(line, answer);
        }
        Ok(state.into())
    }
}

struct Grpc(grpc::Client);

impl Grpc {
    /// Connects to the server that has this port for HTTP.
    fn connect(http_port: u16) -> Outcome<Self> {
        let addr = format!("127.0.0.1:{}", http_port + 1_000);
        let client = grpc::Client::connect_with(&addr, DEADLINE, serde_json::json!({}));
        Ok(Self(client.ok_or("no connection by gRPC")?))
    }

    /// Sends `TYPE JSON`, and returns the JSON of the answer.
    fn call(&self, line: &str) -> Outcome<Value> {
        let (kind, json) = line.split_once(' ').ok_or("no type and JSON")?;
        let answer = self.0.send(grpc::CALL, self.0.encode(kind, json));
        let mut answer = answer.ok_or_else(|| format!("no answer to {line}"))??;
        answer.as_object_mut().ok_or("no object")?.remove("@");
        Ok(answer)
    }
}
