//! Tests that each request needs the permission for all that it reads and writes, however it names
//! it.

use std::io::{Cursor, Write};

use zip::ZipWriter;
use zip::write::SimpleFileOptions;

use crate::access::{start, token};
use crate::servers::{Answer, Servers};

const FORM: &str = "application/x-www-form-urlencoded";
const DB: &str = "tenant=prod&group=G&dataId=db";
const SERVICE: &str = "namespaceId=prod&serviceName=G@@s";

/// A server with the namespace `prod`, in which the configuration `G/db` has the id 1, and `OWN/a`
/// the id 2.
struct Site {
    servers: Servers,
    admin: String,
}

impl Site {
    fn new() -> Self {
        let servers = start(1);
        servers.post(0, "auth/users/admin", &[("password", "pw")]);
        let admin = token(&servers, 0, "nacos", "pw");
        let site = Self { servers, admin };
        for request in [
            "POST console/namespaces?customNamespaceId=prod&namespaceName=prod",
            &format!("POST cs/configs?{DB}&content=secret"),
            "POST cs/configs?tenant=prod&group=OWN&dataId=a&content=mine",
            &format!("POST ns/instance?{SERVICE}&ip=127.0.0.1&port=1"),
            "POST auth/users?username=ann&password=pw",
            "POST auth/roles?username=ann&role=ann",
        ] {
            site.administer(request);
        }
        site
    }

    fn administer(&self, request: &str) -> String {
        let answer = self.ask(&self.admin, request);
        assert_eq!(answer.status, 200, "{request}: {answer:?}");
        answer.text
    }

    /// Gives Ann these permissions while `work` runs.
    fn with(&self, permissions: &[(&str, &str)], work: impl FnOnce()) {
        let change = |method| {
            for (action, resource) in permissions {
                let permission = format!("role=ann&resource={resource}&action={action}");
                self.administer(&format!("{method} auth/permissions?{permission}"));
            }
        };
        change("POST");
        work();
        change("DELETE");
    }

    fn ask(&self, token: &str, request: &str) -> Answer {
        self.send(token, request, FORM, b"")
    }

    fn send(&self, token: &str, request: &str, kind: &str, body: &[u8]) -> Answer {
        let (method, path) = request.split_once(' ').expect("a method and a path");
        let bearer = format!("Bearer {token}");
        let headers = [("authorization", &*bearer), ("content-type", kind)];
        let answer = self.servers.send(0, method, path, &headers, body);
        answer.unwrap_or_else(|| panic!("{request}: no answer"))
    }

    /// Imports an archive with these files. `namespace` is a field of the form.
    fn import(&self, token: &str, query: &str, namespace: Option<&str>, files: &[&str]) -> Answer {
        let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
        for name in files {
            zip.start_file(*name, SimpleFileOptions::default())
                .expect("a new name");
            zip.write_all(b"imported").expect("memory takes it");
        }
        let part =
            |name| format!("--cut\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n");
        let field = namespace.map(|id| format!("{}{id}\r\n", part("namespace")));
        let mut body = (field.unwrap_or_default() + &part("file")).into_bytes();
        body.extend(zip.finish().expect("an archive").into_inner());
        body.extend(b"\r\n--cut--\r\n");
        let request = format!("POST cs/configs?import=true&policy=OVERWRITE{query}");
        self.send(token, &request, "multipart/form-data; boundary=cut", &body)
    }

    fn content(&self, group: &str, data_id: &str) -> String {
        let request = format!("GET cs/configs?tenant=prod&group={group}&dataId={data_id}");
        self.ask(&self.admin, &request).text
    }
}

#[track_caller]
fn assert_denied(answer: &Answer) {
    assert_eq!(answer.status, 403, "{answer:?}");
    assert_eq!(answer.json()["message"], "authorization failed!");
}

#[test]
fn every_route_needs_the_permission_for_what_it_does() {
    const READS: &str = "GET cs/configs?DB; HEAD cs/configs?DB; GET cs/configs?DB&show=all; GET cs/configs?DB&beta=true; \
        GET cs/configs?DB&search=accurate&PAGE; GET cs/configs?DB&search=blur&PAGE; \
        GET cs/configs?tenant=prod&group=G&dataId=&search=blur&PAGE; GET cs/configs?DB&export=true; \
        GET cs/configs?exportV2=true&ids=1; GET cs/configs/catalog?DB; GET cs/configs/listener?DB; \
        POST cs/configs/listener?Listening-Configs=db%02G%02%02prod%01; GET cs/history?DB&search=accurate; GET cs/history?DB&nid=1; \
        GET cs/history/configs?tenant=prod&group=G; \
        GET cs/history/previous?DB&id=1; GET ns/instance?SERVICE&HOST; GET ns/instance/list?SERVICE; GET ns/service?SERVICE; \
        GET ns/instance/list?namespaceId=prod&dom=s&groupName=G; GET ns/instance/list?SERVICE&groupName=OWN&serviceName=OWN@@s; \
        GET ns/service/subscribers?SERVICE; PUT ns/service/checksum?SERVICE; GET ns/catalog/service?SERVICE; \
        GET ns/catalog/instances?SERVICE&clusterName=DEFAULT; POST ns/catalog/instances?SERVICE&clusterName=DEFAULT; \
        GET ns/service/list?namespaceId=prod&groupName=G&PAGE; GET ns/catalog/services?namespaceId=prod&serviceName=OWN@@s";
    const WRITES: &str = "POST cs/configs?DB&content=x; POST cs/configs?DB&content=x&tag=t; DELETE cs/configs?DB&beta=true; \
        DELETE cs/configs?DB&tag=t; DELETE cs/configs?delType=ids&ids=1&tenant=prod&group=OWN; DELETE cs/configs?DB; \
        POST ns/instance?SERVICE&HOST; PUT ns/instance?SERVICE&HOST; PATCH ns/instance?SERVICE&HOST; PUT ns/instance/beat?SERVICE&HOST; \
        PUT ns/instance/beat?SERVICE&beat=%7B%22ip%22:%22127.0.0.1%22,%22port%22:2,%22serviceName%22:%22OWN@@s%22%7D; \
        PUT ns/instance/metadata/batch?SERVICE&metadata=a=1; DELETE ns/instance/metadata/batch?SERVICE&metadata=a=1; \
        PUT ns/cluster?SERVICE&clusterName=DEFAULT&checkPort=1&useInstancePort4Check=true&healthChecker=%7B%22type%22:%22NONE%22%7D; \
        PUT ns/health?SERVICE&HOST&healthy=true; PUT ns/health/instance?SERVICE&HOST&healthy=true; \
        PUT ns/service?SERVICE&protectThreshold=0; DELETE ns/instance?SERVICE&HOST; POST ns/service?SERVICE2; DELETE ns/service?SERVICE2";
    const OF_ADMINS: &str = "GET cs/listener?ip=127.0.0.1; GET ns/instance/statuses?key=prod%23%23G@@s; GET ns/service/names; \
        GET ns/operator/switches; GET ns/operator/push/state; GET ns/raft/listeners; GET ns/raft/datum?keys=a; POST ns/raft/datum; \
        GET auth/users?PAGE; GET auth/roles?PAGE; GET auth/permissions?PAGE; POST auth/roles?username=ann&role=b; \
        DELETE console/namespaces?namespaceId=prod";
    let site = Site::new();
    let ann = token(&site.servers, 0, "ann", "pw");
    let expect = |requests: &str, status| {
        let requests = requests.replace("DB", DB).replace("SERVICE", SERVICE);
        let requests = requests.replace("PAGE", "pageNo=1&pageSize=9");
        for request in requests.replace("HOST", "ip=127.0.0.1&port=1").split("; ") {
            let answer = site.ask(&ann, request);
            assert_eq!(answer.status, status, "{request}: {answer:?}");
        }
    };
    site.with(&[("rw", ":*:*"), ("rw", "prod:OWN:*")], || {
        expect(READS, 403);
        expect(WRITES, 403);
        expect(
            "GET cs/configs?tenant=*&group=OWN&dataId=&search=blur&PAGE",
            403,
        );
        expect("GET cs/history/configs?tenant=prod", 403);
        expect("GET cs/configs?tenant=prod&group=OWN*&export=true", 403);
        // A parameter in both the query string and the form names one thing for the check and for
        // the work.
        let twice = |request, form: &str| site.send(&ann, request, FORM, form.as_bytes());
        let refused = twice(
            "POST cs/configs?tenant=prod&group=OWN",
            "group=G&dataId=db&content=x",
        );
        assert_eq!(refused.status, 400);
        assert_denied(&twice(
            "POST cs/configs?dataId=db&content=x",
            "tenant=prod&group=G",
        ));
        assert_denied(&twice("DELETE cs/configs?delType=ids&ids=2", "ids=1"));
        let register = "POST ns/instance?namespaceId=prod&ip=127.0.0.1&port=1&groupName=OWN";
        assert_denied(&twice(register, "serviceName=G@@s"));
    });
    // The service `OWN@@s` of the group `G`.
    site.with(&[("rw", "prod:*OWN:*")], || {
        expect(
            "POST ns/instance?namespaceId=prod&groupName=G@@OWN&serviceName=s&HOST",
            403,
        );
    });
    site.with(&[("r", "prod:*:*")], || {
        expect(READS, 200);
        expect(WRITES, 403);
    });
    assert_eq!(site.content("G", "db"), "secret");
    site.with(&[("w", "prod:*:*")], || {
        expect(READS, 403);
        expect(WRITES, 200);
    });
    site.with(&[("rw", "*")], || expect(OF_ADMINS, 403));
}

#[test]
fn a_request_for_many_configurations_needs_the_permission_for_each() {
    let site = Site::new();
    let ann = token(&site.servers, 0, "ann", "pw");
    assert_denied(&site.import(&ann, "", None, &["G/db"]));
    site.with(&[("rw", ":*:*"), ("rw", "prod:OWN:*")], || {
        assert_denied(&site.import(&ann, "", Some("prod"), &["G/db"]));
        let own = "&namespace=prod&group=OWN";
        assert_denied(&site.import(&ann, own, None, &["OWN/a", "G/db"]));
        let clone = |chosen: &str| {
            let request = "POST cs/configs?clone=true&tenant=prod&policy=OVERWRITE";
            site.send(&ann, request, "application/json", chosen.as_bytes())
        };
        assert_denied(&clone(r#"[{"cfgId":1,"group":"OWN","dataId":"a"}]"#));
        assert_denied(&clone(r#"[{"cfgId":2,"group":"G","dataId":"db"}]"#));
        assert_denied(&site.ask(&ann, "GET cs/configs?export=true&ids=2,1"));
        assert_denied(&site.ask(&ann, "DELETE cs/configs?delType=ids&ids=2,1"));
        let listen =
            "POST cs/configs/listener?Listening-Configs=db%02G%02%02prod%01a%02OWN%02%02prod%01";
        assert_eq!(site.ask(&ann, listen).text, "a%02OWN%02prod%01");
        assert_eq!(
            [site.content("G", "db"), site.content("OWN", "a")],
            ["secret", "mine"]
        );

        assert_eq!(
            clone(r#"[{"cfgId":2,"dataId":"b"}]"#).json()["data"]["succCount"],
            1
        );
        let imported = site.import(&ann, "", Some("prod"), &["OWN/a"]);
        assert_eq!(imported.json()["data"]["succCount"], 1);
        assert_eq!(
            [site.content("OWN", "a"), site.content("OWN", "b")],
            ["imported", "mine"]
        );
        assert_eq!(
            site.ask(&ann, "DELETE cs/configs?delType=ids&ids=2,99")
                .status,
            200
        );
        assert_eq!(site.content("OWN", "a"), "config data not exist\n");
    });
}

/// An id that is still free when a removal is checked may be taken when it is applied.
#[test]
fn a_removal_by_ids_spares_what_is_published_meanwhile() {
    const COUNT: usize = 40;
    let site = Site::new();
    let ann = token(&site.servers, 0, "ann", "pw");
    site.administer("POST auth/permissions?role=ann&resource=:*:*&action=rw");
    std::thread::scope(|scope| {
        for id in 3..3 + COUNT {
            let site = &site;
            let publish = format!("POST cs/configs?{DB}{id}&content=x");
            let published = scope.spawn(move || site.administer(&publish));
            site.ask(&ann, &format!("DELETE cs/configs?delType=ids&ids={id}"));
            published.join().expect("it is published");
        }
    });
    for id in 3..3 + COUNT {
        assert_eq!(site.content("G", &format!("db{id}")), "x", "{id}");
    }
}
