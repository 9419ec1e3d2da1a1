//! Lists of what a build offers, one line each, and the comparison with that of a release.
//!
//! A line `OFFER => DEMAND` says what a user of the offer has to provide or to handle: a field of a
//! struct literal, a variant in a `match`, a required flag. A later build may add offers and drop
//! demands, and not the other way round.

use std::collections::BTreeSet;
use std::fs;

use crate::release::Release;

pub(crate) type Lines = BTreeSet<String>;

pub(crate) const DEMANDS: &str = " => ";

pub(crate) fn read(release: Release, name: &str) -> Lines {
    let path = release.file(name);
    let text = fs::read_to_string(&path);
    let text = text.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    assert!(!text.is_empty(), "{} is empty", path.display());
    text.lines().map(String::from).collect()
}

pub(crate) fn record(release: Release, name: &str, lines: &Lines) {
    let text: String = lines.iter().map(|line| format!("{line}\n")).collect();
    fs::write(release.new_file(name), text).expect("written");
}

/// The changes that would break a user of the release.
pub(crate) fn broken(released: &Lines, now: &Lines) -> Vec<String> {
    let gone = released.difference(now);
    let gone = gone.filter(|line| !line.contains(DEMANDS));
    let is_demand = |line: &&String| {
        let offer = line.split_once(DEMANDS);
        offer.is_some_and(|(offer, _)| released.contains(offer))
    };
    let demands = now.difference(released).filter(is_demand);
    let gone = gone.map(|line| format!("gone: {line}"));
    gone.chain(demands.map(|line| format!("new demand: {line}")))
        .collect()
}

pub(crate) fn assert_kept(release: Release, released: &Lines, now: &Lines) {
    let mut broken = broken(released, now);
    broken.retain(|line| !include_str!("compatible").lines().any(|it| it == line));
    let (commit, broken) = (release.commit, broken.join("\n"));
    assert!(
        broken.is_empty(),
        "this breaks users of {commit}:\n{broken}"
    );
}
