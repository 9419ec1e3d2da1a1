//! Compares `docs/options.md` with the options of the builder and their defaults.

use std::collections::BTreeMap;

use super::*;

/// The value as `Debug` prints it.
fn debug_form(documented: &str) -> String {
    let units = [(" KiB", 10), (" MiB", 20), (" GiB", 30)];
    let size = units.iter().find_map(|(unit, shift)| {
        Some(documented.strip_suffix(unit)?.parse::<u64>().ok()? << shift)
    });
    size.map_or(documented.into(), |bytes| bytes.to_string())
}

#[test]
fn the_page_of_options_has_every_option_with_its_default() {
    let page = include_str!("../../docs/options.md");
    let rows = page.lines().filter_map(|line| {
        let (name, rest) = line.strip_prefix("| `")?.split_once("` | ")?;
        Some((name, rest.split_once(" |")?.0.trim_matches('`')))
    });
    let rows: BTreeMap<&str, &str> = rows.collect();
    let methods = include_str!("options.rs").split("pub fn ");
    let mut setters =
        Vec::from_iter(methods.filter_map(|it| Some(it.split_once("(mut self, ")?.0)));
    setters.sort_unstable();
    assert_eq!(Vec::from_iter(rows.keys().copied()), setters);

    let members = vec![Member::voter(NodeId(1), "as in the list of members")];
    let builder = Node::builder(NodeId(1), "unused", members)
        .batch_pause(GroupConfig::BATCH_PAUSE)
        .max_replay_time(GroupConfig::MAX_REPLAY_TIME);
    let fields = format!("{builder:?}").replace("GroupConfig { id:", " group_id:");
    for (name, default) in rows {
        let (_, found) = fields.split_once(&format!(" {name}: ")).expect(name);
        let value = debug_form(default);
        let forms = ["{},", "{} }", "Some({})", "Guard { secrets: {},", "\"{}\""];
        let is_right = forms
            .iter()
            .any(|form| found.starts_with(&form.replace("{}", &value)));
        assert!(
            is_right,
            "{name} is documented as {default}, and is {found:.30}"
        );
    }
}
