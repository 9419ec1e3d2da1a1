//! `INFO`: the sections of Redis where they apply, and the state of the node.

use std::fmt::Write;
use std::sync::atomic::Ordering::Relaxed;

use ringraft::status::{Role, Status, TransferStatus};

use crate::client::Context;
use crate::machine::KeyCounts;

/// The Redis version whose commands and texts this server follows.
pub const REDIS_VERSION: &str = "7.0.15";

/// The role in the terms of Redis. A follower accepts writes too, but tools know only masters and
/// replicas.
pub fn redis_role(status: &Status) -> &'static str {
    if status.role == Role::Leader {
        "master"
    } else {
        "replica"
    }
}

type Section<'a> = &'a dyn Fn(&mut String) -> std::fmt::Result;

/// Renders the requested sections; all if none is named.
pub fn render(wanted: &[Vec<u8>], context: &Context<'_>) -> String {
    let status = context.node.status();
    let sections: [(&str, Section<'_>); 11] = [
        ("Server", &|out| {
            writeln!(out, "redis_version:{REDIS_VERSION}\r")?;
            writeln!(out, "redis_mode:standalone\r")?;
            writeln!(out, "ringraft_version:{}\r", env!("CARGO_PKG_VERSION"))?;
            writeln!(out, "process_id:{}\r", std::process::id())?;
            writeln!(out, "tcp_port:{}\r", context.port)
        }),
        ("Clients", &|out| {
            let (clients, limits) = (&context.clients, context.limits);
            writeln!(out, "connected_clients:{}\r", clients.connected)?;
            writeln!(out, "maxclients:{}\r", limits.max_clients)?;
            writeln!(out, "client_buffer_bytes:{}\r", clients.buffer_bytes)?;
            writeln!(out, "client_buffer_limit:{}\r", limits.client_memory)
        }),
        ("Memory", &|out| {
            let usage = context.usage;
            writeln!(out, "used_memory:{}\r", usage.used_bytes())?;
            writeln!(out, "used_memory_human:{}\r", human(usage.used_bytes()))?;
            if let Some(bytes) = resident_bytes() {
                writeln!(out, "used_memory_rss:{bytes}\r")?;
                writeln!(out, "used_memory_rss_human:{}\r", human(bytes))?;
            }
            let scripts = context.key_counts.scripts.load(Relaxed);
            writeln!(out, "number_of_cached_scripts:{scripts}\r")?;
            writeln!(out, "maxmemory:{}\r", usage.quota_bytes().unwrap_or(0))?;
            for (node, bytes) in usage.limits() {
                writeln!(out, "maxmemory_of_{node}:{bytes}\r")?;
            }
            writeln!(out, "maxmemory_policy:noeviction\r")
        }),
        ("Stats", &|out| {
            let clients = &context.clients;
            writeln!(out, "total_connections_received:{}\r", clients.accepted)?;
            writeln!(out, "total_commands_processed:{}\r", context.commands)?;
            writeln!(out, "rejected_connections:{}\r", clients.rejected)?;
            let expired = context.key_counts.expired.load(Relaxed);
            writeln!(out, "expired_keys:{expired}\r")?;
            let errors = context.errors;
            writeln!(out, "total_error_replies:{}\r", errors.total)?;
            writeln!(out, "refused_commands:{}\r", errors.refused_total)?;
            for (name, count) in &errors.refused {
                writeln!(out, "refused_command_{name}:{count}\r")?;
            }
            writeln!(out, "evicted_keys:0\r")?;
            writeln!(out, "evicted_clients:{}\r", clients.evicted)
        }),
        ("Errorstats", &|out| {
            let mut codes = context.errors.by_code.iter();
            codes.try_for_each(|(code, count)| writeln!(out, "errorstat_{code}:count={count}\r"))
        }),
        ("Replication", &|out| {
            let role = if status.role == Role::Leader {
                "master"
            } else {
                "slave"
            };
            writeln!(out, "role:{role}\r")?;
            writeln!(
                out,
                "connected_slaves:{}\r",
                status.peers.iter().filter(|peer| peer.active).count()
            )
        }),
        ("Sessions", &|out| {
            let sessions = context.sessions.status();
            writeln!(out, "sessions:{}\r", sessions.sessions)?;
            writeln!(out, "sessions_opened:{}\r", sessions.opened)?;
            writeln!(out, "sessions_evicted:{}\r", sessions.evicted)?;
            writeln!(out, "session_long_reply_bytes:{}\r", sessions.long_bytes)?;
            writeln!(out, "session_duplicates:{}\r", sessions.repeated)?;
            writeln!(out, "session_refused:{}\r", sessions.refused)
        }),
        ("Persistence", &|out| {
            let running = context.saves.is_running(&status);
            writeln!(out, "loading:0\r")?;
            writeln!(out, "rdb_bgsave_in_progress:{}\r", u8::from(running))?;
            let last = context.saves.last(&status);
            writeln!(out, "rdb_last_save_time:{last}\r")?;
            let well = context.saves.is_well(&status);
            let well = if well { "ok" } else { "err" };
            writeln!(out, "rdb_last_bgsave_status:{well}\r")?;
            writeln!(out, "aof_enabled:1\r")
        }),
        ("Snapshot", &|out| snapshot(&status, out)),
        ("Raft", &|out| raft(&status, out)),
        ("Keyspace", &|out| {
            keyspace(context.key_counts, context.clock.now_ms(), out)
        }),
    ];
    let mut out = String::new();
    let is_all = |name: &Vec<u8>| matches!(&name[..], b"all" | b"everything" | b"default");
    let all = wanted.is_empty() || wanted.iter().any(is_all);
    for (name, write) in sections {
        if all || wanted.contains(&name.to_ascii_lowercase().into_bytes()) {
            if !out.is_empty() {
                out.push_str("\r\n");
            }
            let _ = writeln!(out, "# {name}\r"); // Writing to a String cannot fail.
            let _ = write(&mut out);
        }
    }
    out
}

/// The memory of this process in RAM, without the mapped log.
fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let size = status.lines().find_map(|it| it.strip_prefix("RssAnon:"))?;
    let kib: u64 = size.strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib << 10)
}

/// A size as Redis prints it.
fn human(bytes: u64) -> String {
    match (bytes.max(1).ilog2() / 10).min(4) as usize {
        0 => format!("{bytes}B"),
        power => {
            let amount = bytes as f64 / (1u64 << (10 * power)) as f64;
            format!("{amount:.2}{}", ["K", "M", "G", "T"][power - 1])
        }
    }
}

/// The keys that this node stores. As in Redis, an expired key counts until it is removed, and an
/// empty database has no line.
fn keyspace(counts: &KeyCounts, now_ms: i64, out: &mut String) -> std::fmt::Result {
    let keys = counts.keys.load(Relaxed);
    if keys == 0 {
        return Ok(());
    }
    let expires = counts.with_lifetime.load(Relaxed);
    let mean_ttl_ms = (counts.mean_deadline_ms.load(Relaxed) - now_ms).max(0);
    writeln!(
        out,
        "db0:keys={keys},expires={expires},avg_ttl={mean_ttl_ms}\r"
    )
}

fn raft(status: &Status, out: &mut String) -> std::fmt::Result {
    writeln!(out, "node:{}\r", status.id)?;
    writeln!(out, "cluster:{:#x}\r", status.cluster)?;
    writeln!(out, "role:{}\r", status.role)?;
    writeln!(out, "term:{}\r", status.term)?;
    writeln!(
        out,
        "leader:{}\r",
        status.leader.map_or(0, |leader| leader.0)
    )?;
    writeln!(out, "last:{}\r", status.last)?;
    writeln!(out, "durable:{}\r", status.durable)?;
    writeln!(out, "commit:{}\r", status.committed)?;
    writeln!(out, "applied:{}\r", status.applied)?;
    writeln!(out, "pending:{}\r", status.pending)?;
    writeln!(out, "flush_backend:{}\r", status.flush_backend)?;
    writeln!(out, "flushes:{}\r", status.flush_times.count())?;
    writeln!(out, "flushed_entries:{}\r", status.flush_sizes.sum)?;
    writeln!(out, "direct_flushes:{}\r", status.direct_flushes)?;
    for ring in &status.rings {
        writeln!(
            out,
            "ring_{}:depth={},capacity={},full={}\r",
            ring.name, ring.depth, ring.capacity, ring.full
        )?;
    }
    for hop in status.hops.iter().filter(|hop| hop.count > 0) {
        writeln!(
            out,
            "hop_{}:p50_us={},p99_us={},max_us={},count={}\r",
            hop.name,
            hop.p50.as_micros(),
            hop.p99.as_micros(),
            hop.max.as_micros(),
            hop.count
        )?;
    }
    if let Some((p50, p99)) = status.why_slow() {
        writeln!(out, "slow:p50={},p99={}\r", p50.name, p99.name)?;
    }
    if let Some(change) = &status.change {
        writeln!(out, "members_change:{change}\r")?;
    }
    writeln!(out, "is_member:{}\r", u8::from(status.is_member))?;
    let voters = status.members.list.iter().filter(|member| member.votes);
    let voters: Vec<String> = voters.map(|member| member.id.to_string()).collect();
    writeln!(out, "voters:{}\r", voters.join(","))?;
    if let Some(problem) = &status.list_problem {
        writeln!(out, "list_problem:{}\r", one_line(problem))?;
    }
    writeln!(out, "lost_by_followers:{}\r", status.lost_by_followers)?;
    writeln!(out, "format_level:{}\r", status.format_level)?;
    writeln!(out, "common_format_level:{}\r", status.common_format_level)?;
    writeln!(out, "command_version:{}\r", status.version_in_force)?;
    if let Some(node) = status.version_held_back_by {
        writeln!(out, "command_version_held_back_by:{node}\r")?;
    }
    if status.removed {
        writeln!(out, "removed:1\r")?;
    }
    for peer in &status.peers {
        writeln!(
            out,
            "peer_{}:matched={},next={},inflight_bytes={},active={}\r",
            peer.id,
            peer.matched,
            peer.next,
            peer.inflight_bytes,
            u8::from(peer.active)
        )?;
    }
    if let Some(exclusion) = &status.excluded {
        writeln!(out, "excluded:{}\r", one_line(&exclusion.to_string()))?;
    }
    for refusal in &status.refusals {
        writeln!(
            out,
            "refusal_{}:by_peer={},reason={}\r",
            refusal.peer,
            u8::from(refusal.by_peer),
            one_line(&refusal.reason)
        )?;
    }
    match &status.error {
        Some(fault) => writeln!(out, "error:{}\r", one_line(&fault.to_string())),
        None => Ok(()),
    }
}

/// Replaces line breaks, which would end the field.
fn one_line(text: &str) -> String {
    text.replace(['\r', '\n'], " ")
}

fn snapshot(status: &Status, out: &mut String) -> std::fmt::Result {
    let snapshot = &status.snapshot;
    writeln!(out, "snapshot_index:{}\r", snapshot.index.unwrap_or(0))?;
    writeln!(out, "snapshot_bytes:{}\r", snapshot.bytes)?;
    writeln!(out, "snapshot_disk_bytes:{}\r", snapshot.disk_bytes)?;
    writeln!(out, "snapshot_taken:{}\r", snapshot.taken)?;
    let taken_ms = snapshot.taken_unix_us.unwrap_or(0) / 1000;
    writeln!(out, "snapshot_taken_unix_ms:{taken_ms}\r")?;
    writeln!(out, "snapshot_restored:{}\r", snapshot.restored)?;
    if let Some(bytes) = snapshot.taking {
        writeln!(out, "snapshot_taking:bytes={bytes}\r")?;
    }
    if let Some(transfer) = &snapshot.receiving {
        write_transfer("receiving", transfer, out)?;
    }
    for transfer in &snapshot.sending {
        write_transfer(&format!("sending_{}", transfer.peer), transfer, out)?;
    }
    if let Some(error) = &snapshot.error {
        writeln!(out, "snapshot_error:{}\r", one_line(error))?;
    }
    if let Some(rot) = &snapshot.damage {
        writeln!(out, "damage:{}\r", one_line(rot))?;
    }
    let repairs = &status.repairs;
    writeln!(out, "start_repaired:{}\r", repairs.repaired_at_start)?;
    writeln!(out, "start_truncated:{}\r", repairs.truncated_at_start)?;
    writeln!(out, "start_set_aside:{}\r", repairs.set_aside_at_start)?;
    writeln!(out, "start_healed:{}\r", repairs.healed_at_start)?;
    writeln!(out, "damage_found:{}\r", repairs.found)?;
    writeln!(out, "damage_repaired:{}\r", repairs.repaired)?;
    if let Some(last) = &repairs.last {
        writeln!(out, "last_repair:{}\r", one_line(last))?;
    }
    writeln!(out, "log_first:{}\r", status.first)?;
    writeln!(out, "healing:{}\r", u8::from(status.healing))
}

fn write_transfer(name: &str, transfer: &TransferStatus, out: &mut String) -> std::fmt::Result {
    writeln!(
        out,
        "snapshot_{name}:peer={},index={},bytes={},of_bytes={},bytes_per_second={}\r",
        transfer.peer, transfer.index, transfer.bytes, transfer.of_bytes, transfer.bytes_per_second
    )
}
