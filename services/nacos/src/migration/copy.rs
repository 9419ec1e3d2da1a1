//! Copies the records that are new or have changed at the source (`merge.rs`).

use std::sync::Arc;

use axum::http::Method;

use super::client::{Failure, Form};
use super::merge::{Decision, Item, Merge, Part};
use super::reader::Servers;
use super::records::{Name, Namespace, Service};
use super::report::Report;
use crate::store::config::content::Content;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Created,
    Updated,
    Unchanged,
    /// The target keeps its own change of the item, or of a part of it.
    Skipped,
    /// The item was removed meanwhile, is a service with only ephemeral instances, or is decrypted,
    /// which the comparison reports.
    NothingToCopy,
}

/// Copies a namespace with its configurations and services. `present` has the namespaces of the
/// target.
pub(super) async fn namespace(
    servers: &Arc<Servers>,
    namespace: &Namespace,
    present: &[Namespace],
    report: &mut Report<'_>,
) -> Result<(), String> {
    let label = namespace.label();
    match entry(servers, namespace, present).await {
        Ok(Decision::Keep | Decision::Conflict) => report.line(format_args!(
            "{label}: skipped the name and description, which the target has changed or removed"
        )),
        Ok(_) => {}
        Err(failure) => report.problem(format_args!("{label}: {}", failure.text)),
    }
    let shared = || (servers.clone(), namespace.clone());

    let title = format!("{label}: copying configurations");
    let names = servers.source.configurations(namespace).await?;
    let work = |name| {
        let (servers, namespace) = shared();
        async move { configuration(&servers, &namespace, &name).await }
    };
    let outcomes = report.each(&title, &names, work).await?;
    summarize(&title, &outcomes, report);

    let title = format!("{label}: copying services");
    let names = servers.source.services(namespace).await?;
    let work = |name| {
        let (servers, namespace) = shared();
        async move { service(&servers, &namespace, &name).await }
    };
    let outcomes = report.each(&title, &names, work).await?;
    summarize(&title, &outcomes, report);
    Ok(())
}

fn summarize(title: &str, outcomes: &[(Name, Outcome)], report: &mut Report<'_>) {
    let with = |outcome| outcomes.iter().filter(move |(_, is)| *is == outcome);
    for (name, _) in with(Outcome::Updated) {
        report.line(format_args!("{title}: updated {name}"));
    }
    for (name, _) in with(Outcome::Skipped) {
        report.line(format_args!(
            "{title}: skipped {name}: the target keeps its own change"
        ));
    }
    let [created, updated, unchanged, skipped] = [
        Outcome::Created,
        Outcome::Updated,
        Outcome::Unchanged,
        Outcome::Skipped,
    ]
    .map(|it| with(it).count());
    report.line(format_args!(
        "{title}: {created} created, {updated} updated, {unchanged} unchanged, {skipped} skipped"
    ));
}

/// Sends the parameters that name something, and those that describe it. Returns whether the target
/// has made the change.
async fn write(
    servers: &Servers,
    (method, path): (Method, &str),
    names: Form<'_>,
    more: &[(&str, String)],
) -> Result<bool, Failure> {
    let more = more.iter().map(|(name, value)| (*name, &**value));
    let form: Vec<_> = names.iter().copied().chain(more).collect();
    match servers.target.client.send(method, path, &form).await {
        Err(failure) if failure.text.contains("Cas publish fail") => Ok(false),
        answer => Ok(answer? != "false"),
    }
}

/// The entry in the list of namespaces.
async fn entry(
    servers: &Servers,
    namespace: &Namespace,
    present: &[Namespace],
) -> Result<Decision, Failure> {
    let Some(wanted @ (name, description)) = &namespace.listed_as else {
        return Ok(Decision::Equal);
    };
    let present = namespace.entry_in(present);
    let mut merge = Merge::load(servers, namespace, Item::Namespace).await?;
    let decision = merge.judge(Part::Main, wanted, present);
    let (method, [id_key, name_key]) = match present {
        Some(_) => (Method::PUT, ["namespace", "namespaceShowName"]),
        None => (Method::POST, ["customNamespaceId", "namespaceName"]),
    };
    let form = [
        (id_key, &*namespace.id),
        (name_key, name),
        ("namespaceDesc", description),
    ];
    if decision == Decision::Copy
        && write(servers, (method, "v1/console/namespaces"), &form, &[]).await?
    {
        merge.agree(Part::Main, wanted);
    }
    merge.save().await.map(|()| decision)
}

async fn configuration(
    servers: &Servers,
    namespace: &Namespace,
    name: &Name,
) -> Result<Outcome, Failure> {
    let wanted = servers.source.configuration(namespace, name).await?;
    let Some(wanted) = wanted.filter(|it| !it.is_decrypted) else {
        return Ok(Outcome::NothingToCopy);
    };
    let present = servers.target.configuration(namespace, name).await?;
    let mut merge = Merge::load(servers, namespace, Item::Configuration(name)).await?;
    match merge.judge(Part::Main, &wanted, present.as_ref()) {
        Decision::Equal => return merge.save().await.map(|()| Outcome::Unchanged),
        Decision::Keep | Decision::Conflict => return Ok(Outcome::Skipped),
        Decision::Copy => {}
    }
    // A client may publish between the read and the write.
    let md5 = present.map(|it| Content::new(it.content).md5.to_string());
    let (outcome, condition) = match &md5 {
        Some(md5) => (Outcome::Updated, ("casMd5", &**md5)),
        None => (Outcome::Created, ("createOnly", "true")),
    };
    let form = [
        ("tenant", &*namespace.id),
        ("group", &name.group),
        ("dataId", &name.name),
        ("content", &wanted.content),
        ("src_user", "import"),
        condition,
    ];
    if !write(
        servers,
        (Method::POST, "v1/cs/configs"),
        &form,
        &wanted.parameters,
    )
    .await?
    {
        return Ok(Outcome::Skipped);
    }
    merge.agree(Part::Main, &wanted);
    merge.save().await.map(|()| outcome)
}

async fn service(
    servers: &Servers,
    namespace: &Namespace,
    name: &Name,
) -> Result<Outcome, Failure> {
    let wanted = servers.source.service(namespace, name).await?;
    let Some(wanted) = wanted.filter(|service| !service.is_empty()) else {
        return Ok(Outcome::NothingToCopy);
    };
    let present = servers.target.service(namespace, name).await?;
    let mut merge = Merge::load(servers, namespace, Item::Service(name)).await?;
    let settings = merge.judge_settings(&wanted, present.as_ref());
    let (outcome, method) = match present {
        Some(_) => (Outcome::Updated, Method::PUT),
        None if settings == Decision::Copy => (Outcome::Created, Method::POST),
        None => return Ok(Outcome::Skipped),
    };
    let names = [
        ("namespaceId", namespace.label()),
        ("groupName", &name.group),
        ("serviceName", &name.name),
    ];
    if settings == Decision::Copy {
        write(
            servers,
            (method, "v1/ns/service"),
            &names,
            &wanted.settings.parameters(),
        )
        .await?;
        merge.agree(Part::Main, &wanted.settings);
    }
    let present = present.unwrap_or_default();
    let copied = clusters(servers, &names, &wanted, &present, &mut merge).await;
    merge.save().await?;
    let mut decisions = copied?;
    decisions.push(settings);
    if decisions.contains(&Decision::Keep) || decisions.contains(&Decision::Conflict) {
        Ok(Outcome::Skipped)
    } else if decisions.contains(&Decision::Copy) {
        Ok(outcome)
    } else {
        Ok(Outcome::Unchanged)
    }
}

/// Copies the checks and the instances of the service with these names. Returns the result for
/// each.
async fn clusters(
    servers: &Servers,
    service: Form<'_>,
    wanted: &Service,
    present: &Service,
    merge: &mut Merge<'_>,
) -> Result<Vec<Decision>, Failure> {
    // One refusal, such as that of a kind of check, does not keep the instances from being copied.
    let (mut refusal, mut decisions) = (None, Vec::new());
    let mut tolerate_refusal = |written: Result<bool, Failure>| match written {
        Err(failure) if !failure.is_temporary() => {
            refusal.get_or_insert(failure);
            Ok(false)
        }
        written => written,
    };
    for (name, cluster) in &wanted.clusters {
        let names = [service, &[("clusterName", name)]].concat();
        let present = present.clusters.get(name);
        // First the checks, so that no instance is checked in the default way.
        let decision = merge.judge(
            Part::Checks(name),
            &cluster.checks,
            present.map(|it| &it.checks),
        );
        decisions.push(decision);
        let route = (Method::PUT, "v1/ns/cluster");
        if decision == Decision::Copy
            && tolerate_refusal(write(servers, route, &names, &cluster.checks).await)?
        {
            merge.agree(Part::Checks(name), &cluster.checks);
        }
        for (address @ (ip, port), instance) in &cluster.instances {
            let present = present.and_then(|it| it.instances.get(address));
            let decision = merge.judge(Part::Instance(name, address), instance, present);
            decisions.push(decision);
            if decision != Decision::Copy {
                continue;
            }
            let healthy = instance.is_healthy.to_string();
            let more = [
                ("ip", &**ip),
                ("port", port),
                ("ephemeral", "false"),
                ("healthy", &healthy),
            ];
            let names = [&names[..], &more].concat();
            // A registration alone leaves the values that an operator has set here.
            let mut is_written = true;
            for method in [Method::POST]
                .into_iter()
                .chain(present.map(|_| Method::PATCH))
            {
                let route = (method, "v1/ns/instance");
                is_written &=
                    tolerate_refusal(write(servers, route, &names, &instance.parameters).await)?;
            }
            if is_written {
                merge.agree(Part::Instance(name, address), instance);
            }
        }
    }
    refusal.map_or(Ok(decisions), Err)
}
