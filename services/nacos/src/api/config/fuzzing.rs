//! The fuzz checks for configurations, which the crate's `fuzzing.rs` calls.

use super::zip::{Item, pack, unpack};
use super::{checks, listen};
use crate::http::charset::Charset;
use crate::http::parameters::Parameters;
use crate::store::access::permission::Action;
use crate::store::pattern::{Like, is_like};

/// The answer to a listener names its configurations as it did.
pub(crate) fn listener(text: &str) {
    let Some(known) = listen::parse(text) else {
        return;
    };
    let answer = listen::names(&known);
    let again: String = form_urlencoded::parse(answer.as_bytes())
        .map(|(text, _)| text.replace('\u{1}', "\u{2}\u{1}"))
        .collect();
    assert!(answer.is_ascii(), "{answer}");
    let lines = again.split_inclusive('\u{1}');
    for (known, line) in known.iter().zip(lines) {
        let words: Vec<&str> = line.split('\u{2}').collect();
        assert_eq!(words[..2], [known.key.data_id(), known.key.group()]);
    }
    assert_eq!(again.matches('\u{1}').count(), known.len());
}

/// An accepted name is accepted again, as the same one.
pub(crate) fn names(parameters: &Parameters) {
    let _ = (checks::tag(parameters), checks::config_tags(parameters));
    let _ = checks::described(parameters, "desc", 128);
    let [pattern, text] =
        ["dataId", "group"].map(|name| parameters.first(name).unwrap_or_default());
    assert_eq!(Like::new(pattern).matches(text), is_like(pattern, text));
    let Ok(key) = checks::key(parameters, Action::Read) else {
        return;
    };
    let again = checks::named(key.tenant(), key.group(), key.data_id());
    assert_eq!(again.ok().as_ref(), Some(&key));
    assert!(is_like("*", key.data_id()) && is_like(key.data_id(), key.data_id()));
}

/// Checks that the contents of an archive can be packed and read again.
pub(crate) fn archive(bytes: &[u8]) {
    let Ok(unpacked) = unpack(bytes, Charset::default()) else {
        return;
    };
    let Ok(packed) = pack(&unpacked.items, false) else {
        return; // Two have the same name.
    };
    let again = unpack(&packed, Charset::default()).expect("an archive of this server");
    if !again.unrecognized.is_empty() {
        return; // An escaped name has become that of a file of macOS.
    }
    let contents = |items: &[Item]| {
        let contents = items.iter().map(|item| item.content.clone());
        contents.collect::<Vec<_>>()
    };
    assert_eq!(contents(&again.items), contents(&unpacked.items));
}

#[cfg(test)]
pub(crate) fn packed(is_v2: bool) -> Vec<u8> {
    let item = |name: &str| Item {
        group: "g".into(),
        data_id: name.into(),
        content: "open: true".into(),
        kind: Some("yaml".into()),
        app_name: Some("shop".into()),
        ..Item::default()
    };
    pack(&[item("a.yaml"), item("b")], is_v2).expect("short names")
}
