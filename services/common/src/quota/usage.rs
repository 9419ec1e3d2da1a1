//! The quota outside of the state machine: the figures for other threads, and the thread that
//! keeps this server's limit in the log.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ringraft::Node;
use ringraft::error::WaitError;

use super::{Change, Limit, Quota};
use crate::lock::Mutex;

/// The pause between two comparisons of the quota with the members.
const INTERVAL: Duration = Duration::from_millis(250);
/// A state that stays close to its quota is logged once: it has to fall by this fraction first.
const RELIEF_DIVISOR: u64 = 10;

/// The size of this node's state and its quota, as the state machine has published them. Clones
/// share the figures.
#[derive(Clone, Debug, Default)]
pub struct Usage(Arc<Figures>);

#[derive(Debug, Default)]
struct Figures {
    used_bytes: AtomicU64,
    quota: Mutex<Quota>,
}

impl Usage {
    /// Publishes the size of the state. It takes no lock.
    #[inline]
    pub fn set_used_bytes(&self, bytes: u64) {
        self.0.used_bytes.store(bytes, Relaxed);
    }

    /// Publishes the quota. Call it after [`Quota::apply`], and after a restore.
    pub fn set_quota(&self, quota: &Quota) {
        self.0.quota.lock().clone_from(quota);
    }

    /// The size of the state.
    pub fn used_bytes(&self) -> u64 {
        self.0.used_bytes.load(Relaxed)
    }

    /// The limit of each server that has recorded one, by id. As in the setting, 0 means none.
    pub fn limits(&self) -> Vec<(u32, u64)> {
        let quota = self.0.quota.lock();
        let limits = quota.effective_limits();
        Vec::from_iter(limits.map(|(bytes, node)| (node, if bytes < u64::MAX { bytes } else { 0 })))
    }

    /// The quota; `None` if nothing limits the state.
    pub fn quota_bytes(&self) -> Option<u64> {
        let bytes = self.0.quota.lock().bytes();
        bytes.filter(|bytes| *bytes < u64::MAX)
    }
}

/// Keeps the limit of this server in the log, and as the leader removes those of former members.
/// Logs when the state reaches the quota. Blocks until the node stops.
///
/// `encode` returns the server's command for a change, or `None` while the version of the commands
/// that has it is not effective.
pub fn maintain(
    node: &Node,
    own: Limit,
    usage: &Usage,
    encode: impl Fn(Change) -> Option<Vec<u8>>,
) {
    let (id, mut watch) = (node.status().id, node.watch());
    let (mut has_caught_up, mut is_logged) = (false, false);
    while matches!(watch.wait(INTERVAL), Ok(_) | Err(WaitError::TimedOut)) {
        let Some(leader) = node.leader().filter(|_| node.is_member()) else {
            continue;
        };
        // During the replay after a start, the state shows the limits of the past.
        has_caught_up = has_caught_up || node.until_caught_up().and_then(|it| it.wait()).is_ok();
        if !has_caught_up {
            continue;
        }
        // The members are read last, so they are at least as new as the limits.
        let quota = usage.0.quota.lock().clone();
        let members = Vec::from_iter(node.members().list.iter().map(|member| member.id.0));
        let change = quota.next_change(id.0, own, leader == id, &members);
        if let Some(command) = change.and_then(&encode) {
            // After a failure, the next round finds the same change.
            let _ = node.propose(&command).and_then(|pending| pending.wait());
        }
        is_logged = log_fullness(&quota, usage.used_bytes(), is_logged);
    }
}

/// Returns whether the latest line says that the state has reached the quota.
fn log_fullness(quota: &Quota, used_bytes: u64, is_logged: bool) -> bool {
    let with_margin = used_bytes.saturating_add(used_bytes / RELIEF_DIVISOR);
    match quota.check(used_bytes) {
        Err(exceeded) if !is_logged => {
            tracing::error!("quota reached, writes that add data are refused: {exceeded}");
            true
        }
        Ok(()) if is_logged && quota.check(with_margin).is_ok() => {
            tracing::info!(used_bytes, "quota has room again");
            false
        }
        _ => is_logged,
    }
}
