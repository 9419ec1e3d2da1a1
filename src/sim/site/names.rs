//! The names of a site's checks. `checks.rs` states the occasions and the exemptions of each check.

pub(super) const PROMISES: &str = "promises are durable";
pub(super) const RAFT: &str = "Raft's other invariants";
pub(super) const NODES_AGREE: &str = "nodes agree";
pub(super) const NO_WRITE_LOST: &str = "no acknowledged write is lost";
pub(super) const NO_WRITE_OVERWRITTEN: &str = "no acknowledged write is overwritten";
pub(super) const NO_EMPTY_STATE: &str = "an empty majority serves no empty state";
pub(super) const MEMBERS_AGREE: &str = "nodes that serve agree";
pub(super) const EXCLUSION_HAS_CAUSE: &str = "no healthy node is excluded";
pub(super) const FAULT_HAS_CAUSE: &str = "no fault without a cause";
pub(super) const NODE_STARTS: &str = "a node starts";
pub(super) const CHANGE_HAS_CAUSE: &str = "only a changed list changes the members";
pub(super) const NEEDS_NO_COMMAND: &str = "no command is needed";
pub(super) const SAFE_ADVICE: &str = "advice is safe to obey";
pub(super) const REPAIRABLE: &str = "the operator can put things right";
pub(super) const GROUP_NOT_STOPPED: &str = "a settled group is not stopped";
pub(super) const MAJORITY_SERVES: &str = "a settled majority serves";
pub(super) const MEETING_SHOWN: &str = "a meeting is not silent";
pub(super) const NO_SERVICE_OVER_DATA: &str = "no group serves over another one's data";
pub(super) const ALARM_ENDS: &str = "an alarm ends with its meeting";

pub(super) const ALL: [&str; 19] = [
    PROMISES,
    RAFT,
    NODES_AGREE,
    NO_WRITE_LOST,
    NO_WRITE_OVERWRITTEN,
    NO_EMPTY_STATE,
    MEMBERS_AGREE,
    EXCLUSION_HAS_CAUSE,
    FAULT_HAS_CAUSE,
    NODE_STARTS,
    CHANGE_HAS_CAUSE,
    NEEDS_NO_COMMAND,
    SAFE_ADVICE,
    REPAIRABLE,
    GROUP_NOT_STOPPED,
    MAJORITY_SERVES,
    MEETING_SHOWN,
    NO_SERVICE_OVER_DATA,
    ALARM_ENDS,
];
