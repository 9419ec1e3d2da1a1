//! Starts the services of one profile of `deploy/compose.yaml`, then again on their volumes, and
//! then on restored ones.

use std::fs::{self, File};
use std::os::unix::fs::chown;
use std::path::Path;

use rustix::process::Signal;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::clients::{Kind, PASSWORD};
use crate::container::{Site, Spec};
use crate::image;
use crate::manifest::{items, text};
use crate::pods::expect_closed_raft_port;

pub fn play(mut site: Site<'_>, kind: Kind) {
    let yaml = serde_yaml_ng::from_str(&crate::read("compose.yaml"));
    let mut yaml: serde_yaml_ng::Value = yaml.expect("YAML");
    yaml.apply_merge().expect("anchors");
    let file = Value::deserialize(yaml).expect("only texts as keys");
    let services = file["services"].as_object().expect("services").iter();
    let services = services.filter(|(_, it)| it["profiles"] == json!([kind.name()]));
    let services: Vec<_> = services.collect();
    assert_eq!(services.len(), 3);
    let port_of = |service: &Value| text(&service["ports"][0]).rsplit(':').next()?.parse().ok();
    let port: u16 = port_of(services[0].1).expect("a published port");
    let check = &site.image.health_check;
    // The exit code of the health check, with further arguments.
    let probe = |site: &Site<'_>, name: &str, more: &[&str]| {
        let done = site.running[name].exec(check).args(more).output();
        done.expect("it runs").status.code()
    };

    let backup = site.folder("operator").join("backup");
    for round in 0..3 {
        if round == 2 {
            for (at, (_, service)) in services.iter().enumerate() {
                restore(&site, kind, at + 1, || spec(&site, &file, service), &backup);
            }
        }
        for (name, service) in &services {
            assert_eq!(port_of(service), Some(port));
            let test = [&["CMD".into()], &check[..]].concat();
            assert_eq!(service["healthcheck"]["test"], json!(test));
            let spec = spec(&site, &file, service);
            site.start(name, spec);
            site.publish_names("");
            if site.running.len() == 1 {
                site.until("it lives", |site| probe(site, name, &["--live"]) == Some(0));
                assert_eq!(
                    probe(&site, name, &[]),
                    Some(1),
                    "healthy without a majority"
                );
            }
        }
        for (name, _) in &services {
            site.until("it is healthy", |site| probe(site, name, &[]) == Some(0));
        }
        let addr = format!("{}:{port}", site.running[services[0].0].ip());
        site.until("a write is acknowledged", |_| kind.write(&addr, round));
        kind.until_all_have(&mut site, port, &Vec::from_iter(0..=round));
        if round == 1 {
            let peer = format!("127.0.0.1:{}", raft_port(kind));
            expect_closed_raft_port(&site.running[services[0].0], raft_port(kind));
            let mut command =
                site.running[services[0].0].exec(&["ringraft", "backup", "--peers", &peer, "-"]);
            site.until("a backup is made", |_| {
                let output = File::create(&backup).expect("created");
                command
                    .stdout(output)
                    .output()
                    .expect("it runs")
                    .status
                    .success()
            });
        }
        site.stop_all(Signal::TERM);
    }

    let mut spec = spec(&site, &file, services[0].1);
    spec.command.clone_from(check);
    let alone = site.job(&spec).output().expect("it runs");
    assert_eq!(alone.status.code(), Some(1), "healthy without a server");
}

/// The table in docs/deployment.md.
fn raft_port(kind: Kind) -> u16 {
    match kind {
        Kind::Counter => 7100,
        Kind::ZooKeeper => 2888,
        Kind::Nacos => 7848,
    }
}

/// As docs/deployment.md says. `spec` creates the volume if it is missing.
fn restore(site: &Site<'_>, kind: Kind, id: usize, spec: impl Fn() -> Spec, backup: &Path) {
    fs::remove_dir_all(&spec().mounts[0].0).expect("removed");
    let (name, port, mut spec) = (kind.name(), raft_port(kind), spec());
    let members = [0, 1, 2]
        .map(|at| format!("{}={name}-{at}:{port}", at + 1))
        .join(",");
    let command =
        format!("ringraft restore - /data --id {id} --cluster {name} --members {members}");
    spec.command = command.split(' ').map(Into::into).collect();
    let input = File::open(backup).expect("it was made");
    let done = site.job(&spec).stdin(input).output().expect("it runs");
    assert!(done.status.success(), "{done:?}");
}

fn spec(site: &Site<'_>, file: &Value, service: &Value) -> Spec {
    assert_eq!(service["image"], image::NAME);
    for key in ["user", "entrypoint"] {
        assert_eq!(service[key], Value::Null, "this test does not play {key}");
    }
    // A name without a value passes on the operator's variable.
    let variables = &service["environment"];
    assert!(
        !variables.is_object() && items(variables).all(|it| !text(it).contains('=')),
        "this test does not play values in environment"
    );
    let user = site.image.user;
    let mount = |volume| {
        let (name, path) = text(volume).split_once(':').expect("NAME:PATH");
        assert!(
            file["volumes"].get(name).is_some(),
            "{name} is not declared"
        );
        let folder = site.folder(name);
        // A volume takes the owner of the image's folder.
        if path == site.image.data {
            chown(&folder, Some(user.0), Some(user.1)).expect("root may");
        }
        (folder, path.to_owned())
    };
    // This operator has set only the counter's password.
    let names = items(&service["environment"]).map(text);
    let passed = names.filter(|name| *name == "RINGRAFT_PASSWORD");
    Spec {
        env: passed.map(|name| (name.into(), PASSWORD.into())).collect(),
        command: text(&service["command"])
            .split(' ')
            .map(Into::into)
            .collect(),
        user,
        mounts: items(&service["volumes"]).map(mount).collect(),
    }
}
