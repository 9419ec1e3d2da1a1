"""All systems that are measured, in the order of the table."""

from harness.peers import aeron, limits, openraft, parts, redis, replicated, ringraft, valkey

AERON = aeron.Aeron()
# Only on request, in runs with `--model-disks`.
AERON_ON_TIMERS = aeron.AeronOnTimers(AERON)
OPENRAFT = openraft.OpenRaft()
VALKEY = valkey.Valkey()
PEERS = [
    ringraft.Cluster(),
    ringraft.Cluster(older=True),
    AERON,
    OPENRAFT,
    replicated.JRaft(),
    replicated.Etcd(),
    replicated.Dragonboat(),
    replicated.Hashicorp(),
    limits.Floor(),
    limits.PollingFloor(),
    limits.Bandwidth(),
    ringraft.CounterServer(),
    ringraft.CounterServer(older=True),
    redis.Redis(),
    VALKEY,
    ringraft.Log(),
    parts.RaftEngine(),
]
