//! Checks this build against the released commits, which the file `commits` lists. The folder of
//! each commit has the data that it has stored, and the tests read that data back.
//!
//! The script `run` starts the ignored tests: they run the client of the last release, upgrade
//! running clusters from it (`upgrade`, `typed_upgrade`, `nat`), or write its folder.

mod cluster;
mod counter;
mod library;
mod nacos;
#[cfg(target_os = "linux")]
mod nat;
mod release;
mod roster;
mod sqlite;
mod stored;
mod typed;
mod typed_program;
mod typed_upgrade;
mod upgrade;
mod zookeeper;
