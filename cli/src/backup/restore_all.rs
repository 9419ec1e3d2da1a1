//! `restore --all`: creates the directory of one host of a new cluster, from a folder of backups.
//!
//! The hosts do not talk to each other, so each derives the placement and the cluster's new uid
//! from the manifest and the command line.

use std::collections::BTreeMap;

use ringraft::admin::{Restorer, Roster};
use ringraft::{Member, Node, NodeId};
use serde_json::json;
use storage::Backup;

use super::RestoreArgs;
use super::manifest::{self, Manifest, file_of};
use crate::CliError;
use crate::admin::{Failure, all};
use crate::out::{self, Output};

fn refused(text: impl ToString) -> Failure {
    CliError::Message(text.to_string()).into()
}

pub(super) fn restore(args: &RestoreArgs, out: &mut Output) -> Result<(), Failure> {
    if args.cluster.is_empty() {
        return Err(refused("--all needs --cluster: the hosts' name"));
    }
    let mut hosts = args.members.clone();
    hosts.sort_by_key(|member| member.id);
    let replicas = args.replicas.map_or(hosts.len(), usize::from);
    if hosts.len() < replicas {
        return Err(refused(format!(
            "--replicas {replicas} needs as many --members"
        )));
    }
    let manifest = manifest::read(&args.file)?;
    if !manifest.gaps.reasons.is_empty() {
        let reasons = manifest.gaps.reasons.join("; ");
        let text = format!("{} is a partial backup: {reasons}", args.file.display());
        if !args.partial {
            return Err(refused(format!(
                "{text}. Repeat `backup --all`, or restore it with --partial"
            )));
        }
        all::tell(format_args!("ringraft: {text}"));
    }
    let groups = manifest.digests.keys().enumerate();
    let placement = groups.map(|(at, group)| (*group, initial_members(&hosts, replicas, at)));
    let mut placement = BTreeMap::from_iter(placement);
    let label = args.label.as_deref().unwrap_or_default();
    let roster = roster(&manifest, &placement, label);
    let node = NodeId(args.id);
    placement.retain(|_, members| members.iter().any(|member| member.id == node));
    // The hosts may be more than a group can have members.
    let own = hosts.iter().filter(|member| member.id == node).cloned();
    let host = Node::builder(node, &args.dir, own.collect()).cluster(&args.cluster);
    let restorer = host.restorer().map_err(refused)?;
    let work = |(): &mut (), group, members: &Vec<Member>, out: &mut Output| {
        let backup = Backup::open(&file_of(&args.file, group)).map_err(CliError::from)?;
        if out::hex(backup.digest) != manifest.digests[&group] || backup.group_id != group {
            let file = backup.path.display();
            return Err(refused(format!("{file} is not the file in the manifest")));
        }
        let restored = restorer.restore(&backup, members.clone());
        restored.map_err(refused)?;
        let index = backup.last.index;
        if args.json {
            out.json(
                &json!({ "path": args.dir, "node": args.id, "group": group, "index": index }),
            )?;
        } else {
            out.line(format_args!(
                "group {group}: node {node} begins with everything up to entry {index}"
            ))?;
        }
        Ok(())
    };
    let workers = vec![(); args.parallel.unwrap_or(all::PARALLEL).into()];
    let passed_over = manifest.digests.len() - placement.len();
    out.allow_summary(!args.json);
    all::run(&placement, passed_over, workers, out, work)?;
    restorer.set_roster(&roster).map_err(refused)
}

/// The roster of the new cluster. It also lists the groups that the backup lacks, so that the tool
/// misses them until they are restored or given up.
fn roster(manifest: &Manifest, placement: &BTreeMap<u32, Vec<Member>>, label: &str) -> Roster {
    let (mut roster, mut inputs) = (Roster::default(), label.to_owned());
    for (group, members) in placement {
        let voters = members.iter().filter(|it| it.votes).count();
        roster.list_group(*group, 0, 0, voters);
        inputs += &manifest.digests[group];
        for member in members {
            roster.set_place(member.id.0, &member.addr, None);
            inputs += &format!(" {}={} ", member.id, member.addr);
        }
    }
    for group in &manifest.gaps.missing {
        roster.list_group(*group, 0, 0, 0);
    }
    roster.complete_groups();
    let anchor = manifest.uid.anchor().or_else(|| roster.groups().next());
    roster.join_uid(Restorer::new_uid(anchor.unwrap_or(0), &inputs));
    roster
}

/// The hosts of the group at this position of the manifest. Every host has to find the same ones.
fn initial_members(hosts: &[Member], replicas: usize, position: usize) -> Vec<Member> {
    let chosen = hosts.iter().cycle().skip(position % hosts.len());
    let mut chosen = Vec::from_iter(chosen.take(replicas).cloned());
    chosen.sort_by_key(|member| member.id);
    chosen
}
