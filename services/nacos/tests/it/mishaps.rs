//! Tests that the console loses and leaks nothing, in a browser. A browser is costly, so each test
//! is a long story.

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::access;
use crate::browser::Browser;
use crate::checked::until_upgraded;
use crate::daily_work::{open, send};
use crate::encodings::archive;
use crate::servers::Servers;

const CONFIG: &str = "cs/configs?dataId=a.yaml&group=DEFAULT_GROUP";
const INSTANCE: &str = "ns/instance?serviceName=s&ip=127.0.0.1&port=1&ephemeral=false";

impl Browser {
    fn go(&mut self, place: &str) {
        self.until(&format!("location.hash = {}", json!(format!("#/{place}"))));
    }

    /// Delays the page's next change on its way to the server, until `release`.
    fn hold(&mut self) {
        self.until(
            "((real) => window.fetch = async (url, options) => {
                if (options.method !== 'GET' && !url.pathname.endsWith('syntax')) {
                    window.fetch = real;
                    await new Promise((resolve) => window.release = resolve);
                }
                return real(url, options);
            })(fetch)",
        );
    }

    fn release(&mut self) {
        self.until("window.release() ?? delete window.release");
    }

    /// Runs `statement` before each request, with its `url` and `options`, until `reconnect`.
    fn intercept(&mut self, statement: &str) {
        self.until(&format!(
            "(window.direct = fetch, window.fetch = async (url, options) => {{
                {statement};
                return direct(url, options);
            }})"
        ));
    }

    fn reconnect(&mut self) {
        self.until("window.fetch = direct");
    }

    fn has_text(&mut self, text: &str) {
        let text = json!(text);
        self.until(&format!(
            "document.querySelector('textarea').value === {text}"
        ));
    }

    fn offers(&mut self, label: &str) -> bool {
        self.is_true(&format!(
            "[...document.querySelectorAll('a, button')].some((it) => it.innerText.trim() === {})",
            json!(label)
        ))
    }

    fn log_in(&mut self, user: &str) {
        self.shows("h1", "Log in");
        self.fill("username", user);
        self.fill("password", "pw");
        self.click("Log in");
        self.until("!document.querySelector('.login')");
    }

    /// Refusals are in the browser's log too.
    fn assert_no_exception(&self) {
        let is_exception = |it: &&Value| it["method"] == "Runtime.exceptionThrown";
        let exceptions = Vec::from_iter(self.errors.iter().filter(is_exception));
        assert!(exceptions.is_empty(), "{exceptions:#?}");
    }
}

fn content(servers: &Servers) -> String {
    servers.request(0, &format!("GET {CONFIG}"), &[]).text
}

fn publish_beta(servers: &Servers, name: &str, content: &str) {
    let line = format!("POST {name}&content={content}");
    let answer = servers.request(0, &line, &[("betaIps", "127.0.0.7")]);
    assert_eq!(answer.text, "true");
}

fn beta(servers: &Servers) -> Value {
    let answer = servers.request(0, &format!("GET {CONFIG}&beta=true"), &[]);
    answer.json()["data"]["content"].take()
}

#[test]
fn no_edit_is_lost() {
    let mut servers = Servers::start(1);
    until_upgraded(&servers);
    let fields = "type=json&desc=why&appName=shop&config_tags=x,y&use=all";
    send(&servers, &format!("POST {CONFIG}&{fields}&content=1"));
    let Some(mut page) = open(&servers, "en-US", "configurations/a.yaml") else {
        return;
    };
    page.resize(1280, 800);
    two_tabs_edit_one_configuration(&servers, &mut page);
    double_clicks_act_once(&servers, &mut page);
    typing_goes_on_during_a_publication(&servers, &mut page);
    betas_are_named_before_they_end(&servers, &mut page);
    a_deleted_configuration_returns_as_it_was(&servers, &mut page);
    copies_replace_nothing_unseen(&servers, &mut page);
    imports_conflict_only_with_others(&servers, &mut page);
    deletions_remove_nothing_unseen(&servers, &mut page);
    a_publication_outlasts_the_link(&servers, &mut page);
    instances_show_what_is_saved(&servers, &mut page);
    namespaces_keep_their_names_apart(&servers, &mut page);
    a_conflict_is_in_view_on_a_phone(&servers, &mut page);
    the_edit_outlasts_its_server(&mut servers, &mut page);
    page.assert_no_exception();
}

fn two_tabs_edit_one_configuration(servers: &Servers, page: &mut Browser) {
    page.append("2");
    page.click("Review changes");
    page.hold();
    page.click("Publish");
    page.in_another_tab(|other| {
        other.append("3");
        other.click("Review changes");
        other.click("Publish");
        other.shows("footer", "No changes");
    });
    page.release();
    page.shows("footer", "Somebody else has changed this");
    page.shows(".conflict .removed", "13");
    page.shows(".conflict .added", "12");
    assert!(!page.offers("Publish"));
    assert_eq!(content(servers), "13");
    page.click("Replace their version");
    page.click("Replace it now?");
    page.shows("footer", "No changes");
    assert_eq!(content(servers), "12");
}

fn double_clicks_act_once(servers: &Servers, page: &mut Browser) {
    // In a low window, the buttons stay at its lower edge.
    page.resize(1280, 360);
    page.append("4");
    assert_eq!(page.double_click("Review changes"), "Publish");
    page.shows(".compared", "These changes will be published");
    assert_eq!(page.double_click("Edit"), "Discard");
    page.has_text("124");
    assert_eq!(page.double_click("Delete"), "Delete it now?");
    page.shows("header .sure", "Delete it now?");
    page.click("Discard");
    page.has_text("12");
    page.resize(1280, 800);
    assert_eq!(content(servers), "12");
}

fn typing_goes_on_during_a_publication(servers: &Servers, page: &mut Browser) {
    page.append("5");
    page.click("Review changes");
    page.hold();
    page.click("Publish");
    page.click("Edit");
    page.append("6");
    page.release();
    page.click("Review changes");
    page.click("Publish");
    page.shows("footer", "No changes");
    page.append("7");
    page.has_text("12567");
    assert_eq!(content(servers), "1256");
}

/// It begins with a draft.
fn betas_are_named_before_they_end(servers: &Servers, page: &mut Browser) {
    publish_beta(servers, CONFIG, "8");
    page.shows(".notice", "A beta is running for 127.0.0.7");
    page.click("Review changes");
    page.until("document.querySelector('[name=betaIps]').placeholder.includes('running beta')");
    page.fill("betaIps", "127.0.0.8");
    page.shows(".diff .removed", "8");
    page.click("Replace the running beta");
    assert_eq!(beta(servers), "8");
    page.click("Replace it now?");
    page.shows(".facts", "127.0.0.8");
    assert_eq!(beta(servers), "12567");

    page.hold();
    page.click("Publish for all");
    publish_beta(servers, CONFIG, "9");
    page.release();
    page.shows(".failure", "your change was not made");
    assert_eq!(
        (content(servers), beta(servers)),
        ("1256".into(), json!("9"))
    );

    page.with("[aria-label='Select a.yaml']", "it.click()");
    page.go("configurations?tool=delete");
    page.click("Delete 1 now");
    page.shows(".failure", "DEFAULT_GROUP/a.yaml has a running beta");
    page.click("Select none");
}

fn a_deleted_configuration_returns_as_it_was(servers: &Servers, page: &mut Browser) {
    let fields = || {
        let all = servers.request(0, &format!("GET {CONFIG}&show=all"), &[]);
        ["content", "type", "desc", "appName", "configTags", "use"].map(|it| all.json()[it].take())
    };
    let expected = ["1256", "json", "why", "shop", "x,y", "all"];
    assert_eq!(fields(), expected);
    page.go("configurations/a.yaml");
    page.shows(".notice", "A beta is running");
    page.click("Delete");
    page.click("Delete it and stop its beta?");
    page.shows(".detail", "This configuration does not exist");
    assert_eq!(beta(servers), Value::Null);
    page.click("History");
    page.with(".versions a:has(.D)", "it.click()");
    page.click("Restore the deleted content");
    page.shows(".facts", "MD5");
    assert_eq!(fields(), expected);

    // A restore replaces only the content that its user has seen.
    page.until("document.querySelector('.versions li:first-child .I')");
    page.with(".versions li:last-child a", "it.click()");
    page.hold();
    page.click("Restore this version");
    send(servers, &format!("POST {CONFIG}&content=theirs"));
    page.release();
    page.shows(".version .notice", "Somebody else has published");
    page.shows(".diff .removed", "theirs");
    assert_eq!(content(servers), "theirs");
}

fn copies_replace_nothing_unseen(servers: &Servers, page: &mut Browser) {
    for group in ["G", "H"] {
        send(
            servers,
            &format!("POST cs/configs?dataId=twin&group={group}&content={group}"),
        );
    }
    page.go("configurations?q=twin");
    page.until("document.querySelectorAll('.item').length === 2");
    page.click("Clone");
    page.with("[name=policy]", "it.value = 'OVERWRITE'");
    page.fill("group", "DEFAULT_GROUP");
    page.click("Copy");
    page.shows(".failure", "The groups G, H each have twin");

    page.with(".choice .row input", "it.click()");
    page.fill("dataId", "a.yaml");
    send(servers, &format!("POST {CONFIG}&content=newer"));
    page.click("Copy");
    page.shows(".skipped", "It has changed since you opened this tool");
    // A retry is no consent, and a consent is only for the reported change.
    page.click("Copy");
    page.click("Replace the 1 changed");
    assert_eq!(content(servers), "newer");
    page.shows(".skipped a[href*='a.yaml?'][href*=history]", "History");
    send(servers, &format!("POST {CONFIG}&content=newest"));
    page.click("Replace them now?");
    page.click("Replace the 1 changed");
    assert_eq!(content(servers), "newest");
    page.click("Replace them now?");
    page.shows(".outcome", "1 published");
    assert_eq!(content(servers), "H");

    page.go("configurations/50%.yaml");
    page.shows(".detail", "A data ID needs letters, digits or _ - . :");
}

fn imports_conflict_only_with_others(servers: &Servers, page: &mut Browser) {
    page.go("configurations?tool=import");
    page.choose_file(&archive(&[("I/one", b"1")]));
    page.with("form .primary:enabled", "it.click()");
    page.shows(".outcome", "1 published, 0 skipped");
    // The last two files name one configuration.
    let files = archive(&[("I/one", b"1"), ("I/t.x", b"2"), ("I/t%2Ex", b"3")]);
    page.choose_file(&files);
    page.with("[name=policy]", "it.value = 'OVERWRITE'");
    page.with("form .primary:enabled", "it.click()");
    page.shows(".outcome", "2 published, 1 skipped");
    page.shows(".skipped", "A later file has the same name");
    assert_eq!(send(servers, "GET cs/configs?group=I&dataId=t.x"), "3");

    // The same content does not hide a new description.
    send(
        servers,
        "POST cs/configs?group=I&dataId=one&content=1&desc=theirs",
    );
    // Another edit comes after the import's publication, and before its report.
    page.intercept(
        "if (url.searchParams.has('import')) {
            window.fetch = direct;
            const answer = await direct(url, options);
            await direct(new URL('?group=I&dataId=t.x&content=theirs', url), { method: 'POST' });
            return answer;
        }",
    );
    page.with("form .primary:enabled", "it.click()");
    page.shows(".outcome", "1 published, 2 skipped");
    page.shows(".skipped .row:has(a)", "I/one");
    // The consent covers no other configuration of the archive.
    page.click("Replace the 1 changed");
    page.click("Replace them now?");
    page.shows(".outcome", "1 published, 0 skipped");
    assert_eq!(send(servers, "GET cs/configs?group=I&dataId=t.x"), "theirs");
}

fn deletions_remove_nothing_unseen(servers: &Servers, page: &mut Browser) {
    let name = "cs/configs?group=I&dataId=one";
    page.with("[aria-label='Select one']", "it.click()");
    page.click("Delete");
    page.shows(".detail", "Delete 1 now");
    send(servers, &format!("POST {name}&content=theirs"));
    for _ in 0..2 {
        page.click("Delete 1 now");
        page.shows(".failure", "I/one has changed since you opened this tool");
    }
    page.go("configurations/one?group=I");
    page.has_text("theirs");
    page.go("configurations?tool=delete");
    page.click("Delete 1 now");
    page.until("!document.querySelector('.detail')");
    assert_eq!(servers.request(0, &format!("GET {name}"), &[]).status, 404);
}

fn a_publication_outlasts_the_link(servers: &Servers, page: &mut Browser) {
    let name = "cs/configs?group=DEFAULT_GROUP&dataId=mixed";
    send(servers, &format!("POST {name}&content=4"));
    page.go("configurations/mixed");
    page.has_text("4");
    page.append("5");
    page.click("Review changes");
    page.intercept("if (options.method === 'GET') throw new Error('lost')");
    page.click("Publish");
    page.shows("footer", "Your change is saved");
    page.click("Edit");
    page.has_text("45");
    page.append("6");
    page.reconnect();
    page.until("!document.querySelector('footer .notice')");
    page.click("Review changes");
    page.click("Publish");
    page.shows("footer", "No changes");
    let stored = send(servers, "GET cs/configs?group=DEFAULT_GROUP&dataId=mixed");
    assert_eq!(stored, "456");
}

fn instances_show_what_is_saved(servers: &Servers, page: &mut Browser) {
    let instance = || servers.request(0, &format!("GET {INSTANCE}"), &[]).json();
    // This instance stays healthy without beats.
    let lives = "preserved.heart.beat.timeout=600000,preserved.ip.delete.timeout=600000";
    send(
        servers,
        &format!(
            "POST ns/instance?serviceName=off&ip=127.0.0.1&port=1&enabled=false&metadata={lives}"
        ),
    );
    send(servers, &format!("POST {INSTANCE}&weight=3&metadata=old=1"));
    page.go("services/s");
    page.shows("a.row[href*='/off'] .health.bad", "0/1");

    page.click("Metadata");
    page.fill("metadata", r#"{"mine": "2"}"#);
    page.hold();
    page.with(".settings .primary", "it.click()");
    send(
        servers,
        &format!("PATCH {INSTANCE}&metadata=old=1,theirs=3"),
    );
    page.release();
    page.shows(".conflict .added", "theirs");
    page.shows(".conflict .added", "mine");
    assert_eq!(instance()["metadata"], json!({"old": "1", "theirs": "3"}));

    page.fill("weight", "0");
    page.with(".search", "it.focus()");
    page.shows(".weight", "Not saved");
    assert_eq!(instance()["weight"], 3.0);
    page.with(".weight .primary", "it.click()");
    page.until("!document.querySelector('.weight .unsaved')");
    assert_eq!(instance()["weight"], 0.0);

    send(servers, &format!("DELETE {INSTANCE}"));
    page.shows(".settings", "Not saved Metadata 127.0.0.1:1");
    page.has_text(r#"{"mine": "2"}"#);
    page.click("Discard");
}

fn namespaces_keep_their_names_apart(servers: &Servers, page: &mut Browser) {
    send(
        servers,
        "POST console/namespaces?customNamespaceId=dev&namespaceName=Dev",
    );
    page.go("namespaces?new=yes");
    page.fill("name", "Dev");
    page.click("Create");
    page.shows(".failure", "Another namespace has this name");
    page.go("namespaces/dev");
    page.shows(".detail .facts", "dev");
    page.fill("name", "public");
    page.click("Save");
    page.shows(".failure", "Another namespace has this name");
    send(
        servers,
        "PUT console/namespaces?namespace=dev&namespaceShowName=Theirs",
    );
    page.shows(".conflict", "Name: Theirs → public");
    page.click("Cancel");
}

fn a_conflict_is_in_view_on_a_phone(servers: &Servers, page: &mut Browser) {
    page.resize(375, 700);
    page.go("configurations");
    page.until("document.querySelector('.joined .search').offsetWidth > 150");
    page.go("configurations/a.yaml");
    page.append(&"\nmine: 1".repeat(200));
    send(servers, &format!("POST {CONFIG}&content=theirs"));
    page.until(
        "(({ top, bottom }) => top > 0 && bottom < innerHeight)(document.querySelector('footer [role=alert]').getBoundingClientRect())",
    );
    page.until("document.documentElement.scrollWidth <= innerWidth");
}

/// It begins with a draft.
fn the_edit_outlasts_its_server(servers: &mut Servers, page: &mut Browser) {
    let draft = format!("H{}", "\nmine: 1".repeat(200));
    servers.signal(0, Signal::STOP);
    page.shows(".lost", "The server does not answer");
    page.has_text(&draft);
    servers.kill(0);
    page.click("Cluster");
    page.shows(".verdict.bad", "does not answer");
    page.shows(".servers .state.bad", "No answer");
    page.with(".lost a", "it.click()");
    page.has_text(&draft);
}

#[test]
fn a_user_sees_only_its_own() {
    let servers = access::start(1);
    let Some(mut page) = open(&servers, "en-US", "users") else {
        return;
    };
    page.fill("password", "pw");
    page.fill("repeated", "wp");
    page.click("Set password");
    page.shows(".failure", "The two passwords differ");
    page.fill("repeated", "pw");
    page.click("Set password");
    page.shows(".bar", "Log out");
    let token = access::token(&servers, 0, "nacos", "pw");
    for line in [
        "POST console/namespaces?customNamespaceId=dev&namespaceName=Dev",
        "POST console/namespaces?customNamespaceId=hidden&namespaceName=hidden",
        "POST cs/configs?tenant=dev&group=G&dataId=in-group&content=1",
        "POST cs/configs?tenant=dev&group=H&dataId=by-name&content=2",
        "POST cs/configs?tenant=dev&group=H&dataId=hidden&content=2",
        "POST ns/instance?namespaceId=dev&serviceName=G@@in-group&ip=127.0.0.1&port=1&ephemeral=false",
        "POST ns/service?namespaceId=dev&serviceName=H@@hidden",
        "POST auth/users?username=ann&password=pw",
        "POST auth/roles?username=ann&role=r",
    ] {
        send(&servers, &format!("{line}&accessToken={token}"));
    }
    page.go("users/ann");
    for (field, value, resource) in [
        ("group", "G", "dev:G:*"),
        ("name", "by-name", "dev:*:config/by-name"),
    ] {
        page.with("[name=namespace] [value=dev]", "it.selected = true");
        page.fill(field, value);
        page.click("Add permission");
        page.shows(".permissions", resource);
        page.until(&format!(
            "document.querySelector('[name={field}]').value === ''"
        ));
    }

    // The administrator leaves drafts in two tabs, and a search in the history.
    page.go("configurations?namespace=dev&new=yes&q=hidden");
    page.append("password: hidden");
    page.go("configurations/in-group?namespace=dev&group=G");
    page.has_text("1");
    page.append("hidden");
    // A token that is no longer valid ends no draft.
    page.until("localStorage['nacos.accessToken'] += 'A'");
    page.log_in("nacos");
    page.has_text("1hidden");
    page.in_another_tab(|other| {
        other.append("hidden");
        // Nor does it prevent a logout.
        other.until("localStorage['nacos.accessToken'] += 'A'");
        other.shows("h1", "Log in");
        other.click("Log out");
        other.until("!localStorage['nacos.accessToken']");
        other.shows("h1", "Log in");
    });
    let shows_nothing_hidden = |page: &mut Browser| {
        let values = "[...document.querySelectorAll('input, textarea')].map((it) => it.value)";
        let all = format!("[location.href, document.title, document.body.textContent, {values}]");
        assert!(page.is_true(&format!("!{all}.join().includes('hidden')")));
    };
    page.log_in("ann");
    page.shows(".services", "in-group");
    shows_nothing_hidden(&mut page);
    page.until(
        "(history.back(), addEventListener('hashchange', () => window.isBack = true), true)",
    );
    page.until("window.isBack");
    shows_nothing_hidden(&mut page);
    page.go("namespaces");
    page.shows("main", "This view is for administrators");
    shows_nothing_hidden(&mut page);

    page.go("configurations?namespace=dev&by=content&q=2");
    page.shows(".configurations", "by-name");
    shows_nothing_hidden(&mut page);
    page.go("configurations/in-group?namespace=dev&group=G");
    page.has_text("1");
    page.until("document.querySelectorAll('.item').length === 2");
    page.until("document.querySelector('textarea').readOnly");
    for label in ["New", "Import", "Clone", "Delete", "Review changes"] {
        assert!(!page.offers(label), "{label}");
    }
    page.go("services/in-group?namespace=dev&group=G");
    page.shows(".instances", "127.0.0.1:1");
    for label in ["Settings", "Metadata", "Disable", "Save"] {
        assert!(!page.offers(label), "{label}");
    }
    let permission = "role=r&resource=dev:G:naming/*&action=w";
    send(
        &servers,
        &format!("POST auth/permissions?{permission}&accessToken={token}"),
    );
    page.click("Disable");
    page.shows(".instances .state", "Disabled");

    // Another person gets the name, and logs in where the first has left a draft.
    let grant = [
        "POST auth/roles?username=ann&role=w",
        "POST auth/permissions?role=w&resource=dev:G:config/*&action=rw",
    ];
    let as_admin = |line: &str| send(&servers, &format!("{line}&accessToken={token}"));
    for line in grant {
        as_admin(line);
    }
    page.go("configurations/in-group?namespace=dev&group=G");
    page.until("document.querySelector('textarea')?.readOnly === false");
    page.append("hidden");
    as_admin("DELETE auth/users?username=ann");
    as_admin("POST auth/users?username=ann&password=pw");
    as_admin(grant[0]);
    page.log_in("ann");
    page.shows(".bar select", "Dev");
    page.go("configurations/in-group?namespace=dev&group=G");
    page.has_text("1");
    shows_nothing_hidden(&mut page);
    page.assert_no_exception();
}
