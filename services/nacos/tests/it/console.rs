//! Tests of the console in a browser.

use crate::browser::Browser;
use crate::servers::Servers;

const KEY: [(&str, &str); 2] = [("dataId", "shop.yaml"), ("group", "DEFAULT_GROUP")];

fn publish(servers: &Servers, content: &str) {
    let [data_id, group] = KEY;
    let fields = [
        data_id,
        group,
        ("content", content),
        ("desc", "why"),
        ("use", "shop"),
    ];
    let answer = servers.post(0, "cs/configs", &fields);
    assert_eq!(answer.text, "true");
}

#[test]
fn an_operator_changes_a_configuration_and_takes_it_back() {
    let servers = Servers::start(1);
    let attack = "<img src=x onerror=\"document.title='attacked'\">";
    publish(&servers, &format!("open: true\nbanner: {attack}\n"));
    let url = format!("http://127.0.0.1:{}/nacos#/configurations", servers.port(0));
    let Some(mut page) = Browser::open(&url) else {
        return;
    };
    page.until("document.querySelector('nav .row .name').innerText === 'shop.yaml'");
    page.until("document.querySelector('nav .row').click() || true");
    page.until("document.querySelector('textarea').value.startsWith('open: true')");

    // What others publish appears by itself.
    publish(&servers, &format!("open: false\nbanner: {attack}\n"));
    page.until("document.querySelector('textarea').value.startsWith('open: false')");

    page.until("document.querySelector('textarea').setSelectionRange(6, 11) || document.querySelector('textarea').focus() || true");
    page.type_text("soon");
    page.click("Review changes");
    page.until("document.querySelector('.diff .added mark').innerText === 'soon'");
    page.click("Publish");
    let content = || servers.get(0, "cs/configs", &KEY).text;
    servers.until("it is published", || {
        (content() == format!("open: soon\nbanner: {attack}\n")).then_some(())
    });

    page.click("History");
    page.until("document.querySelectorAll('.versions li').length === 3");
    page.until("document.querySelectorAll('.versions li a')[1].click() || true");
    page.click("Restore this version");
    servers.until("it is restored", || {
        content().starts_with("open: false").then_some(())
    });
    page.until("document.querySelectorAll('.versions li').length === 4");
    // Neither the editor nor the restore has erased the fields that it does not change.
    let detail = servers.get(0, "cs/configs/catalog", &KEY).json()["data"].take();
    assert_eq!([&detail["desc"], &detail["use"]], ["why", "shop"]);

    page.click("Cluster");
    page.until("document.querySelector('.verdict').innerText === 'All servers are up.'");
    page.until("!document.querySelector('img[src=x]') && document.title !== 'attacked'");
    assert!(page.errors.is_empty(), "{:#?}", page.errors);
}

#[test]
fn an_operator_creates_changes_and_deletes_a_namespace() {
    let servers = Servers::start(1);
    let url = format!("http://127.0.0.1:{}/nacos#/namespaces", servers.port(0));
    let Some(mut page) = Browser::open(&url) else {
        return;
    };
    page.click("New");
    page.fill("name", "Development");
    page.fill("id", "no id");
    page.click("Create");
    page.until("document.querySelector('.failure').innerText.includes('other characters')");
    page.fill("id", "dev");
    page.click("Create");
    let names = || {
        let list = servers.get(0, "console/namespaces", &[]).json();
        let list = list["data"].as_array().expect("a list").clone();
        let name = |one: &serde_json::Value| one["namespaceShowName"].as_str().map(str::to_owned);
        list.iter().filter_map(name).collect::<Vec<_>>()
    };
    page.until("document.querySelectorAll('.namespaces .row').length === 2");
    assert_eq!(names(), ["public", "Development"]);

    // The form of the new namespace has a field with the same name and value.
    page.until("!document.querySelector('.detail')");
    page.until("document.querySelector('a.row').click() || true");
    page.until("document.querySelector('[name=name]').value === 'Development'");
    page.fill("name", "Test");
    page.fill("description", "for all");
    page.click("Save");
    page.until("document.querySelector('a.row .name').innerText === 'Test'");
    let detail = [("show", "all"), ("namespaceId", "dev")];
    let detail = servers.get(0, "console/namespaces", &detail).json();
    assert_eq!(detail["namespaceDesc"], "for all");
    // The fields have the new values, and not the first ones.
    page.until("!document.querySelector('.unsaved')");
    page.until("document.querySelector('[name=description]').value === 'for all'");

    page.click("Delete");
    page.click("Delete it now?");
    page.until("document.querySelectorAll('.namespaces .row').length === 1");
    assert_eq!(names(), ["public"]);
    assert!(page.errors.is_empty(), "{:#?}", page.errors);
}

#[test]
fn stored_content_runs_no_script_in_the_origin_of_the_console() {
    let servers = Servers::start(1);
    let page = "<html xmlns='http://www.w3.org/1999/xhtml'><body><p id='p'>stored</p>\
                <script>document.getElementById('p').textContent = 'ran'</script></body></html>";
    for kind in ["html", "xml", "text"] {
        let name = [("dataId", kind), ("group", "g")];
        let published = [&name[..], &[("type", kind), ("content", page)]].concat();
        assert_eq!(servers.post(0, "cs/configs", &published).text, "true");
        let answer = servers.get(0, "cs/configs", &name);
        assert_eq!(answer.text, page);
        assert!(
            answer
                .header("content-security-policy")
                .starts_with("sandbox;")
        );
        assert_eq!(answer.header("x-content-type-options"), "nosniff");
    }
    let url = format!(
        "http://127.0.0.1:{}/nacos/v1/cs/configs?group=g&dataId=html",
        servers.port(0)
    );
    let Some(mut page) = Browser::open(&url) else {
        return;
    };
    page.until("document.readyState === 'complete' && document.getElementById('p')?.textContent === 'stored'");
    page.until("window.origin === 'null'");
}
