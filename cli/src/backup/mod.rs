//! `backup` and `restore`: the state of a group in a file, and new clusters that begin with one.

mod all;
mod manifest;
mod restore_all;

use std::fmt::Display;
use std::io::{self, IsTerminal, Seek, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{ArgGroup, Args};
use ringraft::admin::Hosts;
use ringraft::{Member, Node, NodeId};
use serde_json::{Value, json};
use storage::Backup;
use storage::backend::LockError;
use storage::backend::disk::DiskLock;
use storage::inspect::host_of;

use crate::admin::{self, ClusterArgs, GROUPS};
use crate::new_file::NewFile;
use crate::out::{self, Output};
use crate::{CliError, Condition, target};

/// The file name that stands for standard output or input.
pub(crate) const STREAM: &str = "-";
/// How often a backup to a file begins anew after its node has failed halfway.
const MAX_RESTARTS: usize = 2;
/// A heading of options in the help.
const STOPPED: &str = "From a stopped node";

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("source").args(["peers", "data"]).required(true))]
#[command(mut_arg("peers", |arg| arg.required(false)))]
pub(crate) struct BackupArgs {
    /// The file to write, which must not exist; `-` for standard output; with --all, a folder
    file: PathBuf,
    /// The node to ask; needed if the group has two histories [default: a follower that has
    /// everything]
    #[arg(long, value_name = "ID", requires = "peers")]
    node: Option<u32>,
    /// The highest rate at which the backup is received
    #[arg(long, value_name = "BYTES", requires = "peers", value_parser = clap::value_parser!(u64).range(1..))]
    bytes_per_second: Option<u64>,
    /// Give up when no node has begun the backup, or its node is silent, for this long
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    timeout: u64,
    /// In place of --peers: the data directory of a stopped node, or a copy of one
    #[arg(long, help_heading = STOPPED, value_name = "DIR")]
    data: Option<PathBuf>,
    /// With --data: the state as of this entry [default: the last one]
    #[arg(long, help_heading = STOPPED, value_name = "INDEX", requires = "data")]
    to_index: Option<u64>,
    /// The group; needed if there are several
    #[arg(long, help_heading = GROUPS)]
    group: Option<u32>,
    /// Back up every group into the folder FILE, each at its own point in time; the same command
    /// continues an interrupted or partial backup
    #[arg(long, help_heading = GROUPS, conflicts_with_all = ["group", "to_index"])]
    all: bool,
    /// With --all: the most groups in progress [default: 8]
    #[arg(long, help_heading = GROUPS, value_name = "GROUPS", requires = "all", value_parser = admin::all::parallel_parser())]
    parallel: Option<u8>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// The backup; `-` for standard input, which needs room for a copy on the file system of DIR;
    /// with --all, the folder of `backup --all`
    file: PathBuf,
    /// The data directory, as the server's configuration names it; it must hold no node, or this
    /// one without this group
    dir: PathBuf,
    /// The id of this node
    #[arg(long)]
    id: u32,
    /// The members of the new cluster, the same list on each of them
    #[arg(
        long,
        value_name = "ID=HOST:PORT,...",
        value_delimiter = ',',
        required = true,
        value_parser = parse_member
    )]
    members: Vec<Member>,
    /// The name with which the nodes of the new cluster are started; required with --all [default:
    /// none, or that of all ZooKeeper servers]
    #[arg(
        long,
        value_name = "NAME",
        default_value = "",
        hide_default_value = true
    )]
    cluster: String,
    /// The group in the new cluster
    #[arg(long, help_heading = GROUPS, default_value_t = 0)]
    group: u32,
    /// The group that the backup has to be from; needed if that is not --group
    #[arg(long, help_heading = GROUPS, value_name = "GROUP")]
    backup_of_group: Option<u32>,
    /// Restore every group of the folder FILE that this node gets; the same command continues an
    /// interrupted restore
    #[arg(long, help_heading = GROUPS, conflicts_with_all = ["group", "backup_of_group"])]
    all: bool,
    /// With --all: accept a backup that lacks groups or acknowledged commands
    #[arg(long, help_heading = GROUPS, requires = "all")]
    partial: bool,
    /// With --all: any text, the same on each node, that gives this restore another uid than other
    /// ones of this folder with these --members
    #[arg(long, help_heading = GROUPS, value_name = "TEXT", requires = "all")]
    label: Option<String>,
    /// With --all: the members of each group, taken from --members in turn; the same on each node
    /// [default: all of them]
    #[arg(long, help_heading = GROUPS, value_name = "COUNT", requires = "all", value_parser = clap::value_parser!(u8).range(1..))]
    replicas: Option<u8>,
    /// With --all: the most groups in progress [default: 8]
    #[arg(long, help_heading = GROUPS, value_name = "GROUPS", requires = "all", value_parser = admin::all::parallel_parser())]
    parallel: Option<u8>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

fn parse_member(text: &str) -> Result<Member, String> {
    admin::parse_member(text)
}

/// Makes a backup.
pub(crate) fn back_up(args: &BackupArgs, out: &mut Output) -> Result<ExitCode, CliError> {
    if args.all {
        let outcome = all::back_up(args, out).map(|()| ExitCode::SUCCESS);
        return admin::conclude(outcome, args.json, out);
    }
    if args.file.as_os_str() == STREAM {
        return stream(args, out);
    }
    if args.file.exists() {
        let file = args.file.display();
        return Err(CliError::Message(format!(
            "{file} exists; choose another name"
        )));
    }
    let (node, backup) = match write(args, &mut hosts(args)?) {
        Ok(made) => made,
        Err(failure) => return admin::conclude(Err(failure), args.json, out),
    };
    print_made(node, &backup, args.json, out)?;
    Ok(ExitCode::SUCCESS)
}

fn print_made(
    node: Option<u32>,
    backup: &Backup,
    json: bool,
    out: &mut Output,
) -> Result<(), CliError> {
    if json {
        let mut found = as_json(backup);
        found["node"] = node.into();
        out.json(&found)
    } else {
        let from = node.map_or(String::new(), |node| format!(" from node {node}"));
        out.line(describe(backup, &from))
    }
}

/// Writes the backup to standard output, and everything else to standard error.
fn stream(args: &BackupArgs, out: &mut Output) -> Result<ExitCode, CliError> {
    let refuse = |why: &str| Err(CliError::Message(why.into()));
    if args.json {
        return refuse("--json and the backup cannot share standard output; leave --json out");
    }
    let mut stdout = io::stdout();
    if stdout.is_terminal() {
        return refuse(
            "standard output is a terminal, which would damage the backup. Redirect it to a file, and give `kubectl exec` or `docker exec` no -t",
        );
    }
    let (node, last) = match copy(args, &mut hosts(args)?, &mut stdout) {
        Ok(made) => made,
        Err(failure) => return admin::conclude(Err(failure), false, out),
    };
    stdout.flush().map_err(|error| not_written(args, &error))?;
    let from = node.map_or(String::new(), |node| format!(" from node {node}"));
    // The work is done, also if nobody reads this.
    let _ = writeln!(
        io::stderr(),
        "backup{from} up to entry {last} written; check the copy with `ringraft snapshot verify FILE`"
    );
    Ok(ExitCode::SUCCESS)
}

/// Writes the backup, and gives it its name once it is durable and verified. Returns the node that
/// it is from, if that runs.
fn write(args: &BackupArgs, hosts: &mut Hosts) -> Result<(Option<u32>, Backup), admin::Failure> {
    let cannot = |what: &str, path: &Path| {
        let text = format!("cannot {what} {}", path.display());
        move |error: io::Error| CliError::Message(format!("{text}: {error}"))
    };
    let new = NewFile::create(&args.file).map_err(cannot("create", &args.file))?;
    let (mut file, mut failures) = (&new.file, Vec::new());
    let (node, _) = loop {
        let copied = copy(args, hosts, &mut file);
        let has_begun = file.stream_position().is_ok_and(|at| at > 0);
        match copied {
            Err(lost @ admin::Failure::Admin(_)) if has_begun && failures.len() < MAX_RESTARTS => {
                failures.push(lost)
            }
            Err(last @ admin::Failure::Admin(_)) => return Err(failures.pop().unwrap_or(last)),
            copied => break copied?,
        }
        let emptied = file.set_len(0).and_then(|()| file.rewind());
        emptied.map_err(cannot("truncate", &args.file))?;
    };
    new.file.sync_all().map_err(cannot("flush", &args.file))?;
    let mut backup = Backup::open(&new.path).map_err(CliError::from)?;
    let published = new.publish(&args.file);
    published.map_err(cannot("create", &args.file))?;
    backup.path.clone_from(&args.file);
    Ok((node, backup))
}

/// Returns the node that the backup is from, if that runs, and its last index.
fn copy(
    args: &BackupArgs,
    hosts: &mut Hosts,
    to: &mut dyn Write,
) -> Result<(Option<u32>, u64), admin::Failure> {
    let mut to = Paced {
        to,
        bytes_per_second: args.bytes_per_second,
        begin: None,
        written: 0,
        failure: None,
    };
    let copied = match &args.data {
        Some(data) => of_directory(data, args, &mut to)
            .map(|last| (None, last))
            .map_err(Into::into),
        None => of_cluster(args, hosts, &mut to).map(|(node, last)| (Some(node), last)),
    };
    copied.map_err(|error| match to.failure {
        Some(cause) => not_written(args, &cause).into(),
        None => error,
    })
}

fn not_written(args: &BackupArgs, error: &impl Display) -> CliError {
    let place = if args.file.as_os_str() == STREAM {
        "standard output".into()
    } else {
        args.file.to_string_lossy()
    };
    CliError::Message(format!("cannot write the backup to {place}: {error}"))
}

fn hosts(args: &BackupArgs) -> Result<Hosts, CliError> {
    let timeout = Duration::from_secs(args.timeout);
    Ok(Hosts::new(
        args.cluster.peers(),
        args.cluster.guard()?,
        timeout,
    ))
}

fn of_cluster(
    args: &BackupArgs,
    hosts: &mut Hosts,
    to: &mut Paced<'_>,
) -> Result<(u32, u64), admin::Failure> {
    let group = match args.group.filter(|_| args.all) {
        Some(focused) => focused,
        None => {
            let groups = admin::retry::open_groups(hosts, args.group)?.groups();
            admin::one_group(&groups, args.group)?
        }
    };
    Ok(hosts.back_up(group, args.node, to)?)
}

fn of_directory(data: &Path, args: &BackupArgs, to: &mut Paced<'_>) -> Result<u64, CliError> {
    let mut groups = target::groups(data)?;
    if let Some(group) = args.group {
        groups.retain(|path| path.ends_with(format!("group-{group}")));
    }
    let [path] = &groups[..] else {
        let names: Vec<_> = groups
            .iter()
            .map(|path| path.display().to_string())
            .collect();
        return Err(CliError::Message(match names.len() {
            0 => format!("{} does not have this group", data.display()),
            _ => format!("name one of the groups with --group: {}", names.join(", ")),
        }));
    };
    let _host = host_of(path)?.as_deref().map(lock).transpose()?;
    let _group = lock(path)?;
    Ok(storage::back_up(path, args.to_index, to)?)
}

/// Keeps nodes away from a directory, and writes nothing to it.
fn lock(dir: &Path) -> Result<Option<DiskLock>, CliError> {
    match DiskLock::shared(&dir.join("LOCK")) {
        Ok(lock) => Ok(lock),
        Err(LockError::Held(_)) => Err(CliError::Message(format!(
            "a node uses {}: stop it, or back it up with --peers",
            dir.display()
        ))),
        Err(LockError::Io(error)) if error.kind() == io::ErrorKind::PermissionDenied => {
            Err(CliError::Message(format!(
                "cannot tell whether a node uses {}: {error}; run the command as its owner, or as root",
                dir.display()
            )))
        }
        // The file system has no locks, so no node runs on it.
        Err(LockError::Io(_)) => Ok(None),
    }
}

/// Creates the directory of a node of a new cluster.
pub(crate) fn restore(args: &RestoreArgs, out: &mut Output) -> Result<ExitCode, CliError> {
    if args.all {
        let outcome = restore_all::restore(args, out).map(|()| ExitCode::SUCCESS);
        return admin::conclude(outcome, args.json, out);
    }
    if args.file.as_os_str() != STREAM {
        return restore_file(&args.file, args, out);
    }
    let copy = copy_of_input(&args.dir)?;
    restore_file(&copy.path, args, out).map_err(|error| match error {
        CliError::Message(text) => {
            CliError::Message(text.replace(&*copy.path.to_string_lossy(), "standard input"))
        }
        CliError::OutputClosed => error,
    })
}

/// A restore reads its backup twice. The copy lies on the file system of `dir`, since a container
/// may have no other that is writable.
fn copy_of_input(dir: &Path) -> Result<NewFile, CliError> {
    let folder = dir.ancestors().find(|folder| folder.is_dir());
    let folder = folder.unwrap_or(Path::new("."));
    let copied = NewFile::create(&folder.join("backup")).and_then(|mut new| {
        io::copy(&mut io::stdin(), &mut new.file)?;
        Ok(new)
    });
    copied.map_err(|error| {
        let folder = folder.display();
        CliError::Message(format!("cannot copy standard input to {folder}: {error}"))
    })
}

fn restore_file(file: &Path, args: &RestoreArgs, out: &mut Output) -> Result<ExitCode, CliError> {
    let service = Backup::machine_of(file)?.service;
    let path = target::for_service(&args.dir, service.as_str());
    let cluster = match (args.cluster.as_str(), service.as_str()) {
        // A server that joins later knows no other name.
        ("", target::ZOOKEEPER) => target::ZOOKEEPER,
        (name, _) => name,
    };
    let node = Node::builder(NodeId(args.id), &path, args.members.clone())
        .cluster(cluster)
        .group_id(args.group);
    let source = args.backup_of_group.unwrap_or(args.group);
    let restored = node.backup_of_group(source).restore(file);
    let index = restored.map_err(|error| CliError::Message(error.to_string()))?;
    let dir = path.display();
    if args.json {
        out.json(&json!({ "path": path, "node": args.id, "index": index }))?;
    } else {
        out.line(format_args!(
            "{dir}: node {} begins with everything up to entry {index}",
            args.id
        ))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// `snapshot info` and `snapshot verify` for a backup.
pub(crate) fn show(file: &Path, json: bool, out: &mut Output) -> Result<Condition, CliError> {
    match Backup::open(file) {
        Ok(backup) if json => out.json(&as_json(&backup))?,
        Ok(backup) => out.line(describe(&backup, ""))?,
        Err(error @ storage::StorageError::Io { .. }) => return Err(error.into()),
        Err(error) if json => {
            out.json(&json!({ "path": file, "sound": false, "bad": error.to_string() }))?;
            return Ok(Condition::Damaged);
        }
        Err(error) => {
            out.line(format_args!("DAMAGED: {error}"))?;
            return Ok(Condition::Damaged);
        }
    }
    Ok(Condition::Sound)
}

fn describe(backup: &Backup, from: &str) -> String {
    let (file, group, last) = (backup.path.display(), backup.group_id, backup.last.index);
    let bytes = out::bytes(backup.bytes);
    format!(
        "{file}: backup of group {group}{from} up to entry {last}, {bytes}, sound {}",
        out::BY_CHECKSUMS
    )
}

fn as_json(backup: &Backup) -> Value {
    json!({
        "path": backup.path,
        "bytes": backup.bytes,
        "cluster": out::hex(backup.cluster_id),
        "group": backup.group_id,
        "index": backup.last.index,
        "term": backup.last.term,
        "time_us": backup.last.time_us,
        "snapshot_index": backup.snapshot_index,
        "membership": out::membership(&backup.last.membership),
        "machine": out::machine(backup.last.machine),
        "sound": true,
        "checked": "checksums",
    })
}

/// A file or a pipe that is written at a limited pace. A node that sends it has to wait.
struct Paced<'a> {
    to: &'a mut dyn Write,
    bytes_per_second: Option<u64>,
    /// The time of the first write: the wait for a node earns no burst.
    begin: Option<Instant>,
    written: u64,
    /// Why `to` has failed. The source reports that like a failure of its own.
    failure: Option<String>,
}

impl Paced<'_> {
    fn note(&mut self, error: &io::Error) {
        if error.kind() != io::ErrorKind::Interrupted {
            self.failure = Some(error.to_string());
        }
    }
}

impl Write for Paced<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = self.to.write(bytes).inspect_err(|error| self.note(error))?;
        self.written += taken as u64;
        if let Some(rate) = self.bytes_per_second {
            let due = Duration::from_secs_f64(self.written as f64 / rate as f64);
            let begin = self.begin.get_or_insert_with(Instant::now);
            std::thread::sleep(due.saturating_sub(begin.elapsed()));
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush().inspect_err(|error| self.note(error))
    }
}
