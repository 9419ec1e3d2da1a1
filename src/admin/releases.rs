//! The reports of hosts that run another release. 0.1.5 is the oldest one that a client talks to.
//!
//! A host of 0.1.5 reports its holds and its exclusion only as text, so a client parses that text
//! into the typed fields. It reads the roster of such a host, and sends it none. All this can go
//! when 0.1.5 is no longer supported.

use std::io;

use crate::admin::report::{GroupReport, HoldReport, HostReport};

/// Their hosts lack requests and fields on which the tool relies to lose no replica and no hold.
const UNSUPPORTED_VERSIONS: [&str; 5] = ["0.1.0", "0.1.1", "0.1.2", "0.1.3", "0.1.4"];

/// Refuses the report of a host that is too old, and completes that of a host of 0.1.5.
pub(super) fn admit(host: &mut HostReport) -> io::Result<()> {
    if UNSUPPORTED_VERSIONS.contains(&host.version.as_str()) {
        let why = format!(
            "node {} is too old (release {}): upgrade it through release 0.1.5, with the tool of 0.1.5",
            host.node, host.version
        );
        return Err(io::Error::new(io::ErrorKind::Unsupported, why));
    }
    if host.version == "0.1.5" {
        host.groups.iter_mut().for_each(parse_texts);
    }
    Ok(())
}

impl HostReport {
    /// Whether the host stores the roster of this release.
    #[doc(hidden)]
    pub fn stores_roster(&self) -> bool {
        self.roster.is_some() && self.version != "0.1.5"
    }
}

fn parse_texts(group: &mut GroupReport) {
    group.is_excluded = group.problems.iter().any(|it| it.starts_with("excluded: "));
    group.named_holds = group.holds.iter().filter_map(|it| parse_hold(it)).collect();
}

fn parse_hold(text: &str) -> Option<HoldReport> {
    let (name, rest) = text.rsplit_once("\" holds the log from entry ")?;
    let (from, max_bytes) = rest.strip_suffix(" bytes")?.split_once(", up to ")?;
    Some(HoldReport {
        name: unescape(name.strip_prefix('"')?)?,
        from: from.parse().ok()?,
        max_bytes: max_bytes.parse().ok()?,
    })
}

/// Undoes the escapes of `Debug`.
fn unescape(mut escaped: &str) -> Option<String> {
    let mut text = String::new();
    while let Some((plain, rest)) = escaped.split_once('\\') {
        let (kind, mut rest) = rest.split_at_checked(1)?;
        text += plain;
        text.push(match kind {
            "0" => '\0',
            "n" => '\n',
            "r" => '\r',
            "t" => '\t',
            "u" => {
                let digits;
                (digits, rest) = rest.strip_prefix('{')?.split_once('}')?;
                char::from_u32(u32::from_str_radix(digits, 16).ok()?)?
            }
            other => other.parse().ok()?,
        });
        escaped = rest;
    }
    Some(text + escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admitted(version: &str, group: GroupReport) -> GroupReport {
        let mut host = HostReport {
            version: version.into(),
            groups: vec![group],
            ..HostReport::default()
        };
        admit(&mut host).expect("it is supported");
        host.groups.remove(0)
    }

    #[test]
    fn the_roster_of_0_1_5_is_read_and_not_written() {
        let text = r#"{"version":"0.1.5","roster":{"hosts":{"1":{"revision":1,"addr":"one:7100"}},"groups":{"revision":1,"ranges":[[0,1]]}}}"#;
        let host: HostReport = serde_json::from_str(text).expect("valid");
        let roster = host.roster.as_ref().expect("it has one");
        assert!(roster.hosts().eq([(1, "one:7100")]) && roster.groups().eq([0, 1]));
        assert!(!host.stores_roster());
    }

    #[test]
    fn the_texts_of_0_1_5_are_parsed_and_those_of_later_releases_are_not() {
        let text = r#""client/export" holds the log from entry 7, up to 9 bytes"#;
        for name in ["client/export", "\"\\'\0\n\r\t\u{7f}\u{301}é", text] {
            let group = GroupReport {
                holds: vec![format!(
                    "{name:?} holds the log from entry 7, up to 9 bytes"
                )],
                problems: vec!["excluded: by node 2".into()],
                ..GroupReport::default()
            };
            assert!(name != "client/export" || group.holds == [text]);
            assert_eq!(admitted("0.2.0", group.clone()), group);
            let hold = HoldReport {
                name: name.into(),
                from: 7,
                max_bytes: 9,
            };
            let parsed = admitted("0.1.5", group);
            assert_eq!(parsed.named_holds, [hold]);
            assert!(parsed.is_excluded);
        }
        assert!(!admitted("0.1.5", GroupReport::default()).is_excluded);
    }
}
