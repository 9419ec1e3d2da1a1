//! The server's command line.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use common::log::LogOptions;
use common::monitor::MonitorOptions;
use common::pod::PodOptions;
use nacos::{ImportOptions, Setup};
use net::{GuardOptions, TlsServerOptions};
use ringraft::options::GuardError;
use tracing::Level;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A heading of `--help`.
const MEMBERSHIP: &str = "Membership";

/// A server for Nacos's clients: durable, and replicated if it is one of several
#[derive(Parser)]
#[command(
    version = ringraft_version::version!(),
    args_conflicts_with_subcommands = true,
    disable_help_subcommand = true
)]
struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// Nacos's application.properties; the cluster.conf beside it names the servers
    config: Option<PathBuf>,
    /// Where the server stores its data [default: ./data]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Where to listen for clients [default: 127.0.0.1:8848]
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// The gRPC port, if clients are configured with another offset than usual [default: the port
    /// of --listen plus 1000]
    #[arg(long, value_name = "PORT")]
    grpc_port: Option<u16>,
    /// Require clients to log in
    #[arg(long)]
    auth: bool,
    /// The member list: the client addresses of all servers, separated by commas, in the same order
    /// on each server
    #[arg(long, help_heading = MEMBERSHIP, value_name = "LIST", value_delimiter = ',')]
    servers: Vec<String>,
    /// This server's host in the member list, if it listens on another address [default:
    /// NACOS_SERVER_IP, or the host in the configuration file]
    #[arg(long, help_heading = MEMBERSHIP, value_name = "HOST")]
    server_ip: Option<String>,
    /// Do not change the membership when the member list changes, and do not let a server that has
    /// lost its directory rejoin automatically
    #[arg(long, help_heading = MEMBERSHIP)]
    no_follow_list: bool,
    /// Rejoin with an empty directory after the old one was lost permanently, also at another
    /// address or with --no-follow-list. Unsafe if the old directory can come back. Needs all other
    /// members in a cluster that has its initial members and no seats yet (docs/upgrading.md)
    #[arg(long, help_heading = MEMBERSHIP)]
    rejoin: bool,
    /// Keep the cluster at this version of the commands. Version 1 adds the shared login, the
    /// quota and the console's checked changes
    #[arg(long, help_heading = MEMBERSHIP, value_name = "VERSION")]
    max_command_version: Option<u16>,
    #[command(flatten, next_help_heading = "Kubernetes")]
    pod: PodOptions,
    #[command(flatten, next_help_heading = "Logging and metrics")]
    log: LogOptions,
    #[command(flatten)]
    metrics: MonitorOptions,
    #[command(
        flatten,
        next_help_heading = "Peer security (changed files are reloaded)"
    )]
    guard: GuardOptions,
    /// Accept a certificate only from the server that it names: `node-ID.NAME`
    #[arg(long, value_name = "NAME", requires = "tls_cert")]
    tls_cluster: Option<String>,
    #[command(flatten, next_help_heading = "HTTPS (changed files are reloaded)")]
    client_tls: TlsServerOptions,
}

#[derive(Subcommand)]
enum Command {
    /// Copy namespaces, configurations and persistent instances from a running Nacos, and compare
    /// both. It can be repeated
    Import(ImportOptions),
}

/// mimalloc reserves 1 GiB at a time, which under `ulimit -v` may leave no space for the mapped
/// log.
#[cfg(target_os = "linux")]
extern "C" fn limit_reservations() {
    if let Some(bytes) = common::capacity::scarce_address_space() {
        let kib = (bytes / 32) >> 10;
        mimalloc::option_set(mimalloc::sys::mi_option_arena_reserve, kib as _);
    }
}

/// Rust's runtime allocates before `main`, so the loader has to call the function.
// SAFETY: The function only reads a limit and sets a number, which needs nothing of the runtime.
#[cfg(target_os = "linux")]
#[unsafe(link_section = ".init_array")]
#[used]
static BEFORE_FIRST_ALLOCATION: extern "C" fn() = limit_reservations;

fn main() -> ExitCode {
    common::memory::limit_arenas();
    let args = Args::parse();
    if let Some(Command::Import(options)) = &args.command {
        let import = |_: &_| nacos::import(options, &mut std::io::stdout());
        return args.log.run("ringraft-nacos", Level::INFO, import);
    }
    let log = args.log.clone();
    log.run("ringraft-nacos", Level::INFO, |_| {
        // A pod waits for Kubernetes in its setup.
        let _stop = common::process::handle_signals()?;
        nacos::serve_with(&setup(args)?)
    })
}

fn setup(args: Args) -> Result<Setup, String> {
    let mut setup = match &args.config {
        Some(file) => Setup::read(file)?,
        None => Setup::from_variables()?,
    };
    let options = &mut setup.options;
    if let Some(data) = args.data {
        options.data_dir = data;
    }
    if let Some(listen) = &args.listen {
        options.listen = listen.parse()?;
    }
    if !args.servers.is_empty() {
        options.set_servers(args.servers.iter().map(String::as_str))?;
    }
    options.rejoin = args.rejoin;
    options.auth |= args.auth;
    let unusable = |error: GuardError| error.to_string();
    let guard = args.guard.load(args.tls_cluster.as_deref());
    options.guard = guard.map_err(unusable)?;
    options.client_tls = args.client_tls.load().map_err(unusable)?;
    setup.grpc_port = args.grpc_port;
    setup.max_command_version = args.max_command_version;
    setup.follows_list = !args.no_follow_list;
    let hosts = [
        args.server_ip,
        std::env::var("NACOS_SERVER_IP").ok(),
        setup.server_ip.take(),
    ];
    setup.server_ip = hosts.into_iter().flatten().find(|host| !host.is_empty());
    setup.metrics_addr = args.metrics.addr().map(Into::into);
    setup.take_pod(&args.pod)?;
    Ok(setup)
}
