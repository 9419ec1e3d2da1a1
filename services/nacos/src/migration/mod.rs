//! `ringraft-nacos import`: copies namespaces, configurations and persistent instances from a
//! running Nacos, as a client of both servers.
//!
//! It only reads from the source, writes only what has changed there, and removes nothing. So it
//! can be interrupted and repeated.

mod client;
mod compare;
mod copy;
mod import_records;
mod merge;
mod reader;
mod records;
mod report;

use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;

use self::client::{Client, Login};
use self::reader::{Api, Reader, Servers};
use self::records::Namespace;
use self::report::Report;
use crate::store::config::key::normal_tenant;

/// The options of [`import`].
#[derive(Clone, Debug, clap::Args)]
pub struct ImportOptions {
    /// The running Nacos, such as http://10.0.0.1:8848/nacos
    #[arg(long, value_name = "URL")]
    from: String,
    /// The user to log in as there. Its password is in the variable NACOS_FROM_PASSWORD
    #[arg(long, value_name = "NAME")]
    from_user: Option<String>,
    /// A running ringraft-nacos
    #[arg(
        long,
        value_name = "URL",
        default_value = "http://127.0.0.1:8848/nacos"
    )]
    to: String,
    /// The user to log in as there. Its password is in the variable NACOS_TO_PASSWORD
    #[arg(long, value_name = "NAME")]
    to_user: Option<String>,
    /// Only these namespaces, by id and separated by commas; they may be namespaces that clients
    /// use without having created them [default: all]
    #[arg(long, value_name = "IDS", value_delimiter = ',')]
    namespace: Vec<String>,
    /// Copy nothing, and only compare
    #[arg(long)]
    check: bool,
    /// Also replace what was changed at the target, and restore what was removed there
    #[arg(long)]
    overwrite: bool,
    /// The CA certificates for https://, in PEM [default: the system's]
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
}

/// Copies from a running Nacos to a running server, and compares both afterwards. Writes its
/// progress to `out`.
///
/// # Errors
/// A server cannot be used, something was not copied, or the comparison has found a difference.
pub fn import(options: &ImportOptions, out: &mut dyn Write) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| format!("the runtime cannot start: {error}"))?;
    runtime.block_on(run(options, &mut Report::new(out)))
}

async fn run(options: &ImportOptions, report: &mut Report<'_>) -> Result<(), String> {
    let client = |side, url, user: &Option<String>| {
        let login = Login::new(side, user.as_deref())?;
        Client::new(url, login, options.ca.as_deref())
    };
    let source = client("from", &options.from, &options.from_user)?;
    let target = client("to", &options.to, &options.to_user)?;
    if source.to_string() == target.to_string() {
        return Err(format!(
            "--from and --to are both {source}. Name the running ringraft-nacos with --to"
        ));
    }
    let servers = Arc::new(Servers {
        source: Reader::detect(source).await?,
        target: Reader::new(target, Api::V1),
        overwrites: options.overwrite,
    });
    let Servers { source, target, .. } = &*servers;
    let namespaces = selected(source.namespaces().await?, &options.namespace);
    let present = target.namespaces().await?;
    report.line(format_args!(
        "from {} (interface {}) to {}; namespaces: {}",
        source.client,
        source.api,
        target.client,
        namespaces.len()
    ));
    if options.namespace.is_empty() {
        report.line(format_args!(
            "a namespace that the source does not list is copied only with --namespace"
        ));
    }
    for namespace in &namespaces {
        let is_unlisted = namespace.listed_as.is_none() && !namespace.id.is_empty();
        if is_unlisted
            && source.configurations(namespace).await?.is_empty()
            && source.services(namespace).await?.is_empty()
        {
            return Err(format!(
                "--namespace: the source has nothing in {:?}, and does not list it. Name a namespace by its id",
                namespace.id
            ));
        }
    }
    if !options.check {
        import_records::begin(&target.client).await?;
        for namespace in &namespaces {
            copy::namespace(&servers, namespace, &present, report).await?;
        }
        import_records::finish(&target.client).await?;
    }
    let present = target.namespaces().await?;
    for namespace in &namespaces {
        compare::namespace(&servers, namespace, &present, report).await?;
    }
    report.finish()
}

/// The namespaces with these ids, or all.
fn selected(all: Vec<Namespace>, ids: &[String]) -> Vec<Namespace> {
    if ids.is_empty() {
        return all;
    }
    let with_id = |id: &str| {
        let listed = all.iter().find(|namespace| namespace.id == id).cloned();
        listed.unwrap_or_else(|| Namespace::unlisted(id))
    };
    ids.iter().map(|id| with_id(normal_tenant(id))).collect()
}
