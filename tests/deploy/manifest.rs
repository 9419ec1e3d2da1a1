//! A file of `deploy/kubernetes`, read as Kubernetes reads it: objects find each other by names,
//! labels and named ports.

use serde::Deserialize;
use serde_json::{Value, json};

use crate::image::{self, Image};

/// The files name none, so they have to work in any.
pub const NAMESPACE: &str = "shop";

pub struct Manifest(Vec<Value>);

pub fn text(value: &Value) -> &str {
    (value.as_str()).unwrap_or_else(|| panic!("{value} is no text"))
}

/// A missing list is empty.
pub fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

impl Manifest {
    /// Reads the manifest of a server, and checks the properties that a play cannot show.
    pub fn read(server: &str, image: &Image) -> Self {
        let manifest = Self::parse(&crate::read(&format!("kubernetes/{server}.yaml")));
        let (set, pod) = (&manifest.set()["spec"], manifest.pod());
        let labels = &set["template"]["metadata"]["labels"];
        assert_eq!(&set["selector"]["matchLabels"], labels);
        assert_eq!(set["podManagementPolicy"], "Parallel");
        assert_eq!(manifest.container()["image"], image::NAME);
        assert_eq!(manifest.user(), image.user);
        let security = &pod["securityContext"];
        assert_eq!(security["fsGroup"], security["runAsGroup"]);

        let peers = &manifest.object("Service", &set["serviceName"])["spec"];
        assert_eq!(peers["clusterIP"], "None");
        assert_eq!(peers["publishNotReadyAddresses"], true);
        let clients = manifest.client_service();
        assert_eq!(clients["publishNotReadyAddresses"], Value::Null);
        assert_eq!([&peers["selector"], &clients["selector"]], [labels; 2]);
        let budget = &manifest.only("PodDisruptionBudget")["spec"];
        assert_eq!(&budget["selector"]["matchLabels"], labels);
        assert_eq!(budget["maxUnavailable"], 1);
        manifest.check_ports(labels, peers);
        manifest.check_restore(labels);
        manifest
    }

    fn parse(file: &str) -> Self {
        let documents = serde_yaml_ng::Deserializer::from_str(file);
        let objects = documents.map(|one| Value::deserialize(one).expect("YAML"));
        Self(objects.collect())
    }

    /// Only the pods themselves reach the raft port, and everybody reaches the container's other
    /// ports.
    fn check_ports(&self, labels: &Value, peers: &Value) {
        let own = json!({ "matchLabels": labels });
        let open = items(&self.container()["ports"]).filter(|port| port["name"] != "raft");
        let open = Vec::from_iter(open.map(|port| json!({ "port": port["containerPort"] })));
        let raft =
            json!({ "from": [{ "podSelector": own }], "ports": [{ "port": self.raft_port() }] });
        let policy = json!({ "podSelector": own, "policyTypes": ["Ingress"], "ingress": [raft, { "ports": open }] });
        assert_eq!(self.only("NetworkPolicy")["spec"], policy);
        let port = |name: &str| json!({ "name": name, "port": self.port(&name.into()), "targetPort": name });
        assert_eq!(peers["ports"], json!(["raft", "metrics"].map(port)));
    }

    /// `deploy/restore.yaml` makes the claim that the StatefulSet would make, and mounts it as its
    /// pods do.
    fn check_restore(&self, labels: &Value) {
        let file = crate::read("restore.yaml").replace("SERVER", self.name());
        let restore = Self::parse(&file.replace("ORDINAL", "2"));
        let (claim, pod) = (restore.only("PersistentVolumeClaim"), restore.only("Pod"));
        let template = &self.set()["spec"]["volumeClaimTemplates"][0];
        let volume = text(&template["metadata"]["name"]);
        let name = format!("{volume}-{}-2", self.name());
        assert_eq!(claim["metadata"], json!({ "name": name, "labels": labels }));
        assert_eq!(claim["spec"], template["spec"]);
        assert_ne!(&pod["metadata"]["labels"], labels, "a service leads to it");
        let (pod, container) = (&pod["spec"], &pod["spec"]["containers"][0]);
        let volumes = json!([{ "name": volume, "persistentVolumeClaim": { "claimName": name } }]);
        assert_eq!(pod["volumes"], volumes);
        assert_eq!(pod["securityContext"], self.pod()["securityContext"]);
        assert_eq!(container["image"], image::NAME);
        let mount = &self.container()["volumeMounts"][0];
        assert_eq!(container["volumeMounts"], json!([mount]));
    }

    pub fn object(&self, kind: &str, name: &Value) -> &Value {
        let is_it = |one: &&Value| one["kind"] == kind && one["metadata"]["name"] == *name;
        (self.0.iter().find(is_it)).unwrap_or_else(|| panic!("there is no {kind} {name}"))
    }

    fn only(&self, kind: &str) -> &Value {
        let found: Vec<_> = self.0.iter().filter(|one| one["kind"] == kind).collect();
        assert_eq!(found.len(), 1, "objects of the kind {kind}");
        found[0]
    }

    pub fn set(&self) -> &Value {
        self.only("StatefulSet")
    }

    pub fn name(&self) -> &str {
        text(&self.set()["metadata"]["name"])
    }

    pub fn pod(&self) -> &Value {
        &self.set()["spec"]["template"]["spec"]
    }

    pub fn container(&self) -> &Value {
        &self.pod()["containers"][0]
    }

    pub fn user(&self) -> (u32, u32) {
        let id = |name| u32::deserialize(&self.pod()["securityContext"][name]).expect("an id");
        (id("runAsUser"), id("runAsGroup"))
    }

    /// Returns the suffix that follows the name of a pod in its DNS name.
    pub fn domain(&self) -> String {
        let service = text(&self.set()["spec"]["serviceName"]);
        format!(".{service}.{NAMESPACE}.svc")
    }

    /// The number of the container's port with this name.
    pub fn port(&self, name: &Value) -> u16 {
        let port = items(&self.container()["ports"]).find(|port| port["name"] == *name);
        u16::deserialize(&port.expect("a named port")["containerPort"]).expect("a port")
    }

    fn client_service(&self) -> &Value {
        &self.object("Service", &self.name().into())["spec"]
    }

    pub fn client_port(&self) -> u16 {
        self.port(&self.client_service()["ports"][0]["targetPort"])
    }

    pub fn raft_port(&self) -> u16 {
        self.port(&"raft".into())
    }

    /// The only path that the service account of the pods may get.
    pub fn allowed_path(&self) -> String {
        let (account, binding) = (&self.pod()["serviceAccountName"], self.only("RoleBinding"));
        self.object("ServiceAccount", account);
        let subjects = json!([{ "kind": "ServiceAccount", "name": account }]);
        assert_eq!(binding["subjects"], subjects);
        let role = self.object(
            text(&binding["roleRef"]["kind"]),
            &binding["roleRef"]["name"],
        );
        let only = |list: &Value| {
            assert_eq!(items(list).count(), 1, "the role allows too much: {list}");
            list[0].clone()
        };
        let rule = only(&role["rules"]);
        let [verb, group, resource, name] =
            ["verbs", "apiGroups", "resources", "resourceNames"].map(|key| only(&rule[key]));
        assert_eq!(verb, "get");
        let (resource, part) = text(&resource).split_once('/').expect("a subresource");
        let (group, name) = (text(&group), text(&name));
        format!("/apis/{group}/v1/namespaces/{NAMESPACE}/{resource}/{name}/{part}")
    }
}
