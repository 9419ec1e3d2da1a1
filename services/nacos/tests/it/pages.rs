//! Tests of paging in lists and searches.

use crate::servers::Servers;

#[test]
fn a_page_has_the_next_names_of_its_namespace_also_after_removals() {
    let servers = Servers::start(1);
    for (tenant, group, data_id) in [
        ("t", "H", "a"),
        ("t", "G", "b"),
        ("", "G", "other"),
        ("t", "G", "ab"),
        ("t", "G", "gone"),
        ("t", "GG", "a"),
        ("t", "G", "a"),
        ("t2", "G", "a"),
    ] {
        let line =
            format!("POST cs/configs?tenant={tenant}&group={group}&dataId={data_id}&content=1");
        assert_eq!(servers.request(0, &line, &[]).text, "true");
    }
    servers.request(0, "DELETE cs/configs?tenant=t&group=G&dataId=gone", &[]);
    // A content for a tag alone is in no list.
    servers.request(
        0,
        "POST cs/configs?tenant=t&group=G&dataId=c&tag=x&content=1",
        &[],
    );
    for (query, expected) in [
        ("tenant=t&group=&dataId=&pageNo=1", "5: G/a G/ab"),
        ("tenant=t&group=*&dataId=**&pageNo=2", "5: G/b GG/a"),
        (
            "tenant=t&group=&dataId=&pageNo=3&withContent=false",
            "5: H/a",
        ),
        ("tenant=t&group=&dataId=&pageNo=4", "5: "),
        ("tenant=t&group=G&dataId=&pageNo=2", "3: G/b"),
        ("tenant=t&group=G&dataId=a&pageNo=1", "1: G/a"),
        ("tenant=t&group=G*&dataId=a&pageNo=1", "2: G/a GG/a"),
        ("tenant=t*&group=G&dataId=a&pageNo=1", "2: G/a G/a"),
        ("tenant=none&group=&dataId=&pageNo=1", "0: "),
    ] {
        let line = format!("GET cs/configs?search=blur&pageSize=2&{query}");
        let page = servers.request(0, &line, &[]).json();
        let items = page["pageItems"].as_array().expect("a list").iter();
        let names: Vec<_> = items
            .map(|it| format!("{}/{}", it["group"], it["dataId"]))
            .collect();
        let found = format!("{}: {}", page["totalCount"], names.join(" "));
        assert_eq!(found.replace('"', ""), expected, "{query}");
    }
}

#[test]
fn a_page_of_services_has_those_of_its_group_and_their_number() {
    let servers = Servers::start(1);
    for line in [
        "POST G@@b",
        "POST G@@a",
        "POST G.x@@a",
        "POST GG@@a",
        "POST G@@gone",
        "POST H@@gone",
        "POST G@@c",
        "POST G@@other&namespaceId=t",
        "PUT G@@a",
        "DELETE G@@gone",
        "DELETE H@@gone",
    ] {
        let line = line.replace(' ', " ns/service?protectThreshold=0.5&serviceName=");
        assert_eq!(servers.request(0, &line, &[]).text, "ok");
    }
    for (query, expected) in [
        ("groupName=G&pageNo=1", r#"3 ["a","b"]"#),
        ("groupName=G&pageNo=2", r#"3 ["c"]"#),
        ("groupName=H&pageNo=1", "0 []"),
        ("groupName=*&pageNo=3", r#"5 ["GG@@a"]"#),
        ("groupName=*&pageNo=1&namespaceId=t", r#"1 ["G@@other"]"#),
    ] {
        let page = servers
            .request(0, &format!("GET ns/service/list?pageSize=2&{query}"), &[])
            .json();
        assert_eq!(format!("{} {}", page["count"], page["doms"]), expected);
    }
}
