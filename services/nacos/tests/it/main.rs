//! Integration tests, with servers as processes, and requests as Nacos's clients send them.

mod access;
mod browser;
mod budgets;
mod checked;
mod cluster;
mod config;
mod console;
mod daily_work;
mod empty_state;
mod encodings;
mod enveloped;
mod files;
mod grpc;
mod grpc_frames;
mod grpc_input;
mod harmless_settings;
mod histories;
mod input;
mod limits;
mod list;
mod logins;
mod migration;
mod mishaps;
mod monitoring;
mod naming;
mod naming_versions;
mod neighbours;
#[path = "../histories/order.rs"]
mod order;
mod pages;
#[path = "../histories/player.rs"]
mod player;
#[path = "../histories/provider.rs"]
mod provider;
mod quota;
mod raftcore;
mod revocation;
mod rights;
mod servers;
mod settings;
mod stalls;
mod tls;
mod tools;
