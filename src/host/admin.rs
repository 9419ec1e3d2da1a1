//! The commands of administration clients that concern the host, and not an open group.

use std::sync::Arc;

use crate::admin::server::HostCommands;
use crate::admin::{Answer, Command, HostReport, ReplicaOffer, Request, Roster};
use crate::config::group::GroupConfig;
use crate::error::DeleteError;
use crate::host::stored::Deletion;
use crate::host::{Host, Inner};
use crate::types::Member;

impl HostCommands for Inner {
    fn describe(&self, report: &mut HostReport, is_of_all_groups: bool) {
        report.accepts_replicas = self.replicas.are_accepted();
        report.zone.clone_from(&self.zone);
        report.roster = is_of_all_groups.then(|| self.roster.with(Roster::clone).into());
    }

    fn execute(self: Arc<Self>, request: &Request) -> Answer {
        let done = |index| Answer::Done {
            leader: None,
            index,
        };
        match (&request.command, request.group) {
            (Command::ListGroups, _) => {
                self.stored_groups()
                    .map_or_else(Answer::refused, |stored| Answer::Groups {
                        stored,
                        open: self.open_groups().into_keys().collect(),
                    })
            }
            (Command::MergeRoster { roster }, _) => match self.threads.directory() {
                Ok(directory) => self
                    .roster
                    .merge(&directory, roster)
                    .map_or_else(Answer::refused, |()| done(None)),
                Err(error) => Answer::TryAgain {
                    why: error.to_string(),
                },
            },
            (Command::SpreadLeaders { enabled }, _) => self
                .spread_leaders(*enabled)
                .map_or_else(Answer::refused, |()| done(None)),
            (Command::DeleteGroup { close }, Some(group)) => {
                let node = self.nodes.get(group);
                if *close && let Some(node) = &node {
                    let _ = node.shutdown(); // One that has not ended is refused below.
                }
                match self.delete_group(group, Deletion::Group) {
                    Ok(()) => {
                        let directory = self.threads.directory().ok();
                        let generation = directory.and_then(|it| it.generation(group).ok());
                        done(generation.map(|it| it.number.into()))
                    }
                    Err(DeleteError::Failed(error)) => Answer::Unknown {
                        why: error.to_string(),
                    },
                    Err(error) => Answer::refused(error),
                }
            }
            (
                Command::RestoreGroup {
                    path,
                    members,
                    generation,
                },
                Some(group),
            ) => {
                let group = GroupConfig {
                    generation: *generation,
                    backup_of_group: request.backup_of_group,
                    ..GroupConfig::new(group, members.iter().map(Member::from).collect())
                };
                let formats: Vec<_> = self
                    .open_groups()
                    .values()
                    .map(|open| open.shared.identity.machine)
                    .collect();
                let restored = self.restore_group(path.as_ref(), group, &formats);
                restored.map_or_else(Answer::refused, |index| done(Some(index)))
            }
            (Command::OpenReplica { generation }, Some(group)) => {
                // Only the tool sends an offer. Another program cannot ask for an overcommitment.
                let offer = request.offer.clone().unwrap_or_else(|| ReplicaOffer {
                    overcommit: true,
                    ..ReplicaOffer::default()
                });
                Host { inner: self }.open_replica(group, *generation, &offer)
            }
            (Command::RemoveReplica { founding, members }, Some(group)) => {
                Host { inner: self }.remove_replica(group, founding, *members)
            }
            _ => Answer::refused("the command needs a group"),
        }
    }
}
