//! `ringraft`: administers running nodes, and inspects and repairs the data directories of stopped
//! ones.
//!
//! `backup` and `restore` are in `backup`. `log` and `snapshot` open no file for writing.
//! `repair` changes a directory, under the node's own lock; each kind of repair is an option named
//! after its risk.

mod admin;
mod backup;
mod dump;
mod info;
mod lag;
mod msgpack;
mod new_file;
mod out;
mod probe;
mod repair;
mod snapshot;
mod table;
mod target;
mod top;
mod typed;
mod verify;

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand, ValueEnum};

use out::Output;

/// Administers ringraft nodes, and inspects and repairs their data directories
#[derive(Debug, Parser)]
#[command(name = "ringraft", version = ringraft_version::version!(), after_help = START_HERE)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

const START_HERE: &str = "\
Start with `ringraft admin --peers HOST:PORT status` if a node is running. If none starts, `ringraft log info DIR` \
shows what is damaged, and what the next start does about it.";

const EXIT_CODES: &str = "\
Exit codes:
  0  sound
  1  damaged, or acknowledged data is missing
  2  wrong usage, or a system error";

const REPAIR_HELP: &str = "\
Stop the node and copy its directory first. Without --yes, the command shows what it would change and \
lose, changes nothing, and exits with code 2.

Exit codes:
  0  repaired, or there is nothing to repair
  2  not repaired: no --yes, a running node, wrong usage, or a system error";

const BACKUP_HELP: &str = "\
A running node goes on meanwhile. The backup has everything that was acknowledged before, unless the group has \
no leader and --node names a node. `ringraft snapshot verify FILE` verifies its checksums again. Do that after a \
backup to standard output, which the command cannot read back.

Exit codes: 0 if the backup is complete and was read back; otherwise as `ringraft admin`.";

const RESTORE_HELP: &str = "\
Restore the same backup on some or all members, with the same list, and start these first. Empty members get \
their state; if only a minority was restored, all have to start. A member with another backup is refused.";

// Clap does not wrap a usage line.
const RESTORE_USAGE: &str = "ringraft restore [OPTIONS] --id <ID> --members <LIST> <FILE> <DIR>";
const REPAIR_USAGE: &str = "ringraft repair [OPTIONS] <REPAIR> <DIR>";

#[derive(Debug, Subcommand)]
enum Command {
    /// Shows running nodes, and changes their members and leaders
    Admin(admin::AdminArgs),
    /// Shows running nodes live: rates, latencies, backlogs, events
    Top(top::TopArgs),
    /// Asks a server whether it is ready; exits with 0 if it is, and otherwise with 1
    Probe(probe::ProbeArgs),
    /// Writes the state of a group to a file, from a running cluster or from the directory of a
    /// stopped node
    #[command(after_help = BACKUP_HELP)]
    Backup(backup::BackupArgs),
    /// Creates the data directory of a node whose cluster begins with a backup
    #[command(after_help = RESTORE_HELP, override_usage = RESTORE_USAGE)]
    Restore(backup::RestoreArgs),
    /// Inspects the log; never writes
    #[command(subcommand)]
    Log(LogCommand),
    /// Inspects the snapshots; never writes
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Makes a damaged directory or a stopped group usable; the unsafe repairs LOSE data, and the
    /// node must be stopped
    #[command(after_help = REPAIR_HELP, override_usage = REPAIR_USAGE, next_line_help = true)]
    Repair(RepairArgs),
}

#[derive(Debug, Subcommand)]
enum LogCommand {
    /// Shows identity, term and vote, and for each log file its contents and what the next start
    /// does with it
    #[command(after_help = EXIT_CODES)]
    Info(CommonArgs),
    /// Prints the records, and the damaged places between them. Kind 1 is a command, 2 begins a
    /// term, and 3 has the members; docs/wire_format.md lists the others
    #[command(after_help = EXIT_CODES)]
    Dump(DumpArgs),
    /// Checks the whole directory, and prints only the verdict and the damage
    #[command(after_help = EXIT_CODES)]
    Verify(CommonArgs),
}

const SNAPSHOT_DIR: &str = "Data directory of a server, or the folder of one group, or a single snapshot file, or a backup";

#[derive(Debug, Subcommand)]
enum SnapshotCommand {
    /// Verifies the checksums of every snapshot, and shows its index, term, size and condition
    #[command(after_help = EXIT_CODES, mut_arg("dir", |arg| arg.help(SNAPSHOT_DIR)))]
    Info(CommonArgs),
    /// Verifies the checksums of every snapshot, and shows only the damaged ones; it cannot tell
    /// whether your program can decode the state
    #[command(after_help = EXIT_CODES, mut_arg("dir", |arg| arg.help(SNAPSHOT_DIR)))]
    Verify(CommonArgs),
}

#[derive(Debug, Args)]
struct CommonArgs {
    /// Data directory of a server, as its configuration names it, or the folder `group-N` of one
    /// group
    dir: PathBuf,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
struct DumpArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// First index to print
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Last index to print [default: the end of the log]
    #[arg(long)]
    to: Option<u64>,
    /// Format of the payloads
    #[arg(long, value_enum, default_value_t = Payload::Text)]
    payload: Payload,
    /// Maximum bytes to print of each payload [default: 64, and all of a typed command]
    #[arg(long, value_name = "BYTES")]
    limit: Option<usize>,
}

/// The format of printed payloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Payload {
    /// Text, with other bytes escaped; the commands of a typed service as JSON
    Text,
    /// Hexadecimal digits
    Hex,
    /// No payloads
    None,
}

#[derive(Debug, Args)]
struct RepairArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// Change the directory; without this option the command only shows what it would do
    #[arg(long)]
    yes: bool,
    /// With --unsafe-skip-command: the session for which `end_session` panics at that index.
    /// The session ends without that call. Default: the session at which this node has stopped
    /// there
    #[arg(long, value_name = "ID", requires = "unsafe_skip_command", value_parser = clap::value_parser!(u64).range(1..1 << 56))]
    session: Option<u64>,
    #[command(flatten, next_help_heading = "Repairs (choose one)")]
    kind: RepairKind,
}

#[derive(Clone, Copy, Debug, Args)]
#[group(required = true, multiple = false)]
struct RepairKind {
    /// End the exclusion of a node: it takes part in its group again at its next start.
    /// No data change.
    /// Run it on every excluded node of the group while all are stopped, and first stop or correct
    /// the node that has caused the exclusion.
    #[arg(long)]
    resume: bool,
    /// Cut the log before the first damaged place, and treat the rest as complete.
    /// Acknowledged records after that place are LOST. If this node was part of the majority
    /// that stored them, the cluster may lose them too.
    /// Only for a node without peers: a node with peers recovers by itself.
    #[arg(long)]
    unsafe_accept_shorter_log: bool,
    /// Let the node campaign and vote as if it had recovered the data it lost.
    /// It may help elect a leader without committed entries, and if its vote was lost too,
    /// vote TWICE in a term.
    /// Only if the peers that have the data are gone for good.
    #[arg(long)]
    unsafe_forget_heal: bool,
    /// Remove the record of which data directory each peer had.
    /// A peer that has LOST its directory since then is counted as if it had lost nothing.
    #[arg(long)]
    unsafe_forget_peers: bool,
    /// Make this node the only member of its group, because most members are gone for good.
    /// Commands that the others acknowledged without this node are LOST, and commands
    /// in its log that were never acknowledged may take effect.
    /// The other members are refused from then on. They can join again, with empty directories.
    /// Only on ONE node. If the others still have a majority, the group exists TWICE.
    #[arg(long)]
    unsafe_reset_members: bool,
    /// Let the state machine never get the command or timer at this index,
    /// because `apply` or `end_session` fails at it.
    /// The effect of the command is LOST, also where it was applied.
    /// Only if ALL nodes fail at it, and then on ALL nodes: those that skip different
    /// commands refuse each other.
    #[arg(long, value_name = "INDEX")]
    unsafe_skip_command: Option<u64>,
}

/// The condition of a directory or a file, as a check has found it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    Sound,
    Damaged,
}

impl Condition {
    fn and(self, other: Condition) -> Condition {
        match (self, other) {
            (Condition::Sound, Condition::Sound) => Condition::Sound,
            _ => Condition::Damaged,
        }
    }
}

impl From<Condition> for ExitCode {
    fn from(condition: Condition) -> Self {
        match condition {
            Condition::Sound => ExitCode::SUCCESS,
            Condition::Damaged => ExitCode::from(1),
        }
    }
}

/// Why a command failed.
#[derive(Debug)]
enum CliError {
    /// The reader of standard output has closed it.
    OutputClosed,
    /// An error message for the user.
    Message(String),
}

impl From<storage::StorageError> for CliError {
    fn from(error: storage::StorageError) -> Self {
        CliError::Message(error.to_string())
    }
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let mut out = Output::new();
    let done = run(cli.command, &mut out).and_then(|code| out.flush().map(|()| code));
    match done {
        Ok(code) => code,
        Err(CliError::OutputClosed) => ExitCode::from(2),
        Err(CliError::Message(text)) => {
            // Print the findings so far first. Write errors are ignored here: the exit code reports
            // the failure.
            let _ = out.flush();
            let _ = writeln!(std::io::stderr(), "ringraft: {text}");
            ExitCode::from(2)
        }
    }
}

fn run(command: Command, out: &mut Output) -> Result<ExitCode, CliError> {
    let condition = match command {
        Command::Admin(args) => return admin::run(&args, out),
        Command::Backup(args) => return backup::back_up(&args, out),
        Command::Restore(args) => return backup::restore(&args, out),
        Command::Probe(args) => return probe::run(&args, out),
        Command::Top(args) => return top::run(&args, out),
        Command::Log(LogCommand::Info(args)) => info::run(&args, out),
        Command::Log(LogCommand::Dump(args)) => dump::run(&args, out),
        Command::Log(LogCommand::Verify(args)) => verify::run(&args, out),
        Command::Snapshot(SnapshotCommand::Info(args)) => snapshot::run(&args, true, out),
        Command::Snapshot(SnapshotCommand::Verify(args)) => snapshot::run(&args, false, out),
        Command::Repair(args) => repair::run(&args, out),
    };
    condition.map(ExitCode::from)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    fn assert_fits(command: &mut clap::Command) {
        let help = command.clone().term_width(80).render_help().to_string();
        for line in help.lines() {
            assert!(line.chars().count() <= 80, "{line}");
        }
        command.get_subcommands_mut().for_each(assert_fits);
    }

    #[test]
    fn every_help_fits_a_terminal() {
        let mut command = Cli::command();
        command.build();
        assert_fits(&mut command);
    }
}
