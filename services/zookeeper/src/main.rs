//! The server's command line.

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use common::log::LogOptions;
use common::monitor::MonitorOptions;
use common::pod::PodOptions;
use common::process;
use tracing::Level;
use zookeeper::{Config, Moved, Setup, Sources};

/// A server for ZooKeeper's clients: durable, and replicated if its configuration names several
/// servers
#[derive(Parser)]
#[command(version = ringraft_version::version!(), args_conflicts_with_subcommands = true)]
struct Args {
    #[command(subcommand)]
    work: Option<Work>,
    #[command(flatten)]
    server: Server,
    #[command(flatten, next_help_heading = "Logging and metrics")]
    log: LogOptions,
    #[command(flatten)]
    metrics: MonitorOptions,
    #[command(flatten, next_help_heading = "Kubernetes")]
    pod: PodOptions,
}

#[derive(clap::Subcommand)]
enum Work {
    /// Import the data of a stopped Apache ZooKeeper server into a new ensemble. Stop this server
    /// first, and keep the others running
    Import {
        /// The dataDir of ZooKeeper's server
        #[arg(long, value_name = "DATA_DIR")]
        from: PathBuf,
        /// ZooKeeper's dataLogDir [default: that of the configuration file, or --from]
        #[arg(long, value_name = "DATA_LOG_DIR")]
        log: Option<PathBuf>,
        #[command(flatten)]
        server: Server,
    },
    /// Write a snapshot that Apache ZooKeeper can load. Stop this server first, and keep the others
    /// running
    Export {
        /// The new dataDir for ZooKeeper's server
        #[arg(long, value_name = "DATA_DIR")]
        to: PathBuf,
        #[command(flatten)]
        server: Server,
    },
}

#[derive(clap::Args)]
struct Server {
    /// A configuration file of ZooKeeper; without one, the ZOO_* variables of its image, or a
    /// single server with its data in --data
    config: Option<PathBuf>,
    /// Where a server without a configuration file stores its data
    #[arg(
        long,
        value_name = "DIR",
        default_value = "./data",
        conflicts_with = "config"
    )]
    data: PathBuf,
    /// Where to listen for clients [default: 127.0.0.1:2181]
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "config")]
    listen: Option<String>,
    /// A Java system property, such as -Dzookeeper.skipACL=yes; also read from JVMFLAGS, java.env
    /// and the like
    #[arg(short = 'D', value_name = "NAME=VALUE")]
    defined: Vec<String>,
}

fn main() -> ExitCode {
    let args = Args::parse();
    if let Some(file) = args
        .server
        .sources()
        .properties()
        .get("java.security.krb5.conf")
    {
        // SAFETY: The process has no other thread yet. The library of Kerberos takes the name of
        // its file only from here.
        unsafe { std::env::set_var("KRB5_CONFIG", file) };
    }
    common::memory::limit_arenas();
    let log = args.log.clone();
    log.run("ringraft-zookeeper", Level::INFO, |_| run(args))
}

impl Server {
    fn sources(&self) -> Sources {
        let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
        let mut sources = Sources::default();
        sources.variables = std::env::vars_os()
            .map(|(name, value)| (text(name), text(value)))
            .collect();
        (sources.file, sources.defined) = (self.config.clone(), self.defined.clone());
        (sources.data, sources.listen) = (self.data.clone(), self.listen.clone());
        sources
    }

    fn setup(self) -> Result<Setup, String> {
        Setup::load(&self.sources())
    }
}

fn run(args: Args) -> Result<(), String> {
    let (verb, moved) = match args.work {
        None => return serve(args.server.setup()?, &args.metrics, &args.pod),
        Some(Work::Import { from, log, server }) => {
            let configured = server.config.as_deref().map(Config::read_log_dir);
            let of_image = std::env::var_os("ZOO_DATA_LOG_DIR").filter(|dir| !dir.is_empty());
            let configured = configured.transpose()?.unwrap_or(of_image.map(Into::into));
            let log =
                log.map_or_else(|| zookeeper::find_log_dir(&from, configured.as_deref()), Ok)?;
            ("imported", server.setup()?.import(&from, &log)?)
        }
        Some(Work::Export { to, server }) => ("exported", server.setup()?.export(&to)?),
    };
    let Moved {
        nodes,
        sessions,
        zxid,
    } = moved;
    // The work is done, also if nobody reads this.
    let _ = writeln!(
        std::io::stdout(),
        "{verb} {nodes} nodes and {sessions} sessions, up to zxid 0x{zxid:x}"
    );
    Ok(())
}

fn serve(mut setup: Setup, metrics: &MonitorOptions, pod: &PodOptions) -> Result<(), String> {
    let stop = process::handle_signals()?;
    setup.take_pod(pod)?;
    if let Some(addr) = metrics.addr() {
        setup.config.metrics_addr = Some(addr.into());
    }
    zookeeper::serve_with(setup, &stop)
}
