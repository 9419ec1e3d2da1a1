//! Backups: the state of a group in one file, from which a new group begins, with other members and
//! another cluster.
//!
//! ```text
//!  ├ snapshot: header ┼ chunks ┼ footer ┼ records: header ┼ chunks ┼ footer ┤
//! ```
//!
//! The first part is a file of the folder `snap`, and a running node writes nothing else
//! ([`SnapshotExport`]). The second part has the records after the snapshot, up to some index. Only
//! a backup of a directory has it ([`back_up`]), and one of a log that reaches back to its
//! beginning may lack the first part.
//!
//! - `lag.rs`: the lag of log time, which precedes the parts if there is one.
//! - `part.rs`: reads and verifies a part, and writes one; `records.rs`: the records in it.
//! - `intact.rs`: a backup that was read to its end.
//! - `export.rs`: the newest snapshot of a log in use.
//! - `directory.rs`: a backup of a directory that no node uses.
//! - `import.rs`: a backup of a state that has not come from a log.
//! - `bootstrap.rs`: the directory of a new group.

mod bootstrap;
mod directory;
mod export;
mod import;
mod intact;
mod lag;
mod part;
mod records;

pub use bootstrap::NewGroup;
pub use directory::back_up;
pub use export::SnapshotExport;
pub use import::back_up_state;
pub use intact::Backup;
pub use lag::back_up_lag;
