//! Moves data from ZooKeeper's own servers into a new ensemble, and back.
//!
//! The data from the files goes through the log, in pieces, so all servers of the new ensemble get
//! it. No client is served before the last piece was applied.

mod checksum;
mod compression;
mod files;
mod guard;
pub(crate) mod snapshot;
#[cfg(test)]
mod tests;
mod transactions;

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use ringraft::error::{ProposeError, ReadError};
use ringraft::{Consistency, Node};

use crate::config::{Config, LONGEST_REQUEST, Setup};
use crate::migration::files::Files;
use crate::migration::transactions::Data;
use crate::own_address;
use crate::protocol::jute::Output;
use crate::protocol::path;
use crate::protocol::records::Acl;
use crate::start::{max_entry_bytes, start_node};
use crate::store::acl;
use crate::store::command::{Command, Import};
use crate::store::machine::Machine;
use crate::store::notifications::Shared;
use crate::store::query::{EXPORT, Query};
use crate::store::state::State;

pub use files::find_log_dir;
pub(crate) use guard::needs_import;

/// Nodes are proposed in pieces of about this size.
const PIECE: usize = 256 << 10;
/// Bytes of an entry beside the record of its only node, at most.
const STEP_HEADER_BYTES: usize = 16;
/// A new attempt follows a failed one after this pause.
const PAUSE: Duration = Duration::from_millis(50);

/// A summary of the data that was moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moved {
    /// Nodes of the tree.
    pub nodes: usize,
    /// Sessions, which their clients continue.
    pub sessions: usize,
    /// The number of the last change.
    pub zxid: i64,
}

/// Reads the data of one of ZooKeeper's own servers, which has stopped, into the new ensemble of
/// `config`. Runs in place of this server; a majority of the others has to run. [`find_log_dir`]
/// finds `log_dir`.
///
/// # Errors
/// A problem with the files or the ensemble. The attempt can be repeated.
pub fn import(config: &Config, data_dir: &Path, log_dir: &Path) -> Result<Moved, String> {
    Setup::from(config.clone()).import(data_dir, log_dir)
}

/// Writes the state of the ensemble into `data_dir`, as a snapshot from which ZooKeeper's own
/// servers start. Only the owner can read it. Runs in place of this server; a majority of the
/// others has to run.
///
/// # Errors
/// A problem with the directory or the ensemble.
pub fn export(config: &Config, data_dir: &Path) -> Result<Moved, String> {
    Setup::from(config.clone()).export(data_dir)
}

impl Setup {
    /// [`import`] with these options.
    ///
    /// # Errors
    /// As [`import`].
    pub fn import(&self, data_dir: &Path, log_dir: &Path) -> Result<Moved, String> {
        let data = Files::find(data_dir, log_dir, !self.settings.trusts_log_alone)?.read()?;
        check_sizes(&data, &self.config)?;
        self.warn_of_unreadable(&data);
        with_node(self, |node, _| {
            in_steps(&data, |step| {
                let is_first = matches!(step, Import::Begin);
                let answer = propose(node, &Command::Import(step))?;
                if is_first {
                    // The ensemble now serves no client before the last step, or already has data.
                    guard::unmark(&self.config)?;
                }
                answer
            })
        })
    }

    /// [`export`] with these options.
    ///
    /// # Errors
    /// As [`export`].
    pub fn export(&self, data_dir: &Path) -> Result<Moved, String> {
        let dir = data_dir.join("version-2");
        let failed = |error| format!("{}: {error}", dir.display());
        // Other programs may share the parents.
        let parents = data_dir.parent().map_or(Ok(()), fs::create_dir_all);
        parents.map_err(failed)?;
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&dir);
        created.map_err(failed)?;
        if fs::read_dir(&dir).map_err(failed)?.next().is_some() {
            return Err(format!(
                "{} is not empty: ZooKeeper would start with what is newer there. Name another directory with --to",
                dir.display()
            ));
        }
        let state = with_node(self, |node, shared| read(node, shared, || true))?;
        if state.is_importing {
            return Err(
                "the ensemble has only a part of an import. Run `import` again first".into(),
            );
        }
        let moved = Moved {
            nodes: state.tree.len(),
            sessions: state.sessions.len(),
            zxid: state.zxid(),
        };
        let name = format!("snapshot.{:x}", state.zxid());
        let unfinished = dir.join("unfinished");
        let write = || {
            let mut options = File::options();
            let file = options
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(&unfinished)?;
            snapshot::write(&state, &file)?;
            file.sync_all()?;
            fs::rename(&unfinished, dir.join(&name))?;
            File::open(&dir)?.sync_all()
        };
        write().map_err(failed)?;
        Ok(moved)
    }

    /// Warns of nodes whose readers have no way to log in here.
    fn warn_of_unreadable(&self, data: &Data) {
        let (auth, tls) = (&self.settings.auth, &self.settings.tls);
        let protections = self
            .client_protection()
            .into_iter()
            .chain(tls.unified.clone());
        let has_certificates = protections.into_iter().any(|one| one.trust_store.is_some());
        let is_usable = |entry: &Acl| match &*entry.id.scheme {
            "world" | "digest" | "ip" => true,
            "sasl" => auth.jaas.is_some(),
            "x509" => has_certificates,
            _ => false,
        };
        let mut by_scheme: BTreeMap<&str, (usize, &str)> = BTreeMap::new();
        for (key, node) in data.nodes.iter().filter(|_| !auth.skips_acl) {
            let readers = || {
                node.acl()
                    .iter()
                    .filter(|entry| entry.perms & acl::READ != 0)
            };
            if let Some(reader) = readers().next().filter(|_| !readers().any(is_usable)) {
                by_scheme.entry(&reader.id.scheme).or_insert((0, key)).0 += 1;
            }
        }
        for (scheme, (count, first)) in by_scheme {
            let remedy = match scheme {
                "sasl" => "Name a JAAS file with -Djava.security.auth.login.config",
                "x509" => "Set secureClientPort and ssl.trustStore.location",
                _ => "That scheme does not exist here: change the access lists as the super user",
            };
            let first = path::path_of(first);
            tracing::warn!(
                "nodes that nobody could read: {count} such as {first} are for the scheme {scheme}, in which no client can log in with \
                 this configuration. They are imported as they are. {remedy}"
            );
        }
    }
}

/// Refuses a node that fits into no entry of the log. An import that finds it on its way leaves an
/// ensemble that serves nobody.
pub(crate) fn check_sizes(data: &Data, config: &Config) -> Result<(), String> {
    let mut record = Vec::new();
    let sizes = data.nodes.iter().map(|(key, node)| {
        record.clear();
        record.string(key);
        node.write(&mut record);
        (record.len() + STEP_HEADER_BYTES, key)
    });
    let max = max_entry_bytes(config);
    let Some((bytes, key)) = sizes.max().filter(|(bytes, _)| *bytes > max) else {
        return Ok(());
    };
    let remedy = if bytes <= LONGEST_REQUEST {
        format!("Set jute.maxbuffer={bytes} or more on all servers")
    } else {
        "No jute.maxbuffer allows that here: shorten or delete the node first".into()
    };
    Err(format!(
        "the node {} has {bytes} bytes, and the limit is {max}. {remedy}",
        path::path_of(key)
    ))
}

/// Replaces the nodes of the ensemble by those of one of ZooKeeper's snapshots, all at once.
/// Returns its last zxid.
pub(crate) fn restore(node: &Node, data: &Data) -> Result<i64, String> {
    let attempt = getrandom::u64().map_err(|error| error.to_string())? as i64;
    let moved = in_steps(data, |step| {
        propose(node, &Command::Restore { attempt, step })?
    })?;
    Ok(moved.zxid)
}

fn in_steps(
    data: &Data,
    propose: impl Fn(Import<'_>) -> Result<(), String>,
) -> Result<Moved, String> {
    propose(Import::Begin)?;
    let (mut piece, mut record) = (Vec::new(), Vec::new());
    for (session, timeout) in &data.sessions {
        piece.long(*session);
        piece.int(*timeout);
        piece.bytes(&transactions::password(*session));
        if piece.len() > PIECE {
            propose(Import::Sessions(&piece))?;
            piece.clear();
        }
    }
    propose(Import::Sessions(&piece))?;
    piece.clear();
    for (key, entry) in &data.nodes {
        record.clear();
        record.string(key);
        entry.write(&mut record);
        if !piece.is_empty() && piece.len() + record.len() > PIECE {
            propose(Import::Nodes(&piece))?;
            piece.clear();
        }
        piece.buffer(Some(&record));
    }
    propose(Import::Nodes(&piece))?;
    let moved = Moved {
        nodes: data.nodes.len(),
        sessions: data.sessions.len(),
        zxid: data.zxid,
    };
    propose(Import::End {
        zxid: data.zxid,
        nodes: moved.nodes as i32,
    })?;
    Ok(moved)
}

/// Runs this server's node without clients.
fn with_node<T>(
    setup: &Setup,
    work: impl FnOnce(&Node, &Shared) -> Result<T, String>,
) -> Result<T, String> {
    setup.config.check()?;
    setup.check_ensemble()?;
    // This work listens for no clients.
    let mut setup = setup.clone();
    (setup.config.client_addr, setup.config.tls) = (None, None);
    let setup = own_address::resolve(setup, &AtomicBool::new(false))?.ok_or("it was stopped")?;
    let shared = Shared::default();
    guard::mark(&setup.config)?;
    let node = start_node(&setup, Machine::new(shared.clone()))?;
    let done = work(&node, &shared);
    let stopped = node.shutdown().map_err(|error| error.to_string());
    let done = done?;
    stopped?;
    Ok(done)
}

/// Waits until the command was applied here, and returns the answer of the state machine.
fn propose(node: &Node, command: &Command<'_>) -> Result<Result<(), String>, String> {
    let mut encoded = Vec::new();
    command.write(&mut encoded);
    loop {
        match node.propose(&encoded).and_then(|pending| pending.wait()) {
            Ok(reply) if reply.bytes.is_empty() => return Ok(Ok(())),
            Ok(reply) => return Ok(Err(String::from_utf8_lossy(&reply.bytes).into_owned())),
            // It was not applied, and will not be.
            Err(ProposeError::NotLeader { .. } | ProposeError::Busy | ProposeError::Dropped) => {
                if node.leader().is_none() && common::clients::due("no leader").is_some() {
                    tracing::warn!("no leader yet: a majority of the servers has to run");
                }
                std::thread::sleep(PAUSE);
            }
            Err(ProposeError::TooLarge { max }) => {
                return Err(format!(
                    "a server takes only {max} bytes at once. Give all the same jute.maxbuffer"
                ));
            }
            Err(error) => return Err(format!("it was not finished: {error}. Try it again")),
        }
    }
}

/// Lets the state machine hand over its state, with everything that was acknowledged before. Waits
/// for a leader while `waits` says so.
pub(crate) fn read(
    node: &Node,
    shared: &Shared,
    waits: impl Fn() -> bool,
) -> Result<State, String> {
    let query = Query::own(EXPORT, 0, &[]);
    loop {
        let reply = node.read(&query, Consistency::Linearizable);
        match reply.and_then(|pending| pending.wait()) {
            Ok(_) => {
                return (shared.take_exported()).ok_or_else(|| "the state was not read".into());
            }
            Err(ReadError::NotLeader { .. } | ReadError::Busy) if waits() => {
                std::thread::sleep(PAUSE)
            }
            Err(error) => return Err(error.to_string()),
        }
    }
}
