//! Emulates the StatefulSet controller, the kubelet and DNS for a manifest.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringraft::admin::{Answer, Client, Command, GroupReport, Request};
use ringraft::options::Guard;
use rustix::process::Signal;
use serde_json::Value;
use test_support::network::{HUB, visit};

use crate::api_server::ApiServer;
use crate::clients::{self, Kind};
use crate::container::{Container, Site, Spec};
use crate::manifest::{Manifest, NAMESPACE, items, text};

const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

pub struct Pods<'a> {
    pub site: Site<'a>,
    pub manifest: Manifest,
    pub api: ApiServer,
    /// Where the service for clients leads: the pods that were seen ready, and are not deleted.
    pub endpoints: Arc<Mutex<Vec<String>>>,
    pub replicas: usize,
}

impl<'a> Pods<'a> {
    /// Creates all objects but the pods.
    pub fn apply(site: Site<'a>, kind: Kind) -> Self {
        let manifest = Manifest::read(kind.name(), site.image);
        let replicas = manifest.set()["spec"]["replicas"].as_u64();
        let replicas = replicas.expect("a number") as usize;
        let api = ApiServer::start(manifest.allowed_path(), &site.folder("account"));
        api.set(Some(replicas));
        Self {
            site,
            manifest,
            api,
            endpoints: Arc::default(),
            replicas,
        }
    }

    pub fn name(&self, ordinal: usize) -> String {
        format!("{}-{ordinal}", self.manifest.name())
    }

    pub fn pod(&self, ordinal: usize) -> &Container {
        &self.site.running[&self.name(ordinal)]
    }

    /// Each gets a new address, and its DNS record only after its start.
    pub fn create(&mut self, ordinals: impl IntoIterator<Item = usize>) {
        for ordinal in ordinals {
            self.site.start(&self.name(ordinal), self.spec(ordinal));
        }
        self.site.publish_names(&self.manifest.domain());
    }

    /// Deletes these pods, and keeps their volumes.
    pub fn delete(&mut self, ordinals: impl IntoIterator<Item = usize>, signal: Signal) {
        let names: Vec<String> = ordinals.into_iter().map(|one| self.name(one)).collect();
        for name in &names {
            let addr = self.client_addr(&self.site.running[name]);
            let mut endpoints = self.endpoints.lock().expect("no panic");
            endpoints.retain(|endpoint| *endpoint != addr);
        }
        self.site.stop(&names, signal);
        self.site.publish_names(&self.manifest.domain());
    }

    /// `kubectl scale`: the pods that stay are not touched, and those that go are deleted at once.
    pub fn scale(&mut self, replicas: usize) {
        let before = std::mem::replace(&mut self.replicas, replicas);
        self.api.set(Some(replicas));
        self.delete(replicas..before, Signal::TERM);
        self.create(before..replicas);
    }

    pub fn lose_volume(&self, ordinal: usize) {
        for claim in items(&self.manifest.set()["spec"]["volumeClaimTemplates"]) {
            let volume = self.volume(&claim["metadata"]["name"], ordinal);
            fs::remove_dir_all(volume).expect("removed");
        }
    }

    pub fn spec(&self, ordinal: usize) -> Spec {
        let container = self.manifest.container();
        let mut env = vec![
            ("KUBERNETES_SERVICE_HOST".into(), HUB.into()),
            ("KUBERNETES_SERVICE_PORT".into(), self.api.port.to_string()),
        ];
        for variable in items(&container["env"]) {
            let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
                Some("metadata.name") => self.name(ordinal),
                Some("metadata.namespace") => NAMESPACE.into(),
                _ if variable["valueFrom"]["secretKeyRef"].is_object() => {
                    crate::clients::PASSWORD.into()
                }
                _ => text(&variable["value"]).into(),
            };
            env.push((text(&variable["name"]).to_owned(), value));
        }
        let expand = |word| {
            let replace = |word: String, (name, value): &(String, String)| {
                word.replace(&format!("$({name})"), value)
            };
            env.iter().fold(text(word).to_owned(), replace)
        };
        let words = items(&container["command"]).chain(items(&container["args"]));
        let mount = |mount: &Value| {
            let path = text(&mount["mountPath"]).to_owned();
            (self.volume(&mount["name"], ordinal), path)
        };
        let mounts = items(&container["volumeMounts"]).map(mount);
        let account = (self.site.folder("account"), ACCOUNT.into());
        Spec {
            command: words.map(expand).collect(),
            env,
            user: self.manifest.user(),
            mounts: mounts.chain([account]).collect(),
        }
    }

    /// The files of a ConfigMap, or a claim: a file system that belongs to root and to the pod's
    /// `fsGroup`.
    fn volume(&self, name: &Value, ordinal: usize) -> PathBuf {
        let folder = self.site.folder(&format!("{}-{ordinal}", text(name)));
        if let Some(volume) = items(&self.manifest.pod()["volumes"]).find(|it| it["name"] == *name)
        {
            let map = self
                .manifest
                .object("ConfigMap", &volume["configMap"]["name"]);
            for (file, content) in map["data"].as_object().expect("files") {
                fs::write(folder.join(file), text(content)).expect("written");
            }
            return folder;
        }
        let mut claims = items(&self.manifest.set()["spec"]["volumeClaimTemplates"]);
        assert!(claims.any(|claim| claim["metadata"]["name"] == *name));
        fs::create_dir_all(folder.join("lost+found")).expect("a folder");
        chown(&folder, Some(0), Some(self.manifest.user().1)).expect("root may");
        fs::set_permissions(&folder, Permissions::from_mode(0o2775)).expect("root may");
        folder
    }

    fn client_addr(&self, pod: &Container) -> String {
        format!("{}:{}", pod.ip(), self.manifest.client_port())
    }

    /// Waits until all pods pass this probe of the manifest.
    pub fn until_all_pass(&mut self, probe: &str) {
        for name in Vec::from_iter(self.site.running.keys().cloned()) {
            let passes = |site: &Site<'_>| passes(&self.manifest, &site.running[&name], probe);
            self.site
                .until(&format!("{name} passes its {probe}"), passes);
        }
    }

    pub fn until_ready(&mut self) {
        self.until_all_pass("readinessProbe");
        let addrs = self.site.running.values().map(|pod| self.client_addr(pod));
        *self.endpoints.lock().expect("no panic") = addrs.collect();
    }

    /// Waits until each running pod has the id of its name, and exactly the replicas as voters.
    pub fn until_members_are_replicas(&mut self) {
        let (domain, port) = (self.manifest.domain(), self.manifest.raft_port());
        let line = |at| {
            (
                at as u32 + 1,
                format!("{}{domain}:{port}", self.name(at)),
                true,
            )
        };
        let wanted: Vec<_> = (0..self.replicas).map(line).collect();
        let agrees = |(name, pod): (&String, &Container)| {
            report(pod, port).is_some_and(|(id, GroupReport { members, .. })| {
                assert!(
                    name.ends_with(&format!("-{}", id - 1)),
                    "{name} is node {id}"
                );
                let list = members
                    .list
                    .into_iter()
                    .map(|it| (it.id, it.addr, it.votes));
                !members.changing && list.eq(wanted.iter().cloned())
            })
        };
        let what = format!("the voters are the {} replicas", self.replicas);
        (self.site).until(&what, |site| site.running.iter().all(agrees));
    }
}

pub fn passes(manifest: &Manifest, pod: &Container, probe: &str) -> bool {
    let get = &manifest.container()[probe]["httpGet"];
    let (port, path) = (manifest.port(&get["port"]), text(&get["path"]));
    let answer = clients::http().get(format!("http://{}:{port}{path}", pod.ip()));
    answer.call().is_ok_and(|it| it.status().is_success())
}

/// The id of a pod's node, and its state.
pub fn report(pod: &Container, raft_port: u16) -> Option<(u32, GroupReport)> {
    let (addr, limit) = (format!("{}:{raft_port}", pod.ip()), Duration::from_secs(5));
    let connect = || Client::connect(&addr, &Guard::default(), limit);
    let mut client = visit(pod.host, connect).ok()?;
    let mut request = Request::new(Command::Status { detail: false }).of_group(0);
    request.limit_ms = limit.as_millis() as u64;
    match client.ask(&request).ok()? {
        Answer::Status(host) => Some((client.node().0, host.groups.into_iter().next()?)),
        _ => None,
    }
}

/// The test's own machine is no member's, so it gets nothing at the raft port.
pub fn expect_closed_raft_port(pod: &Container, raft_port: u16) {
    let (addr, limit) = (format!("{}:{raft_port}", pod.ip()), Duration::from_secs(20));
    let mut client = Client::connect(&addr, &Guard::default(), limit).expect("it listens");
    let answer = client.ask(&Request::new(Command::Status { detail: false }));
    let answer = format!("{answer:?}");
    assert!(answer.contains("not the machine of a member"), "{answer}");
}
