//! Shows that the groups of a host use the disk in parallel. The program replaces `fsync`, and
//! holds flushes until all groups have one in flight.

#![cfg(target_os = "linux")]

mod disk;
mod hosts;
mod journal;
