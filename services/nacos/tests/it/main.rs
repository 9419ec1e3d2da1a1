//! Servers as processes, and requests as Nacos's clients send them.

mod access;
mod browser;
mod cluster;
mod config;
mod console;
mod histories;
mod input;
mod list;
mod monitoring;
mod naming;
#[path = "../histories/order.rs"]
mod order;
#[path = "../histories/player.rs"]
mod player;
mod raftcore;
mod rights;
mod servers;
mod tls;
