//! The small files beside the log. Each is replaced as a whole, or has two copies that are written
//! in turn.
//!
//! | file | module | content |
//! |---|---|---|
//! | `host` | `host` | cluster and node of a process's directory, which holds those of its groups |
//! | `identity` | `identity`, `creation` | cluster, group, node and incarnation of a group's directory; the initial members |
//! | `list` | `start_list` | the list of members with which the node was last started |
//! | `meta` | `meta`, `commit`, `needs_journal` | term, vote, an unfinished truncation or reset; the commit index; whether the log needs the journal |
//! | `peers` | `known_peers` | the incarnation of each peer's directory |
//! | `heal` | `data_loss` | durable data that was lost and is not refetched yet |
//! | `excluded` | `exclusion` | why the node takes no part |
//! | `settings` | `settings` | what the state machine was configured with |
//! | `failed-session` | `failed_session` | the session at whose end the state machine has panicked |
//! | `holds` | `holds` | the named subscribers for which the log is kept |
//! | `clock` | `clock` | how log time stood to the clocks of the node |
//! | `timers` | `timers` | nothing: it says that the state machine uses timers |
//! | `roster` | `roster` | beside `host`: the hosts, zones and groups of the cluster |
//! | `group-N.generation` | `generation` | beside `host`: how often the number of a group was used before |
//!
//! `small_file` has what they share: header, checksum, version, atomic replacement.
//! `machine_format` is also in snapshots. `patch` repairs bytes of any file in place.

pub(crate) mod clock;
pub(crate) mod commit;
pub(crate) mod creation;
pub(crate) mod data_loss;
pub(crate) mod exclusion;
pub(crate) mod failed_session;
pub(crate) mod generation;
pub(crate) mod holds;
pub(crate) mod host;
pub(crate) mod identity;
pub(crate) mod known_peers;
pub(crate) mod machine_format;
pub(crate) mod marker;
pub(crate) mod meta;
pub(crate) mod needs_journal;
pub(crate) mod old_identity;
pub(crate) mod patch;
pub(crate) mod roster;
pub(crate) mod settings;
pub(crate) mod small_file;
pub(crate) mod start_list;
