//! Replicates the settings of a state machine: the configuration that decides the results of
//! commands (`StateMachine::settings`). Settings get into the log in two ways:
//!
//! - Entry 1, with which the first term begins, carries the first leader's settings. No command can
//!   precede entry 1.
//! - A node that is started with changed settings proposes the changes as ordinary commands. The
//!   file `settings` identifies the changes: the file has only the settings that need not be
//!   proposed, so a change that a stop has interrupted is made again. A node that has run without
//!   settings has no file, and proposes all its settings. An expiry of sessions takes several
//!   commands (`expiry_steps.rs`).

use std::sync::Arc;
use std::time::Duration;

use ringbuf::ManySender;
use storage::feed::FeedRecord;
use storage::record::Header;
use storage::{Dir, Settings, SettingsFile};

use crate::config::Config;
use crate::error::{ProposeError, StartError};
use crate::flow::apply::expiry_steps::ExpirySteps;
use crate::flow::links::rings::{EntryKind, Proposal};
use crate::flow::links::shared::identity::NodeIdentity;
use crate::flow::links::shared::requests::Requests;
use crate::flow::links::shared::{Shared, Stop};
use crate::request::pending::Pending;
use crate::request::table::{Caller, WAITING_CALLER};
use crate::state_machine::SessionExpiry;
use crate::state_machine::call::at_start;
use crate::state_machine::command_list::{commands, encode, split_first};
use crate::state_machine::timers::Timers;
use crate::state_machine::{Effects, End, Entry, Kind, Lend, StateMachine};
use crate::util::clock::micros;

/// A list that has one command, which is empty.
pub(super) const ONE_EMPTY_COMMAND: &[u8] = &[0; 4];

/// The settings of this node's state machine, encoded.
pub(crate) fn configured(machine: &dyn StateMachine) -> Vec<u8> {
    encode(machine.settings().iter().map(Vec::as_slice))
}

/// Refuses settings that are too long for their file.
pub(crate) fn check_length(machine: &dyn StateMachine) -> Result<(), StartError> {
    let len = at_start("settings", || Ok(configured(machine).len()))?;
    let max = Settings::MAX_BYTES;
    if len > max {
        return Err(StartError::Config {
            option: "StateMachine::settings",
            problem: format!("they have {len} bytes, at most {max} are allowed"),
        });
    }
    Ok(())
}

/// The settings that a node without the file already had. `Sessions` has always had its limits,
/// which come first in its list. Proposing the limits would undo a `SetLimits` in a log of 531ac4f.
fn before_the_file(identity: &NodeIdentity) -> &[u8] {
    let has_sessions = identity.machine.kind == Kind::Sessions as u16;
    let first = split_first(&identity.settings).filter(|_| has_sessions);
    &identity.settings[..first.map_or(0, |(_, rest)| identity.settings.len() - rest.len())]
}

/// The part of this node's settings on which the apply stage has to act.
#[derive(Default)]
pub(crate) struct OwnSettings {
    /// The settings of the first start, if they have changed since. A log whose first entry has no
    /// settings was applied with these settings.
    first: Vec<u8>,
    change: Option<Box<Change>>,
}

impl OwnSettings {
    /// Compares the configured settings with the settings of the last start. The node starts even
    /// if the file fails: the log decides.
    pub(crate) fn open<D: Dir>(
        shared: &Shared,
        file: SettingsFile<D>,
        propose: &ManySender<Proposal>,
        config: &Config,
        session_expiry: Option<Arc<SessionExpiry>>,
    ) -> Self {
        let (configured, is_missing) = (&shared.identity.settings[..], file.is_missing());
        if configured.is_empty() && is_missing {
            return Self::default();
        }
        let (node, group) = shared.ids();
        let warn = move |error| {
            tracing::warn!(
                node,
                group,
                "settings not recorded: a change of them may go unnoticed, or be repeated: {error}"
            );
        };
        let Ok(stored) = file.read().map_err(warn) else {
            return Self::default();
        };
        let record = move |first: &[u8], known: &[u8]| {
            let (first, known) = (first.into(), known.into());
            file.write(&Settings { first, known }).unwrap_or_else(warn);
        };
        let Settings { first, known } = stored.unwrap_or_else(|| {
            let ran_without = is_missing && shared.life_cycle.flags().has_history;
            let known = if ran_without {
                before_the_file(&shared.identity)
            } else {
                configured
            };
            record(configured, known);
            let (first, known) = (configured.into(), known.into());
            Settings { first, known }
        });
        let is_known = |command: &&[u8]| commands(&known).any(|known| known == *command);
        let (kept, changed): (Vec<_>, Vec<_>) = commands(configured).partition(is_known);
        let kept = encode(kept.into_iter());
        if kept != known {
            record(&first, &kept);
        }
        let change = (!changed.is_empty()).then(|| {
            tracing::info!(
                node,
                group,
                "settings differ from those of the last start: proposing them for the whole group"
            );
            let (first, configured) = (first.clone(), configured.to_vec());
            // The limits of `Sessions` come first in its list.
            let steps = session_expiry.and_then(|it| ExpirySteps::of(changed[0], &it));
            let others = &changed[usize::from(steps.is_some())..];
            Box::new(Change {
                commands: others.iter().rev().map(|it| it.to_vec()).collect(),
                steps,
                pending: None,
                due_us: 0,
                sender: SettingSender::new(propose, config),
                record: Box::new(move || record(&first, &configured)),
            })
        });
        let first = if first == configured || configured.is_empty() {
            Vec::new()
        } else {
            first
        };
        Self { first, change }
    }

    /// The settings that the log's first entry stands for.
    pub(super) fn initial<'a>(&'a self, payload: &'a [u8]) -> &'a [u8] {
        match payload {
            [] => &self.first,
            list => list,
        }
    }

    pub(super) fn deadline_us(&self) -> u64 {
        self.change
            .as_ref()
            .map_or(u64::MAX, |change| change.due_us)
    }

    /// Continues the pending change, if any.
    #[inline]
    pub(super) fn poll(&mut self, shared: &Shared, now_us: u64) {
        if now_us >= self.deadline_us() {
            self.change.take_if(|change| change.advance(shared, now_us));
        }
    }
}

/// Settings that are proposed in sequence, each until it is applied. Applying a setting twice does
/// no harm.
struct Change {
    /// The remaining commands, in reverse order.
    commands: Vec<Vec<u8>>,
    /// They follow the commands.
    steps: Option<ExpirySteps>,
    pending: Option<Pending>,
    /// When to look for the answer, or try again.
    due_us: u64,
    sender: SettingSender,
    /// Records in the file that all settings are applied.
    record: Box<dyn Fn() + Send>,
}

impl Change {
    /// Returns whether the change is over.
    #[cold]
    fn advance(&mut self, shared: &Shared, now_us: u64) -> bool {
        self.due_us = now_us + self.sender.pause_us;
        let (node, group) = shared.ids();
        let pending = self.pending.take();
        match pending.map(|pending| pending.wait_timeout(Duration::ZERO)) {
            Some(Err(pending)) => {
                self.pending = Some(pending);
                return false;
            }
            Some(Ok(Ok(_))) if !self.commands.is_empty() => drop(self.commands.pop()),
            Some(Ok(Ok(_))) => match self.steps.as_mut().and_then(ExpirySteps::on_applied) {
                None => self.steps = None,
                Some(0) => {}
                Some(pause_us) => {
                    self.due_us = now_us.saturating_add(pause_us);
                    return false;
                }
            },
            Some(Ok(Err(error @ (ProposeError::TooLarge { .. } | ProposeError::Removed)))) => {
                tracing::warn!(node, group, "settings not changed: {error}");
                return true;
            }
            Some(Ok(Err(_))) | None => self.steps.iter_mut().for_each(ExpirySteps::on_failed),
        }
        let step = self.steps.as_ref().map(ExpirySteps::command);
        let Some(command) = self.commands.last().or(step.as_ref()) else {
            (self.record)();
            tracing::info!(node, group, "settings changed for the whole group");
            return true;
        };
        if shared.leader().is_some() && shared.stop() == Stop::No {
            self.pending = self.sender.send(&shared.requests, command, now_us);
        }
        false
    }
}

/// Proposes settings from the apply stage.
pub(super) struct SettingSender {
    /// The time between two looks for an answer.
    pub(super) pause_us: u64,
    timeout_us: u64,
    propose: ManySender<Proposal>,
}

impl SettingSender {
    pub(super) fn new(propose: &ManySender<Proposal>, config: &Config) -> Self {
        Self {
            pause_us: micros(config.group.heartbeat_interval()),
            timeout_us: micros(config.group.proposal_timeout),
            propose: propose.clone(),
        }
    }

    /// `None`: there is no capacity.
    pub(super) fn send(&self, requests: &Requests, command: &[u8], now_us: u64) -> Option<Pending> {
        let caller = Caller {
            sink: WAITING_CALLER,
            tag: 0,
            is_read: false,
        };
        let token = requests.table.take(caller, now_us, self.timeout_us, &[])?;
        let sent = self.propose.try_send(|slot| {
            slot.kind = EntryKind::Setting.into();
            slot.token = token.0;
            slot.is_large = false;
            slot.inline.clear();
            slot.inline.extend_from_slice(command);
        });
        let is_refused = sent.is_err() && requests.table.cancel(token);
        (!is_refused).then(|| Pending::new(requests.table.clone(), token))
    }
}

/// A list of commands that belong to one entry, as a batch.
pub(super) struct CommandList<'a> {
    header: Header,
    command: &'a [u8],
    rest: &'a [u8],
    reply: Vec<u8>,
    /// Whether the state machine has ended the batch; `None` until the machine takes a command of
    /// the batch.
    has_ended: Option<bool>,
    effects: &'a mut Effects,
    shared: &'a Shared,
}

impl<'a> CommandList<'a> {
    pub(super) fn new(
        header: Header,
        list: &'a [u8],
        effects: &'a mut Effects,
        shared: &'a Shared,
    ) -> Self {
        Self {
            header,
            command: &[],
            rest: list,
            reply: Vec::new(),
            has_ended: None,
            effects,
            shared,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        split_first(self.rest).is_none()
    }

    /// Begins another batch if the state machine has ended the last batch. Returns whether a batch
    /// begins.
    pub(super) fn resume(&mut self) -> bool {
        self.has_ended.take() == Some(true)
    }
}

impl Lend for CommandList<'_> {
    fn advance(&mut self) -> bool {
        self.reply.clear();
        if *self.has_ended.get_or_insert(false) {
            return false;
        }
        let next = split_first(self.rest);
        (self.command, self.rest) = next.unwrap_or_default();
        next.is_some()
    }

    fn current(&mut self) -> (Entry<'_>, &mut Vec<u8>) {
        (Entry::of(&self.header, self.command), &mut self.reply)
    }

    /// No commit and no snapshot follows: the entry is not applied before all settings are.
    fn end(&mut self, _: End) {
        self.has_ended = self.has_ended.map(|_| true);
    }

    fn timers(&mut self) -> Option<(&mut Timers, u64)> {
        Some((&mut self.effects.timers, self.header.time_us))
    }

    fn add_feed_record(&mut self, feed_record: FeedRecord<'_>) {
        self.effects
            .feed
            .add_feed_record(self.header.index, feed_record);
    }

    fn first_timer_set(&mut self) {
        self.shared.exports.record_use_of_timers(self.shared.ids());
    }
}
