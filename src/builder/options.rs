//! Every option of the builder, with its effect, default and limits. `src/config` stores and checks
//! them.

use std::net::TcpListener;
use std::time::Duration;

use net::Guard;

use crate::builder::{Builder, HasGroup, HasHost};
use crate::config::group::Lease;
use crate::config::host::{Flush, IdleStrategy, Threads};
use crate::host::Host;
use crate::life_cycle::advice::Deployment;
use crate::node::Node;

/// # Options of a host
impl<T: HasHost> Builder<T> {
    /// The address (`host:port`) at which the other nodes reach this one. Default: its address in
    /// the list of members.
    pub fn addr(mut self, value: impl Into<String>) -> Self {
        self.config.host.addr = value.into();
        self
    }

    /// The address to listen on for peers, if it differs from the one at which they reach this
    /// node: `0.0.0.0:7101` or `[::]:7101` for every interface, the address inside a container, or
    /// one behind a forwarded port. The nodes need not agree on it. Default: the addresses to which
    /// this member's own `addr` resolves on this machine. On Debian the host's own name resolves to
    /// `127.0.1.1`, which other machines cannot reach; the node logs a warning.
    pub fn listen(mut self, value: impl Into<String>) -> Self {
        self.config.host.listen = Some(value.into());
        self
    }

    /// The name of the cluster, of at most 64 bytes, the same on every node. Nodes of different
    /// clusters refuse each other, and a directory belongs to one cluster. Default: empty. A node
    /// with one group then derives an id from the initial members, and the directory keeps it; the
    /// log shows it as `cluster=0x…`, which is accepted here like a name. A [`Host`](crate::Host)
    /// needs a name.
    pub fn cluster(mut self, value: impl Into<String>) -> Self {
        self.config.host.cluster = value.into();
        self
    }

    /// A connection on which a peer has sent nothing for this long, or taken nothing, is closed,
    /// and dialed again. Pings keep an idle one open. A lost peer is dialed again within a sixth of
    /// this. Default: 3 s. Minimum: 60 ms. Maximum: 1 hour.
    pub fn connection_timeout(mut self, value: Duration) -> Self {
        self.config.host.connection_timeout = value;
        self
    }

    /// The longest message between two nodes, in bytes. At least twice as long as the longest
    /// entry, batch and append of any group; a node with one group raises it to what its group
    /// needs. A message with a single entry always passes, since a leader with higher limits may
    /// have made it. Default: 4 MiB. Maximum: 1 GiB.
    pub fn max_message_bytes(mut self, value: usize) -> Self {
        self.config.host.max_message_bytes = value;
        self
    }

    /// How the connections to the other nodes, and those of administration clients, are protected:
    /// by a shared key ([`Guard::shared_key`]), or by TLS (`Guard::tls`, with the feature `tls`).
    /// Must be the same on every node.
    ///
    /// Default: no secret. The port then admits only the machines of the members, and nodes that
    /// prove to be members; `SECURITY.md` has the rules. [`Guard::open`] admits anybody, and so
    /// does the environment variable `RINGRAFT_OPEN_PORTS=raft`.
    #[doc(alias("tls", "authentication"))]
    pub fn guard(mut self, value: Guard) -> Self {
        self.config.host.guard = value;
        self
    }

    /// Whether programs of operators may connect to the address of this host
    /// ([`admin`](crate::admin)): to ask for its status, and to change members and leaders. They
    /// are protected like the peers ([`guard`](Builder::guard)). Default: true.
    pub fn admin(mut self, value: bool) -> Self {
        self.config.host.admin = value;
        self
    }

    /// The threads that run the stages. Default: by the number of cores, with user code on threads
    /// of its own.
    pub fn threads(mut self, value: Threads) -> Self {
        self.config.host.threads = value;
        self
    }

    /// The wait strategy of the stages' threads. [`Park`](IdleStrategy::Park) turns all polling
    /// off, also that of callers and of the port for clients. Default: they poll while they expect
    /// a step of a command, and sleep otherwise.
    pub fn idle(mut self, value: IdleStrategy) -> Self {
        self.config.host.idle = value;
        self
    }

    /// How log entries are flushed to disk (`fsync`). Default: io_uring if available.
    #[doc(alias("fsync", "fdatasync"))]
    pub fn flush(mut self, value: Flush) -> Self {
        self.config.host.flush = value;
        self
    }

    /// The rate limit, in bytes per second, for writing snapshots, and separately for sending them
    /// to followers and into backups. Each bounds the sum over all groups, which take turns.
    /// Default: `None`, no fixed limit. In either case snapshots yield to the flushes of the logs.
    /// The limit ends for a snapshot that would let the log outgrow its space, or keep a quorum
    /// waiting.
    pub fn snapshot_bytes_per_second(mut self, value: impl Into<Option<u64>>) -> Self {
        self.config.host.snapshot_bytes_per_second = value.into();
        self
    }

    /// The rate limit for the scrubs of all groups together, in bytes per second.
    /// Default: 2 MiB. Minimum: 1.
    pub fn scrub_bytes_per_second(mut self, value: u64) -> Self {
        self.config.host.scrub_bytes_per_second = value;
        self
    }

    /// Accepts the peers on a socket that the caller has bound, in place of
    /// [`listen`](Builder::listen). They still connect to this member's address. A shutdown closes
    /// only this descriptor: the socket listens while a copy is open, also one in a forked child.
    /// Default: none.
    pub fn listener(mut self, listener: TcpListener) -> Self {
        self.listener = Some(listener);
        self
    }
}

/// # Options of a host for many groups
impl Builder<Host> {
    /// The failure domain of this host, such as a rack or an availability zone, in 1 to 64 bytes.
    /// `ringraft admin rebalance-replicas` spreads the voters of each group over the zones.
    /// Default: the zone that the operator has last given this host with `--zone`, if any.
    #[doc(alias("rack", "failure_domain"))]
    pub fn zone(mut self, value: impl Into<String>) -> Self {
        self.zone = Some(value.into());
        self
    }
}

/// # Options of a group
impl<T: HasGroup> Builder<T> {
    /// Sets all sizes and counts for one of many groups, each with little traffic: tens of MiB of
    /// memory when its buffers are full, in place of hundreds. It takes 256 requests at a time, and
    /// commands of up to 64 KiB. Segments have 4 MiB, and a snapshot follows 16 MiB of log. Change
    /// single limits after this call.
    pub fn one_of_many(mut self) -> Self {
        self.config.group = self.config.group.with_small_limits();
        self
    }

    /// Sets all sizes and counts for a group that only elects a leader, with
    /// [`Election`](crate::machine::Election) as its state machine: less than 1 MiB on disk, and
    /// little memory.
    pub fn election_only(mut self) -> Self {
        self.config.group = self.config.group.with_election_limits();
        self
    }

    /// Lets the membership follow the configured member list, and a node recover from a lost
    /// directory automatically. Set it on every node. Default: false, only [`Node::change_members`]
    /// changes the members.
    ///
    /// - **A changed list.** When a majority of the voters has been restarted with the same new
    ///   list, and every node that it adds or moves runs with it too, the leader makes these the
    ///   members: by learners and joint consensus, while requests go on. A list that is the same as
    ///   at the node's last start asks for nothing, so it never undoes a later call of
    ///   `change_members`. [`Status::list_problem`](crate::status::Status::list_problem) says what
    ///   a change waits for.
    /// - **A lost directory.** A member that starts with an empty directory, at its old address, is
    ///   replaced by itself: it becomes a learner, and votes again once it has the log. The other
    ///   voters must be a majority. From then on they refuse the old directory. A member whose
    ///   directory is connected is not replaced.
    ///
    /// [`Node::set_list`] changes the list without a restart.
    pub fn follow_list(mut self, follows: bool) -> Self {
        self.config.group.follow_list = follows;
        self
    }

    /// Lets a new group, empty or restored, bootstrap only when all its voters have connected. (To
    /// *found* a group is to bootstrap it.) So nodes that start without their volumes never serve
    /// an empty state while a node with the data is down. Once it has begun, a group needs only a
    /// majority. [`Status::list_problem`](crate::status::Status::list_problem) names the missing
    /// voters. Default: true.
    ///
    /// With false on all of its nodes, a majority bootstraps the group. Pass that only for a start
    /// at which you know that the group is new, as when you create it while a host is down.
    #[doc(alias = "bootstrap")]
    pub fn found_with_all(mut self, needs_all: bool) -> Self {
        self.config.group.found_with_all = needs_all;
        self
    }

    /// Announces no later version of the commands than this one, whatever
    /// [`StateMachine::newest_version`](crate::StateMachine::newest_version) is. While any member
    /// runs with it, the group switches to no later version, so the program can be rolled back. A
    /// version that is already effective is applied all the same. Default: no limit.
    pub fn max_version(mut self, version: u16) -> Self {
        self.config.group.max_version = Some(version);
        self
    }

    /// The most bytes of log that a leader keeps, beyond the usual ones, for followers that get a
    /// snapshot. A follower needs the entries that are appended while its snapshot is taken, sent
    /// and restored. If they are more, or the disk runs short, the leader warns and the follower
    /// needs another snapshot. Nothing is kept for a follower that is stuck. Default: 4 GiB.
    pub fn catch_up_bytes(mut self, bytes: u64) -> Self {
        self.config.group.catch_up_bytes = bytes;
        self
    }

    /// Paces group commit: makes a leader flush less often, for a disk with an IOPS limit. Under
    /// load it lets three times the duration of its flushes pass between two batches, or more on a
    /// host that many groups keep busy, but at most `interval` and that of the heartbeats. That
    /// adds up to the interval to a command's latency, and up to a millisecond more for the last
    /// commands of a load. `Duration::ZERO` turns pacing off.
    ///
    /// Default: the microseconds in the environment variable `RINGRAFT_MAX_BATCH_INTERVAL_US`.
    /// Without it, a batch begins when the one before it is committed, or sooner: on a disk that
    /// gains by it, the flushes of several batches overlap.
    #[doc(alias("group_commit", "linger"))]
    pub fn max_batch_interval(mut self, interval: Duration) -> Self {
        self.config.group.max_batch_interval = Some(interval);
        self
    }

    /// Whether a leader under load pauses between its batches while the CPU quota of its control
    /// group or virtual machine stalls it again and again. Fewer batches take less CPU time, which
    /// avoids the stalls. The pause adds up to two flushes to a command's latency, and
    /// [`Status::batch_pause`](crate::status::Status::batch_pause) shows it. Turn it off if the
    /// median matters more than the 99th percentile.
    ///
    /// Default: `on` or `off` in the environment variable `RINGRAFT_BATCH_PAUSE`; without it, on.
    ///
    /// The pause takes a few seconds of load to converge. It ends about 2 s after a burst of other
    /// work, and within 10 s after a lasting quota.
    pub fn batch_pause(mut self, is_allowed: bool) -> Self {
        self.config.group.batch_pause = Some(is_allowed);
        self
    }

    /// Tells this group from earlier ones with the same number
    /// ([`Host::delete_group`](crate::Host::delete_group)). Members of different generations refuse
    /// each other, so a replica that has missed its deletion cannot affect the new group. Give the
    /// same generation to every new member, also to one that joins. The host records it. Default:
    /// the recorded one, or 0; an empty directory that asks to rejoin takes that of its group.
    /// Maximum: 4,095.
    pub fn generation(mut self, generation: u16) -> Self {
        self.config.group.generation = Some(generation);
        self
    }

    /// How the node is run, so that its advice names steps that its operator can take. Default:
    /// [`Deployment::Machines`].
    pub fn deployment(mut self, deployment: Deployment) -> Self {
        self.config.group.deployment = deployment;
        self
    }

    /// The group whose backup [`backup`](Builder::backup) and [`restore`](Builder::restore) accept,
    /// to copy one group into another. Default: this group.
    pub fn backup_of_group(mut self, group: u32) -> Self {
        self.config.group.backup_of_group = Some(group);
        self
    }

    /// States that this node's old directory is permanently lost and that no process runs on a copy
    /// of it: the node may then rejoin under its own id with an empty directory. **Unsafe if the
    /// old directory can come back.**
    ///
    /// The leader replaces the member, as with [`Builder::follow_list`], also at another address:
    /// the node becomes a learner, and votes again when it has the log. The other voters must be a
    /// majority. From then on they refuse the old directory.
    ///
    /// In a group of an earlier release that has no voter records yet and its first members, the
    /// node waits until it has heard from **all** other members instead, learners too. Until its
    /// log is complete, it does not campaign.
    ///
    /// Needs at least three members. Has no effect on a directory that is not empty, except for a
    /// log line. Default: false; peers that know the old directory then refuse an empty one.
    pub fn rejoin_with_empty_dir(mut self, value: bool) -> Self {
        self.config.group.rejoin_with_empty_dir = value;
        self
    }

    /// A follower starts an election after one to two of these without hearing from a leader.
    /// Default: 1 s. Minimum: 10 ms. Maximum: 1 hour. An election that needs longer, for slow disks
    /// or far links, gets more time by itself.
    ///
    /// Pre-vote and check-quorum are always on: a node raises its term only once a majority would
    /// vote for it, and a leader that hears from no quorum steps down.
    #[doc(alias("pre_vote", "check_quorum"))]
    pub fn election_timeout(mut self, value: Duration) -> Self {
        self.config.group.election_timeout = value;
        self
    }

    /// The heartbeat interval: the longest time between two messages of a leader to a follower.
    /// Default: `None`, a tenth of the election timeout. Maximum: half of it.
    pub fn heartbeat(mut self, value: impl Into<Option<Duration>>) -> Self {
        self.config.group.heartbeat = value.into();
        self
    }

    /// The timeout of a request, unless [`Node::with_timeout`] sets another one. A request without
    /// an answer by then ends with `Unknown` (commands) or `TimedOut` (reads, and snapshots that
    /// have not begun) within another 10 ms, even if the state machine or the disk hangs.
    ///
    /// Under overload, a command gets `Busy` if those before it would take more than about six
    /// tenths of this time; on a follower, three tenths.
    ///
    /// Threads in [`Pending::wait`](crate::Pending::wait) are always woken in time. Callbacks,
    /// wakers and `notify` run on the reply stage. With [`Threads::Shared`] and in a driven node
    /// they wait for other user code to return. ARCHITECTURE.md lists the thread that enforces each
    /// timeout. Default: 10 s. Minimum: the election timeout. Maximum: 365 days.
    pub fn proposal_timeout(mut self, value: Duration) -> Self {
        self.config.group.proposal_timeout = value;
        self
    }

    /// The least time between two leadership transfers to a voter with a higher priority
    /// ([`Member::with_priority`](crate::Member::with_priority)), and between any other transfer
    /// and such a one, unless the priorities change. Default: 60 s. Up to 365 days.
    pub fn fail_back(mut self, value: Duration) -> Self {
        self.config.group.fail_back = value;
        self
    }

    /// Enables lease reads: answers [`Consistency::Lease`](crate::Consistency::Lease) from a leader
    /// lease while this node leads, and grants leases to other leaders. Default: `None`, such reads
    /// need a confirmation by a quorum (ReadIndex).
    ///
    /// The price: a voter that has granted a lease votes for no other node for one election
    /// timeout, so a crashed leader is not replaced sooner. A node does not vote for one election
    /// timeout after its start either. Linux only, because a lease needs a clock that continues
    /// while the machine is suspended; the clock of a virtual machine that is paused from outside
    /// must be adjusted. To turn leases off, stop the node for at least one election timeout.
    #[doc(alias("lease_read", "leader_lease"))]
    pub fn lease(mut self, value: impl Into<Option<Lease>>) -> Self {
        self.config.group.lease = value.into();
        self
    }

    /// The group quiesces (*rests*) when it has had nothing to do for this long: its leader sends
    /// no heartbeats, and its threads do not poll it. The nodes still notice at once that another
    /// one is gone, because each [`Host`](crate::Host) sends the others one heartbeat for all of
    /// its groups. Any request wakes the group, and is answered as fast as usual. Only a lease read
    /// needs a confirmation then. Default: 5 s. `None`: never.
    #[doc(alias("quiesce", "hibernate", "quiescence"))]
    pub fn rest_after(mut self, value: impl Into<Option<Duration>>) -> Self {
        self.config.group.rest_after = value.into();
        self
    }

    /// Runs the state machine on a thread of its own, so that a slow command or query delays no
    /// other group of the [`Host`](crate::Host). A state machine that is slow only on this host
    /// still makes [the host slow](crate::Status::is_host_slow). Has no effect with
    /// [`Threads::Shared`]. Default: false, the groups of a host take turns on its apply thread.
    pub fn own_apply_thread(mut self, value: bool) -> Self {
        self.config.group.own_apply_thread = value;
        self
    }

    /// Whether a follower forwards commands to the leader; otherwise it answers `NotLeader`.
    /// Default: true.
    ///
    /// A forwarded command crosses two links in turn. So it takes three long commands in flight to
    /// fill the links from a follower, and two from the leader.
    pub fn forward(mut self, value: bool) -> Self {
        self.config.group.forward = value;
        self
    }

    /// The size of the largest segment files of the write-ahead log in bytes; segments are
    /// preallocated, and the first ones are smaller. Default: 64 MiB. Minimum: 64 KiB and four
    /// times `max_entry_bytes`. Maximum: 16 GiB. A multiple of 4096.
    ///
    /// Each segment is one memory mapping, so the system's limit on those (`vm.max_map_count`,
    /// 65,530 on Linux) limits the log, to 4 TiB by default.
    ///
    /// Small segments suit many small groups, and slow a busy log down.
    #[doc(alias("wal", "write_ahead_log"))]
    pub fn segment_bytes(mut self, value: u64) -> Self {
        self.config.group.segment_bytes = value;
        self
    }

    /// The longest command that this node takes from its callers, and as the leader from its
    /// followers, in bytes. A follower takes every entry of its leader, so the nodes may have
    /// different limits. Default: 1 MiB. Maximum: 16 MiB.
    pub fn max_entry_bytes(mut self, value: usize) -> Self {
        self.config.group.max_entry_bytes = value;
        self
    }

    /// Commands up to this many bytes are copied into their slot of the propose ring; longer ones
    /// are copied into a buffer that counts against `max_queued_bytes`. Default: 256.
    pub fn inline_bytes(mut self, value: usize) -> Self {
        self.config.group.inline_bytes = value;
        self
    }

    /// Requests in flight on this node; further ones are `Busy` (backpressure). The keep-alives of
    /// sessions have capacity for as many again, up to 1,024. A power of two. Default: 16,384.
    /// Minimum: 64. Maximum: 16,777,216.
    #[doc(alias = "backpressure")]
    pub fn max_pending(mut self, value: usize) -> Self {
        self.config.group.max_pending = value;
        self
    }

    /// Bytes of commands longer than `inline_bytes` that wait in the propose ring; further ones are
    /// `Busy`. Default: 64 MiB. Up to 28 MiB of buffers are kept for reuse.
    pub fn max_queued_bytes(mut self, value: usize) -> Self {
        self.config.group.max_queued_bytes = value;
        self
    }

    /// Commands that wait in the propose ring; further ones are `Busy`. A power of two. Default:
    /// 16,384. Minimum: 64.
    pub fn propose_ring(mut self, value: usize) -> Self {
        self.config.group.propose_ring = value;
        self
    }

    /// Slots of the entry ring, one batch each. A power of two. Default: 64. Minimum: 64.
    pub fn entry_ring(mut self, value: usize) -> Self {
        self.config.group.entry_ring = value;
        self
    }

    /// Bytes of entries that are written and flushed together (group commit); a longer entry is a
    /// batch of its own. Default: 256 KiB. Maximum: 256 MiB.
    #[doc(alias = "group_commit")]
    pub fn max_batch_bytes(mut self, value: usize) -> Self {
        self.config.group.max_batch_bytes = value;
        self
    }

    /// Bytes of entries in one AppendEntries message; a longer entry, or a run of short commands
    /// (up to 4 KiB), is a message of its own. Default: 256 KiB. Maximum: 256 MiB.
    pub fn max_append_bytes(mut self, value: usize) -> Self {
        self.config.group.max_append_bytes = value;
        self
    }

    /// The pipelining window: unacknowledged messages with entries per peer. Default: 256.
    /// Maximum: 65,536.
    #[doc(alias("pipelining", "flow_control"))]
    pub fn max_inflight_messages(mut self, value: usize) -> Self {
        self.config.group.max_inflight_messages = value;
        self
    }

    /// Unacknowledged bytes of entries per peer (flow control). Default: 8 MiB. Minimum:
    /// `max_append_bytes`.
    pub fn max_inflight_bytes(mut self, value: usize) -> Self {
        self.config.group.max_inflight_bytes = value;
        self
    }

    /// Bytes of entries that a leader has appended and not committed. At this limit it takes no
    /// proposals from the ring until some are committed; once the ring is full, proposals are
    /// `Busy`, and forwarded ones are at once. Default: 64 MiB. Minimum: `max_batch_bytes`.
    pub fn max_uncommitted_bytes(mut self, value: usize) -> Self {
        self.config.group.max_uncommitted_bytes = value;
        self
    }

    /// Takes a snapshot and compacts the log when this many bytes of it were applied since the
    /// last one, if the state machine supports snapshots. The directory then holds at most about
    /// four snapshots, three times this, and seven segments (four of them kept for reuse), provided
    /// that each snapshot is finished before the next is due. `None`: not by size.
    /// Default: 256 MiB.
    ///
    /// In a group with several members, the first snapshot after a start or an install comes up to
    /// half of this earlier, so that the members do not take their snapshots together.
    #[doc(alias = "log_compaction")]
    pub fn snapshot_every_bytes(mut self, value: impl Into<Option<u64>>) -> Self {
        self.config.group.snapshot_every_bytes = value.into();
        self
    }

    /// Takes a snapshot when this many entries were applied since the last one. Default: `None`,
    /// not by number. The first one may come earlier, as with
    /// [`snapshot_every_bytes`](Self::snapshot_every_bytes).
    pub fn snapshot_every_entries(mut self, value: impl Into<Option<u64>>) -> Self {
        self.config.group.snapshot_every_entries = value.into();
        self
    }

    /// Takes a snapshot this long after the last one, if entries were applied since. The first one
    /// comes after a random fraction of this time, so that the nodes do not take their snapshots
    /// together. Default: `None`, not by time. Maximum: 365 days.
    pub fn snapshot_every(mut self, value: impl Into<Option<Duration>>) -> Self {
        self.config.group.snapshot_every = value.into();
        self
    }

    /// A [state on disk](crate::machine::DurableState) saves a checkpoint when the entries after
    /// the last one took this long to apply, which bounds the start after a crash. These
    /// checkpoints take about a tenth of the time at most, and do not compact the log.
    /// `Duration::MAX`: none of them, and none at a shutdown. It applies to a state in memory only
    /// with [`quick_restart`](Self::quick_restart).
    ///
    /// Default: the milliseconds in the environment variable `RINGRAFT_MAX_REPLAY_TIME_MS`, or 1 s.
    pub fn max_replay_time(mut self, value: Duration) -> Self {
        self.config.group.max_replay_time = Some(value);
        self
    }

    /// Shortens the start of a state in memory by further snapshots. Default: false.
    ///
    /// - One is taken when the entries after the last one took longer to apply than
    ///   [`max_replay_time`](Self::max_replay_time), and than the CPU time of a snapshot. These
    ///   snapshots take about a tenth of one core at most.
    /// - One is taken at a shutdown, after the leadership transfer, if those entries took more than
    ///   a tenth of that time. It is abandoned unless it is written within
    ///   [`proposal_timeout`](Self::proposal_timeout) of the shutdown's beginning. Its
    ///   [writer](crate::CapturedState) may run after the state machine was dropped.
    ///
    /// They leave [`snapshot_every_bytes`](Self::snapshot_every_bytes) of log to followers and
    /// subscribers (256 MiB if that is `None`), and do not put off the other snapshots.
    ///
    /// A node takes none while its disk is low on space. A running node also waits while it sends
    /// or receives a snapshot.
    pub fn quick_restart(mut self, value: bool) -> Self {
        self.config.group.quick_restart = value;
        self
    }

    /// Entries covered by the newest snapshot that log compaction keeps for followers that are
    /// slightly behind. Their bytes are limited too, to `snapshot_every_bytes` plus one segment
    /// (not if that is `None`). Default: 65,536.
    pub fn trailing_entries(mut self, value: u64) -> Self {
        self.config.group.trailing_entries = value;
        self
    }

    /// Unacknowledged bytes of a snapshot per follower that receives one. Default: 4 MiB. Minimum:
    /// 1 KiB. Maximum: 1 GiB.
    pub fn snapshot_window_bytes(mut self, value: usize) -> Self {
        self.config.group.snapshot_window_bytes = value;
        self
    }

    /// The interval between scrubs. A scrub rereads the log and the snapshots from the disk to
    /// detect corruption (bit rot). `None`: never. Default: 1 hour. Maximum: 365 days.
    pub fn scrub_every(mut self, value: impl Into<Option<Duration>>) -> Self {
        self.config.group.scrub_every = value.into();
        self
    }

    /// The most memory, in bytes, that the group uses for requests, entries and messages: the sum
    /// of all rings, tables and buffers when they are full. Not included are the state machine and
    /// its replies, sessions, the embedder's clients, and the log's mapped files, whose pages the
    /// system reclaims when it needs memory.
    ///
    /// | term | bytes | options |
    /// |---|---|---|
    /// | requests | `max_pending` x (1 KiB + 4 x `inline_bytes`), at start | `max_pending`, `inline_bytes` |
    /// | proposals | `propose_ring` x (256 + `inline_bytes`), at start | `propose_ring`, `inline_bytes` |
    /// | runs of commands | `propose_ring` x 4 KiB | `propose_ring` |
    /// | long commands | `max_queued_bytes` + 28 MiB | `max_queued_bytes` |
    /// | entry ring | `entry_ring` x 16 KiB at start; x 2 x the longest batch at the most | `entry_ring`, and those of the longest batch |
    /// | inbound ring | 64 x 16 KiB at start; x 2 x the longest batch at the most | those of the longest batch |
    /// | received entries that wait | `max_inflight_bytes` + `max_append_bytes`, where there are peers | those |
    /// | forwarded proposals | (512 + 3) x 2 x the longest batch, and 16 MiB, where there are peers | those of the longest batch, `forward` |
    /// | connections | 2 MiB and 4 x the longest batch for each peer | `members` |
    /// | snapshots | 3 x `snapshot_window_bytes` for each peer | `snapshot_window_bytes` |
    ///
    /// The longest batch is the largest of `max_batch_bytes`, `max_append_bytes` and
    /// `max_entry_bytes`; a buffer that grows has up to twice the length of its contents. All
    /// buffers of a ring reach this length only after as many long batches as it has slots, and
    /// shrink to 64 KiB after a second without one.
    pub fn max_memory_bytes(&self) -> u64 {
        self.config.max_memory_bytes()
    }

    /// The part of that memory that the group always needs under load. It does not start with less.
    ///
    /// With the default limits, the first eight groups of a host take 20 MiB of this when they
    /// open.
    pub fn min_memory_bytes(&self) -> u64 {
        self.config.min_memory_bytes()
    }
}

/// # Options of a node with one group
impl Builder<Node> {
    /// The number of the group within the cluster, the same on every node. Default: 0.
    pub fn group_id(mut self, id: u32) -> Self {
        self.config.group.id = id;
        self
    }

    /// Lets a directory take the id of the configuration if no other node depends on its present
    /// one: it has no entries, or its node is the only member. So a single server whose id was a
    /// default can become any line of a list. The start then copies the state once, and needs free
    /// space for two more copies meanwhile. Not for a state machine with a disk of its own. The
    /// copy is another history: positions of its feed get `OtherHistory`, and a directory with a
    /// [named hold](Node::hold_log) is refused. Default: false, the directory of another node is
    /// refused.
    pub fn renumber(mut self, may: bool) -> Self {
        self.config.group.renumber = may;
        self
    }

    /// The fewest descriptors (open files) with which the node starts. The length of the log makes
    /// no difference. The start raises the process's soft limit to the hard one.
    pub fn min_descriptors(&self) -> u64 {
        self.config.min_descriptors()
    }

    /// The most descriptors that the node uses at any time. The rest of the process's limit is left
    /// for clients and the state machine.
    ///
    /// The feed comes on top: one descriptor while the group writes feed records, and one for each
    /// subscriber while it reads. When descriptors run out, the log and the network use their
    /// reserves, and close the unidentified connection that was silent longest. Beyond the
    /// reserves, a group logs `file not opened` and waits, as it does for a slow disk.
    pub fn max_descriptors(&self) -> u64 {
        self.config.max_descriptors()
    }
}
