//! `backup --all`: a folder with the backup of each group, each with its own point in time.
//!
//! A run saves every group that it can, and sends the cluster nothing but requests for backups.
//! Groups without a leader come last, and share one wait for it. The manifest then says what the
//! folder lacks (`manifest.rs`), and the same command tries again.
//!
//! A later run keeps a file only if its group has not changed. Any other file becomes
//! `group-N.HISTORY-INDEX.outdated`, until the group has a current file of the same history.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use net::ClusterUid;
use ringraft::admin::{AdminError, Hosts, Survey};
use storage::Backup;
use storage::lock::{Condvar, Mutex};

use super::manifest::{self, Gaps, file_of};
use super::{BackupArgs, STREAM, hosts, print_made, write};
use crate::admin::census::Census;
use crate::admin::selection::leader_with_committed_members;
use crate::admin::{Failure, all, retry};
use crate::new_file::folder_of;
use crate::out::{self, Output};
use crate::{CliError, target};

/// The pause between two looks for the leader of a group.
const PAUSE: Duration = Duration::from_millis(200);

fn refused(text: String) -> Failure {
    CliError::Message(text).into()
}

fn cannot_write(folder: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| refused(format!("cannot write to {}: {error}", folder.display()))
}

pub(super) fn back_up(args: &BackupArgs, out: &mut Output) -> Result<(), Failure> {
    let (folder, shown) = (&args.file, args.file.display());
    if folder.as_os_str() == STREAM {
        return Err(refused("--all needs a folder, not standard output".into()));
    }
    if folder.join(manifest::WHOLE).exists() {
        return Err(refused(format!(
            "{shown} has a complete backup; choose another name"
        )));
    }
    out.allow_summary(!args.json);
    let mut hosts = hosts(args)?;
    let source = Source::find(args, &mut hosts)?;
    create_folder(folder).map_err(cannot_write(folder))?;
    manifest::remove_partial(folder).map_err(cannot_write(folder))?;
    let parallel = usize::from(args.parallel.unwrap_or(all::PARALLEL));
    let run = Run {
        args,
        source: &source,
        parallel: parallel.min(source.senders).min(source.groups.len()),
        senders: Senders::default(),
        results: Mutex::default(),
    };
    run.pass(&hosts, None, out)?;
    let deadline = Instant::now() + Duration::from_secs(args.timeout);
    run.pass(&hosts, Some(deadline), out)?;
    let Results {
        made,
        failed,
        stale,
    } = run.results.into_inner();
    set_aside_others(folder, &made).map_err(cannot_write(folder))?;
    if args.data.is_none() {
        remove_outdated(folder, &made, &stale).map_err(cannot_write(folder))?;
    }
    let is_as_asked = failed.is_empty() && source.is_as_asked;
    let (name, count) = (source.name, made.len());
    let gaps = with_failures(source.gaps, failed, &stale);
    manifest::write(folder, &made, source.uid, &gaps).map_err(cannot_write(folder))?;
    let has = format!(
        "The folder has {count} of {} groups",
        count + gaps.missing.len()
    );
    if gaps.reasons.is_empty() {
        all::tell(format_args!(
            "{shown} has all groups of {name}; each group's backup has its own point in time. {has}"
        ));
        return Ok(());
    }
    let reasons = gaps.reasons.join("; ");
    let text = format!(
        "{shown} is a partial backup, which only `restore --partial` takes: {reasons}. {has}"
    );
    if is_as_asked {
        all::tell(text);
        Ok(())
    } else {
        Err(AdminError::TimedOut(text).into())
    }
}

/// Adds the groups that have failed, and those that were saved without a leader.
fn with_failures(mut gaps: Gaps, failed: BTreeMap<u32, String>, stale: &BTreeSet<u32>) -> Gaps {
    let mut by_reason = BTreeMap::<String, BTreeSet<u32>>::new();
    for (group, why) in failed {
        gaps.missing.insert(group);
        let why = why.replace(&format!("group {group} "), "the group ");
        by_reason.entry(why).or_default().insert(group);
    }
    if !stale.is_empty() {
        let why = "saved without a leader, so acknowledged commands may be missing";
        by_reason.insert(why.into(), stale.clone());
    }
    let line = |(why, groups)| format!("{}: {why}", out::groups(&groups));
    gaps.reasons.extend(by_reason.into_iter().map(line));
    gaps
}

struct Run<'a> {
    args: &'a BackupArgs,
    source: &'a Source,
    parallel: usize,
    senders: Senders,
    results: Mutex<Results>,
}

#[derive(Default)]
struct Results {
    made: BTreeMap<u32, Backup>,
    /// Why a group has no backup.
    failed: BTreeMap<u32, String>,
    /// The groups whose backups were made without a leader.
    stale: BTreeSet<u32>,
}

impl Run<'_> {
    /// Works on the groups without a backup. The first pass has no `deadline`, and passes over the
    /// groups without a leader.
    fn pass(
        &self,
        hosts: &Hosts,
        deadline: Option<Instant>,
        out: &mut Output,
    ) -> Result<(), Failure> {
        let groups = self
            .source
            .groups
            .iter()
            .map(|(group, part)| (*group, part));
        let mut jobs = BTreeMap::from_iter(groups);
        jobs.retain(|group, _| !self.results.lock().made.contains_key(group));
        if jobs.is_empty() {
            return Ok(());
        }
        let work = |hosts: &mut Hosts, group, part: &&Survey, out: &mut Output| {
            hosts.focus(group, part);
            let saved = self.check_leader(hosts, group, part, deadline);
            let why = match saved.and_then(|()| self.save(hosts, group, part, out)) {
                Err(Failure::Admin(AdminError::TimedOut(why))) => why,
                Err(Failure::Admin(error)) => error.to_string(),
                // The group's directory may be damaged.
                Err(Failure::Output(CliError::Message(why))) if self.args.data.is_some() => why,
                saved => return saved.map(|()| true),
            };
            self.results.lock().failed.insert(group, why);
            Ok(false)
        };
        let workers = (0..self.parallel).map(|_| hosts.fork());
        all::run_or_postpone(&jobs, self.source.passed_over, workers, out, work)
    }

    /// Fails for a group that needs a leader and has none by the deadline.
    fn check_leader(
        &self,
        hosts: &mut Hosts,
        group: u32,
        known: &Survey,
        deadline: Option<Instant>,
    ) -> Result<(), Failure> {
        // The backup itself refuses two histories.
        let may_begin = |it: &Survey| it.leader(group).is_some() || it.histories(group).len() > 1;
        if self.args.data.is_some()
            || self.args.node.is_some()
            || deadline.is_none() && may_begin(known)
        {
            return Ok(());
        }
        while let Some(deadline) = deadline {
            if may_begin(&hosts.survey(false)?) {
                return Ok(());
            }
            if deadline < Instant::now() {
                break;
            }
            thread::sleep(PAUSE);
        }
        Err(AdminError::TimedOut("no leader".into()).into())
    }

    fn save(
        &self,
        hosts: &mut Hosts,
        group: u32,
        part: &Survey,
        out: &mut Output,
    ) -> Result<(), Failure> {
        let (args, file) = (self.args, file_of(&self.args.file, group));
        let earlier = Backup::open(&file).ok();
        let (node, backup) = match earlier.filter(|it| is_current(it, group, part)) {
            Some(backup) => (None, backup),
            None => {
                set_aside(&file).map_err(cannot_write(&args.file))?;
                let one = BackupArgs {
                    file,
                    group: Some(group),
                    data: self.source.folders.get(&group).cloned(),
                    bytes_per_second: args
                        .bytes_per_second
                        .map(|it| it.div_ceil(self.parallel as u64)),
                    ..args.clone()
                };
                let turn = self.senders.wait_for_one(part, group);
                turn.iter().for_each(|turn| hosts.prefer_source(turn.node));
                write(&one, hosts)?
            }
        };
        let is_stale = node.is_some() && hosts.was_backup_stale();
        print_made(node, &backup, args.json, out)?;
        let mut results = self.results.lock();
        results.failed.remove(&group);
        results.stale.extend(is_stale.then_some(group));
        results.made.insert(group, backup);
        Ok(())
    }
}

/// Whether the file of an earlier attempt has every command that was acknowledged before the
/// `survey`. Each such command is on a majority of the voters, so it is enough that the log of a
/// majority ends within the file. A leader's word is not: it may have been deposed.
fn is_current(backup: &Backup, group: u32, survey: &Survey) -> bool {
    let Some(leader) = leader_with_committed_members(survey, group) else {
        return false;
    };
    let history = Some(backup.last.membership.history);
    let voters = leader.members.list.iter().filter(|it| it.votes);
    let reports = voters
        .clone()
        .filter_map(|it| survey.hosts.get(&it.id)?.group(group));
    let covered = reports.filter(|it| {
        let is_intact = it.is_member == Some(true) && !it.healing && !it.is_returning;
        is_intact && it.history() == history && it.last <= backup.last.index
    });
    // The backup of a directory may end with entries that were never committed.
    let is_committed = backup.snapshot_index == backup.last.index;
    backup.group_id == group
        && is_committed
        && survey.histories(group).len() < 2
        && voters.count() < 2 * covered.count()
}

/// Takes the file of an earlier attempt out of the backup. It may be the last copy of a group that
/// has been lost or reset since, so its new name has its history and its last index.
fn set_aside(file: &Path) -> io::Result<()> {
    if !file.exists() {
        return Ok(());
    }
    let mark = Backup::open(file).map_or("damaged".into(), |old| {
        format!("{:x}-{}", old.last.membership.history, old.last.index)
    });
    fs::rename(file, file.with_extension(format!("{mark}.outdated")))
}

/// Deletes the outdated files whose groups have a current one of the same history.
fn remove_outdated(
    folder: &Path,
    made: &BTreeMap<u32, Backup>,
    stale: &BTreeSet<u32>,
) -> io::Result<()> {
    let is_replaced = |name: &str| {
        let (group, mark) = name
            .strip_prefix("group-")?
            .strip_suffix(".outdated")?
            .split_once('.')?;
        let (group, (history, index)) = (group.parse().ok()?, mark.split_once('-')?);
        let last = &made.get(&group).filter(|_| !stale.contains(&group))?.last;
        let is_later = index.parse::<u64>().ok()? <= last.index;
        Some(is_later && history == format!("{:x}", last.membership.history))
    };
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name();
        if name.to_str().and_then(is_replaced) == Some(true) {
            fs::remove_file(folder.join(name))?;
        }
    }
    Ok(())
}

/// Sets the files of earlier attempts aside whose groups this one has not saved.
fn set_aside_others(folder: &Path, made: &BTreeMap<u32, Backup>) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name();
        let number = name
            .to_str()
            .and_then(|it| it.strip_prefix("group-")?.strip_suffix(".backup"));
        if let Some(Ok(group)) = number.map(str::parse)
            && !made.contains_key(&group)
        {
            set_aside(&file_of(folder, group))?;
        }
    }
    Ok(())
}

/// The groups to back up.
struct Source {
    /// Each group's part of the survey, which is empty with `--data`. There is at least one.
    groups: BTreeMap<u32, Survey>,
    passed_over: usize,
    /// The nodes or the directory whose groups these are.
    name: String,
    uid: ClusterUid,
    /// With `--data`: each group's folder.
    folders: BTreeMap<u32, PathBuf>,
    /// How many backups can be sent at a time.
    senders: usize,
    /// What the backup lacks even if it gets all these groups.
    gaps: Gaps,
    /// The operator has asked for no more than these groups.
    is_as_asked: bool,
}

impl Source {
    fn find(args: &BackupArgs, hosts: &mut Hosts) -> Result<Self, Failure> {
        let source = match &args.data {
            Some(data) => Self::of_directory(data)?,
            None => Self::of_cluster(Census::new(retry::all_groups(hosts)?), args.node),
        };
        if source.groups.is_empty() {
            return Err(refused("there is no group to back up".into()));
        }
        Ok(source)
    }

    fn of_directory(data: &Path) -> Result<Self, CliError> {
        let number = |path: &PathBuf| {
            let name = path.file_name()?.to_str()?;
            name.strip_prefix("group-")?.parse().ok()
        };
        let paths = target::groups(data)?.into_iter();
        let folders = BTreeMap::from_iter(paths.filter_map(|path| Some((number(&path)?, path))));
        let groups = folders.keys();
        let why = "it is from the directory of one host, which may lack groups and commands";
        Ok(Self {
            groups: groups.map(|group| (*group, Survey::default())).collect(),
            name: data.display().to_string(),
            uid: ClusterUid::default(),
            folders,
            passed_over: 0,
            senders: usize::MAX,
            gaps: Gaps {
                missing: BTreeSet::new(),
                reasons: vec![why.into()],
            },
            is_as_asked: true,
        })
    }

    fn of_cluster(census: Census, node: Option<u32>) -> Self {
        let mut gaps = Gaps {
            missing: census.unseen_groups(&BTreeSet::new()),
            reasons: Vec::from_iter(census.gap(&BTreeSet::new())),
        };
        let Census {
            survey,
            mut groups,
            deleted,
        } = census;
        let serves =
            |(group, remains): &(u32, Survey)| remains.group(*group).any(|it| it.1.leads());
        let serving = BTreeSet::from_iter(deleted.into_iter().filter(serves).map(|it| it.0));
        if !serving.is_empty() {
            gaps.reasons.push(format!(
                "{}: deleted, but with a leader. Finish the deletion, or save it with --group",
                out::groups(&serving)
            ));
        }
        if node.is_none() {
            gaps.reasons.extend(survey.why_contested());
        }
        let is_as_asked = node.is_some() || gaps.reasons.is_empty();
        let is_elsewhere = |group: &u32, part: &mut Survey| {
            node.is_some_and(|node| part.group(*group).all(|(id, _)| id != node))
        };
        let others = BTreeSet::from_iter(groups.extract_if(.., is_elsewhere).map(|it| it.0));
        let name = match node {
            Some(node) => format!("node {node}"),
            None => format!("the nodes {:?}", Vec::from_iter(survey.hosts.keys())),
        };
        if !others.is_empty() {
            gaps.reasons
                .push(format!("{}: not on {name}", out::groups(&others)));
            gaps.missing.extend(&others);
        }
        Self {
            passed_over: others.len(),
            name,
            uid: survey.uid(),
            folders: BTreeMap::new(),
            groups,
            senders: node.map_or(survey.hosts.len(), |_| 1),
            gaps,
            is_as_asked,
        }
    }
}

/// The hosts that are sending a backup. Each sends one at a time, and a wait for it must not count
/// towards `--timeout`.
#[derive(Default)]
struct Senders {
    busy: Mutex<BTreeSet<u32>>,
    freed: Condvar,
}

struct Turn<'a> {
    senders: &'a Senders,
    node: u32,
}

impl Senders {
    /// Waits until a sound follower is free; without one, the leader. `None` without a leader.
    fn wait_for_one(&self, survey: &Survey, group: u32) -> Option<Turn<'_>> {
        let (leader, _) = survey.leader(group)?;
        let followers = survey.group(group).filter(|(node, own)| {
            let is_sound = own.problems.is_empty() && !own.healing && !own.removed;
            let is_sound = is_sound && !survey.has_odd_clock(group, *node);
            *node != leader && own.leader == Some(leader) && is_sound
        });
        let mut nodes = Vec::from_iter(followers.map(|(node, _)| node));
        nodes.extend(nodes.is_empty().then_some(leader));
        let mut busy = self.busy.lock();
        loop {
            if let Some(&node) = nodes.iter().find(|node| !busy.contains(node)) {
                busy.insert(node);
                let senders = self;
                return Some(Turn { senders, node });
            }
            busy = self.freed.wait(busy);
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.senders.busy.lock().remove(&self.node);
        self.senders.freed.notify_all();
    }
}

fn create_folder(folder: &Path) -> io::Result<()> {
    if !folder.is_dir() {
        DirBuilder::new().mode(0o700).create(folder)?;
    }
    File::open(folder_of(folder))?.sync_all()
}
