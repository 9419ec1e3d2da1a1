//! Settings with which 531ac4f starts, and which turn on no protection. Every later build starts
//! with them too, and names them in its log. `RELEASED_BINARIES` tries another build.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::cluster::{Cluster, Nodes, Server};
use crate::counter::Counter;
use crate::nacos::Nacos;
use crate::release::Build;
use crate::zookeeper::ZooKeeper;

const ZOOKEEPER_OPTIONS: &str = "\
zookeeper.set.acl=true
quorum.auth.learner.loginContext=QuorumLearner
enforce.auth.schemes=sasl
ensembleAuthName=shop
letAnySaslUserDoX=anyone
oraclePath=/none
standaloneEnabled=0
nio.sessionlessCnxnTimeout=10s
portUnification=true
client.portUnification=true
admin.needClientAuth=true
audit.impl.class=org.example.Audit
ssl.authProvider=custom
ssl.context.supplier.class=org.example.Context
ssl.quorum.hostnameVerification=true
metricsProvider.ssl.keyStore.password=secret
IPAuthenticationProvider.usexforwardedfor=true
";

/// Not every build names these in its log.
const ZOOKEEPER_QUIET_OPTIONS: &str = "\
quorum.auth.enableSasl=false
skipACL=off
sslQuorum=no
sessionRequireClientSASLAuth=off
audit.enable=0
reconfigEnabled=yes
ssl.quorum.trustStore.location=/none
ssl.quorum.trustStore.type=BCFKS
";

const NACOS_OPTIONS: &str = "\
spring.security.user.name=admin
spring.mail.properties.mail.smtp.auth=true
spring.config.import=optional:configtree:/none/
server.servlet.session.cookie.secure=true
server.ssl.key-store=
management.endpoint.health.ssl.enabled=true
nacos.core.auth.plugin.example.timeout=5
nacos.remote.server.rpc.tls.ciphers=A
";

#[test]
fn zookeeper_starts_with_harmless_settings() {
    let prepare = |command: &mut Command, dir: &Path| {
        let own = fs::read_to_string(dir.join("1.cfg")).expect("the file of the server");
        write(
            dir,
            "1.cfg",
            &(own + ZOOKEEPER_OPTIONS + ZOOKEEPER_QUIET_OPTIONS),
        );
        write(dir, "dns.properties", "networkaddress.cache.ttl=5");
        write(dir, "profile", "for one in ./*.sh; do\n  . $one\ndone");
        write(dir, "locale.sh", "eval $(locale)");
        write(
            dir,
            "java.env",
            "source ./profile\n. ./gone\nJVMFLAGS=$(heap)",
        );
        command.envs([
            (
                "SERVER_JVMFLAGS",
                "-Djava.security.properties=dns.properties -Dagent.auth.token=a",
            ),
            ("ZOOKEEPER_4LW_COMMANDS_WHITELIST", "ruok,srvr"),
            ("ZOOKEEPER_SERVERS", "127.0.0.1:1,127.0.0.1:2"),
            ("ZOO_TLS_QUORUM_CLIENT_AUTH", "need"),
        ]);
        link_services(
            command,
            &["ZOO", "ZOOKEEPER_SECURE_CLIENT", "ZOOKEEPER_AUTH_PROVIDER"],
        );
    };
    let log = serve(prepare, |mut client: ZooKeeper| client.has("a").is_ok());
    assert_named(&log, ZOOKEEPER_OPTIONS);
}

#[test]
fn nacos_starts_with_harmless_settings() {
    let prepare = |command: &mut Command, dir: &Path| {
        fs::create_dir(dir.join("conf")).expect("created");
        write(dir, "conf/application.properties", NACOS_OPTIONS);
        // The files of other programs.
        write(dir, "application.xml", "<application/>");
        write(dir, "application.yml", "version: @project.version@");
        write(
            dir,
            "application.properties",
            "server.servlet.context-path=/shop\nspring.config.import=nacos:shop",
        );
        command.arg("conf/application.properties").envs([
            ("NACOS_AUTH_TOKEN", "nil"),
            ("JAVA_OPTS", "-Dspring.security.strategy=MODE_GLOBAL"),
            ("SERVICE_NAME", "registry"),
        ]);
        let services = [
            "SPRING_SECURITY_DEMO",
            "SPRING_CONFIG_IMPORT",
            "NACOS_APPLICATION",
            "SERVER_SSL",
        ];
        link_services(command, &services);
    };
    let log = serve(prepare, |mut client: Nacos| client.put("a").is_ok());
    assert_named(&log, NACOS_OPTIONS);
}

#[test]
fn the_counter_starts_with_comments_of_any_style_among_its_users() {
    let prepare = |command: &mut Command, dir: &Path| {
        write(
            dir,
            "users",
            "// the users\n; of the\n-- shop floor\ndefault secret",
        );
        command.args(["--users", "users"]);
    };
    serve(prepare, |mut client: Counter| {
        client.ask("AUTH secret").is_ok() && client.put("a").is_ok()
    });
}

/// Starts a single server in a directory of its own, waits until it `works`, and returns its log.
fn serve<S: Server>(prepare: impl FnOnce(&mut Command, &Path), works: fn(S) -> bool) -> String {
    let build = match std::env::var_os("RELEASED_BINARIES") {
        Some(_) => &Build::released(),
        None => Build::current(),
    };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let nodes = Nodes {
        first_port: S::PORTS + 40,
        count: 1,
    };
    let mut cluster = Cluster::new(nodes, dir.path());
    let mut command = S::command(build, nodes, 1, &cluster.data(1));
    prepare(command.current_dir(&dir), dir.path());
    cluster.processes.start(1, &mut command);
    cluster.until(1, |client| {
        works(client).then_some(()).ok_or("no service".into())
    });
    // Another thread writes the log. The warnings precede the election.
    let log = || Some(cluster.processes.log()).filter(|it| it.contains("leader"));
    cluster.processes.until("the log has the election", log)
}

fn assert_named(log: &str, options: &str) {
    for (name, _) in options.lines().filter_map(|line| line.split_once('=')) {
        assert!(log.contains(&format!("option {name}")), "{name}: {log}");
    }
}

/// Sets the variables that a pod gets for these services.
fn link_services(command: &mut Command, services: &[&str]) {
    for (end, value) in [
        ("SERVICE_HOST", "127.0.0.1"),
        ("SERVICE_PORT_HTTPS", "1"),
        ("PORT", "tcp://127.0.0.1:1"),
        ("PORT_1_UDP", "udp://127.0.0.1:1"),
        ("PORT_1_UDP_PROTO", "udp"),
    ] {
        command.envs(services.iter().map(|it| (format!("{it}_{end}"), value)));
    }
}

fn write(dir: &Path, name: &str, text: &str) {
    fs::write(dir.join(name), text).expect("written");
}
