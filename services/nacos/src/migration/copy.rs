//! Copies the records that the target lacks, or has in another form.

use std::sync::Arc;

use axum::http::Method;

use super::client::{Failure, Form};
use super::reader::Servers;
use super::records::{Name, Namespace};
use super::report::Report;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Created,
    Updated,
    Unchanged,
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
    if let Err(failure) = entry(servers, namespace, present).await {
        report.problem(format_args!("{label}: {}", failure.text));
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
    // Somebody may have changed it at the target.
    for (name, _) in with(Outcome::Updated) {
        report.line(format_args!("{title}: updated {name}"));
    }
    let [created, updated, unchanged] =
        [Outcome::Created, Outcome::Updated, Outcome::Unchanged].map(|it| with(it).count());
    report.line(format_args!(
        "{title}: {created} created, {updated} updated, {unchanged} unchanged"
    ));
}

/// Sends the parameters that name something, and those that describe it.
async fn write(
    servers: &Servers,
    (method, path): (Method, &str),
    names: Form<'_>,
    more: &[(&str, String)],
) -> Result<(), Failure> {
    let more = more.iter().map(|(name, value)| (*name, &**value));
    let form: Vec<_> = names.iter().copied().chain(more).collect();
    // The comparison finds a change that was answered with `false`.
    servers
        .target
        .client
        .send(method, path, &form)
        .await
        .map(drop)
}

/// The entry in the list of namespaces.
async fn entry(
    servers: &Servers,
    namespace: &Namespace,
    present: &[Namespace],
) -> Result<(), Failure> {
    let Some((name, description)) = namespace
        .listed_as
        .as_ref()
        .filter(|_| !present.contains(namespace))
    else {
        return Ok(());
    };
    let (method, [id_key, name_key]) = if present.iter().any(|it| it.id == namespace.id) {
        (Method::PUT, ["namespace", "namespaceShowName"])
    } else {
        (Method::POST, ["customNamespaceId", "namespaceName"])
    };
    let form = [
        (id_key, &*namespace.id),
        (name_key, name),
        ("namespaceDesc", description),
    ];
    write(servers, (method, "v1/console/namespaces"), &form, &[]).await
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
    let outcome = match servers.target.configuration(namespace, name).await? {
        Some(present) if present == wanted => return Ok(Outcome::Unchanged),
        Some(_) => Outcome::Updated,
        None => Outcome::Created,
    };
    let form = [
        ("tenant", &*namespace.id),
        ("group", &name.group),
        ("dataId", &name.name),
        ("content", &wanted.content),
        ("src_user", "import"),
    ];
    write(
        servers,
        (Method::POST, "v1/cs/configs"),
        &form,
        &wanted.parameters,
    )
    .await?;
    Ok(outcome)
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
    let (outcome, method) = match present {
        Some(_) => (Outcome::Updated, Method::PUT),
        None => (Outcome::Created, Method::POST),
    };
    let mut present = present.unwrap_or_default();
    present.restrict_to(&wanted);
    if present == wanted {
        return Ok(Outcome::Unchanged);
    }
    let service = [
        ("namespaceId", namespace.label()),
        ("groupName", &name.group),
        ("serviceName", &name.name),
    ];
    write(
        servers,
        (method, "v1/ns/service"),
        &service,
        &wanted.settings.parameters(),
    )
    .await?;
    // One refusal, such as that of a kind of check, does not keep the instances from being copied.
    let mut refusal = None;
    let mut note = |written: Result<(), Failure>| match written {
        Err(failure) if !failure.is_temporary() => {
            refusal.get_or_insert(failure);
            Ok(())
        }
        written => written,
    };
    for (name, cluster) in &wanted.clusters {
        let names = [&service[..], &[("clusterName", name)]].concat();
        // First the checks, so that no instance is checked in the default way.
        note(
            write(
                servers,
                (Method::PUT, "v1/ns/cluster"),
                &names,
                &cluster.checks,
            )
            .await,
        )?;
        let present = present.clusters.get(name).map(|it| &it.instances);
        for (address @ (ip, port), instance) in &cluster.instances {
            if present.and_then(|it| it.get(address)) == Some(instance) {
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
            let is_known = present.is_some_and(|it| it.contains_key(address));
            for method in [Method::POST]
                .into_iter()
                .chain(is_known.then_some(Method::PATCH))
            {
                let route = (method, "v1/ns/instance");
                note(write(servers, route, &names, &instance.parameters).await)?;
            }
        }
    }
    refusal.map_or(Ok(outcome), Err)
}
