//! The commands and subcommands of Redis 7.0 that this server lacks, and their refusal.
//!
//! The refusal does not begin like Redis's error for a misspelled command. Clients take that error
//! for an old server, and Redisson then tries another form of its script for ever.

const REFUSAL: &str = "ERR this server does not support ";

const COMMANDS: &str = "\
    acl append bgrewriteaof bitcount bitfield bitfield_ro bitop bitpos blmove blmpop blpop brpop \
    brpoplpush bzmpop bzpopmax bzpopmin copy debug dump failover fcall fcall_ro flushall flushdb \
    function geoadd geodist geohash geopos georadius georadius_ro georadiusbymember \
    georadiusbymember_ro geosearch geosearchstore getbit getrange hdel hexists hget hgetall \
    hincrby hincrbyfloat hkeys hlen hmget hmset hrandfield hscan hset hsetnx hstrlen hvals \
    incrbyfloat latency lcs lindex linsert llen lmove lmpop lolwut lpop lpos lpush lpushx lrange \
    lrem lset ltrim memory migrate module monitor move object pfadd pfcount pfdebug pfmerge \
    pfselftest psubscribe psync publish pubsub punsubscribe randomkey renamenx replconf replicaof \
    restore restore-asking role rpop rpoplpush rpush rpushx sadd save scard sdiff sdiffstore \
    setbit setrange shutdown sinter sintercard sinterstore sismember slaveof slowlog smembers \
    smismember smove sort sort_ro spop spublish srandmember srem sscan ssubscribe strlen subscribe \
    substr sunion sunionstore sunsubscribe swapdb sync touch unsubscribe wait xack xadd xautoclaim \
    xclaim xdel xgroup xinfo xlen xpending xrange xread xreadgroup xrevrange xsetid xtrim zadd \
    zcard zcount zdiff zdiffstore zincrby zinter zintercard zinterstore zlexcount zmpop zmscore \
    zpopmax zpopmin zrandmember zrange zrangebylex zrangebyscore zrangestore zrank zrem \
    zremrangebylex zremrangebyrank zremrangebyscore zrevrange zrevrangebylex zrevrangebyscore \
    zrevrank zscan zscore zunion zunionstore";

const SUBCOMMANDS: [(&str, &str); 4] = [
    (
        "CLIENT",
        "caching getredir kill list pause reply tracking trackinginfo unblock unpause",
    ),
    ("COMMAND", "getkeys getkeysandflags list"),
    ("CONFIG", "rewrite set"),
    ("SCRIPT", "debug kill"),
];

/// The refusal of a command; `None` if Redis lacks it too.
pub fn command(name: &[u8]) -> Option<String> {
    find(COMMANDS, name).map(|name| refusal(&name))
}

/// The refusal of a subcommand; `None` if Redis lacks it too. `of` is in capitals.
pub fn subcommand(name: &[u8], of: &str) -> Option<String> {
    let (_, names) = SUBCOMMANDS.iter().find(|(command, _)| *command == of)?;
    find(names, name).map(|name| refusal(&format!("{of} {name}")))
}

fn find(names: &str, wanted: &[u8]) -> Option<String> {
    let found = names
        .split(' ')
        .find(|name| name.as_bytes().eq_ignore_ascii_case(wanted));
    found.map(str::to_ascii_uppercase)
}

/// The command that an error refuses.
pub fn refused_name(error: &str) -> Option<&str> {
    Some(error.strip_prefix(REFUSAL)?.split_once(':')?.0)
}

fn refusal(name: &str) -> String {
    format!("{REFUSAL}{name}: it has only Redis's commands for counters, which COMMAND lists")
}
