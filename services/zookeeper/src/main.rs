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
use zookeeper::{Config, Moved, Setup};

/// A server for ZooKeeper's clients: durable, and replicated if its configuration names several servers
#[derive(Parser)]
#[command(version, args_conflicts_with_subcommands = true)]
struct Args {
    #[command(subcommand)]
    work: Option<Work>,
    #[command(flatten)]
    server: Server,
    #[command(flatten)]
    log: LogOptions,
    #[command(flatten)]
    metrics: MonitorOptions,
    #[command(flatten)]
    pod: PodOptions,
}

#[derive(clap::Subcommand)]
enum Work {
    /// Read the data of one of ZooKeeper's own servers, which has stopped, into a new ensemble. Stop this server first; the others run
    Import {
        /// The dataDir of ZooKeeper's server
        #[arg(long, value_name = "DATA_DIR")]
        from: PathBuf,
        /// Its dataLogDir [default: that of the configuration file, or --from]
        #[arg(long, value_name = "DATA_LOG_DIR")]
        log: Option<PathBuf>,
        #[command(flatten)]
        server: Server,
    },
    /// Write a snapshot that ZooKeeper's own servers load. Stop this server first; the others run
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
    /// A configuration file of ZooKeeper; without one, a single server with its data in --data
    config: Option<PathBuf>,
    /// Where a server without a configuration file stores its data
    #[arg(long, default_value = "./data", conflicts_with = "config")]
    data: PathBuf,
    /// Where it listens for clients
    #[arg(long, default_value = "127.0.0.1:2181", conflicts_with = "config")]
    listen: String,
}

fn main() -> ExitCode {
    let args = Args::parse();
    let log = args.log.clone();
    log.run("ringraft-zookeeper", Level::INFO, |_| run(args))
}

impl Server {
    fn setup(self) -> Result<Setup, String> {
        match &self.config {
            Some(file) => Setup::read(file),
            None => Ok(Config::alone(self.data, self.listen).into()),
        }
    }
}

fn run(args: Args) -> Result<(), String> {
    let (verb, moved) = match args.work {
        None => return serve(args.server.setup()?, &args.metrics, &args.pod),
        Some(Work::Import { from, log, server }) => {
            let configured = server.config.as_deref().map(Config::read_log_dir);
            let configured = configured.transpose()?.flatten();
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
    process::raise_open_files();
    if let Some(addr) = metrics.addr() {
        setup.config.metrics_addr = Some(addr.into());
    }
    zookeeper::serve_with(setup, &stop)
}
