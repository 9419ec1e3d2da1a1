//! Reads both servers once more, and compares checksums of all that is copied.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::Serialize;

use super::client::Failure;
use super::merge::{Decision, Item, Merge, Part};
use super::reader::Servers;
use super::records::{Name, Namespace, Service};
use super::report::Report;
use crate::digest::hash;

/// Ends the line about an item that both servers have changed.
const CONFLICT: &str = "differs, and the target has a change of its own. Make both equal, or replace all such changes with --overwrite";

/// The checksums of one item. `None`: that server does not have it.
struct Sums {
    source: Option<u64>,
    target: Option<u64>,
    /// The item's count in the summary: 1 for a configuration, and the number of instances for a
    /// service.
    count: usize,
    /// The number of a service's instances that only the target has.
    extra_count: usize,
    /// Replaces the checksums of a configuration that the source has decrypted.
    encrypted: Option<Encrypted>,
    /// The reason for a difference, if the source has the item.
    decision: Option<Decision>,
}

/// The target's state of a configuration that cannot be copied, because the source gives it only
/// decrypted.
#[derive(Clone, Copy)]
enum Encrypted {
    /// The target lacks it, or has the plain text, which clients would try to decrypt.
    Unreadable,
    /// The target has another content. Only a client with the plug-in can compare the two.
    Published,
}

impl Sums {
    fn new<T: Serialize>(source: Option<&T>, target: Option<&T>, count: usize) -> Self {
        Self {
            source: source.map(hash),
            target: target.map(hash),
            count,
            extra_count: 0,
            encrypted: None,
            decision: None,
        }
    }
}

/// `present` has the namespaces of the target.
pub(super) async fn namespace(
    servers: &Arc<Servers>,
    namespace: &Namespace,
    present: &[Namespace],
    report: &mut Report<'_>,
) -> Result<(), String> {
    let label = namespace.label();
    if let Some(wanted) = &namespace.listed_as {
        let mut merge = Merge::load(servers, namespace, Item::Namespace).await?;
        match merge.judge(Part::Main, wanted, namespace.entry_in(present)) {
            Decision::Equal => {}
            Decision::Keep => report.line(format_args!(
                "{label}: the target has changed this namespace"
            )),
            Decision::Copy => report.problem(format_args!(
                "{label}: the target lacks this namespace, or has another name or description"
            )),
            Decision::Conflict => {
                report.problem(format_args!("{label}: this namespace {CONFLICT}"))
            }
        }
    }
    let shared = || (servers.clone(), namespace.clone());
    let Servers { source, target, .. } = &**servers;

    let title = format!("{label}: comparing configurations");
    let names = union(
        source.configurations(namespace).await?,
        target.configurations(namespace).await?,
    );
    let work = |name| {
        let (servers, namespace) = shared();
        async move { configuration(&servers, &namespace, &name).await }
    };
    let sums = report.each(&title, &names, work).await?;
    summarize(&title, "configurations", &sums, report);

    let title = format!("{label}: comparing services");
    let names = union(
        source.services(namespace).await?,
        target.services(namespace).await?,
    );
    let work = |name| {
        let (servers, namespace) = shared();
        async move { service(&servers, &namespace, &name).await }
    };
    let sums = report.each(&title, &names, work).await?;
    summarize(&title, "persistent instances", &sums, report);
    Ok(())
}

fn union(mut names: BTreeSet<Name>, others: BTreeSet<Name>) -> BTreeSet<Name> {
    names.extend(others);
    names
}

async fn configuration(
    servers: &Servers,
    namespace: &Namespace,
    name: &Name,
) -> Result<Sums, Failure> {
    let source = servers.source.configuration(namespace, name).await?;
    let target = servers.target.configuration(namespace, name).await?;
    let decrypted = source.as_ref().filter(|it| it.is_decrypted);
    let encrypted = decrypted.map(|source| match &target {
        Some(target) if target.content != source.content => Encrypted::Published,
        _ => Encrypted::Unreadable,
    });
    let mut decision = None;
    if let Some(wanted) = source.as_ref().filter(|_| source != target) {
        let mut merge = Merge::load(servers, namespace, Item::Configuration(name)).await?;
        decision = Some(merge.judge(Part::Main, wanted, target.as_ref()));
    }
    Ok(Sums {
        encrypted,
        decision,
        ..Sums::new(source.as_ref(), target.as_ref(), 1)
    })
}

async fn service(servers: &Servers, namespace: &Namespace, name: &Name) -> Result<Sums, Failure> {
    let is_copied = |service: &Service| !service.is_empty();
    let source = servers
        .source
        .service(namespace, name)
        .await?
        .filter(is_copied);
    let target = servers.target.service(namespace, name).await?;
    let mut decision = None;
    if let Some(wanted) = source.as_ref().filter(|_| source != target) {
        let mut merge = Merge::load(servers, namespace, Item::Service(name)).await?;
        decision = Some(merge.judge_service(wanted, target.as_ref()));
    }
    let mut target = target.filter(is_copied);
    let mut extra_count = 0;
    if let (Some(source), Some(target)) = (&source, &mut target) {
        let all = target.instance_count();
        target.restrict_to(source);
        extra_count = all - target.instance_count();
    }
    let count = source.as_ref().map_or(0, Service::instance_count);
    Ok(Sums {
        extra_count,
        decision,
        ..Sums::new(source.as_ref(), target.as_ref(), count)
    })
}

/// Reports the comparison of one kind of item. Items that only the target has or has changed are
/// named, and left out of the checksums.
fn summarize(title: &str, unit: &str, all: &[(Name, Sums)], report: &mut Report<'_>) {
    let (mut count, mut source, mut target) = (0, 0, 0);
    for (name, sums) in all {
        if let Some(encrypted) = sums.encrypted {
            match encrypted {
                Encrypted::Unreadable => report.problem(format_args!(
                    "{title}: {name} is skipped: the source stores it encrypted, and gives only the plain text. Publish it to the target with a client that has the encryption plug-in"
                )),
                Encrypted::Published => report.line(format_args!(
                    "{title}: {name} is encrypted and not compared. The target keeps its own content"
                )),
            }
            continue;
        }
        if sums.decision == Some(Decision::Keep) {
            report.line(format_args!(
                "{title}: the target has changed or removed {name}"
            ));
            continue;
        }
        match (sums.source, sums.target, sums.extra_count) {
            _ if sums.decision == Some(Decision::Conflict) => {
                report.problem(format_args!("{title}: {name} {CONFLICT}"))
            }
            (None, Some(_), _) => report.line(format_args!("{title}: only the target has {name}")),
            (Some(_), None, _) => report.problem(format_args!("{title}: the target lacks {name}")),
            (one, other, _) if one != other => {
                report.problem(format_args!("{title}: {name} differs"))
            }
            (.., 0) => {}
            (.., extra) => report.line(format_args!(
                "{title}: the target has {extra} more instances of {name}"
            )),
        }
        if sums.source.is_some() {
            count += sums.count;
            source = hash(&(source, name, sums.source));
            target = hash(&(target, name, sums.target));
        }
    }
    report.line(format_args!(
        "{title}: {count} {unit}, checksum {source:016x} at the source and {target:016x} at the target"
    ));
}
