//! The commands of Redis 7 that this server does not have. The error of each names the next step.
//!
//! Together with the command table, this is the list of all commands of Redis 7, and `SENTINEL`. An end-to-end test
//! compares it with redis-server.

/// Commands without a row, and the reason.
pub(crate) struct Missing {
    /// The group in the Redis manual.
    pub(crate) group: &'static str,
    /// The names in lower case, with spaces between.
    pub(crate) names: &'static str,
    /// The reason, and the next step for a client.
    pub(crate) why: &'static str,
}

const fn missing(group: &'static str, names: &'static str, why: &'static str) -> Missing {
    Missing { group, names, why }
}

const JOIN: &str = "nodes join a cluster with `slipring start --join`";
const SAVED: &str = "the policy of each bucket defines when writes reach the disk";
const SCRIPTS: &str = "this server runs no scripts; send the commands between MULTI and EXEC with one hash tag, or write a service";

pub(crate) const MISSING: &[Missing] = &[
    missing(
        "hash",
        "hdel hexists hget hgetall hincrby hincrbyfloat hkeys hlen hmget hmset hrandfield hscan hset hsetnx hstrlen \
         hvals",
        "values are strings; keep the fields in one value, such as JSON, or in keys with one hash tag, such as {user:1}name",
    ),
    missing(
        "list",
        "blmove blmpop blpop brpop brpoplpush lindex linsert llen lmove lmpop lpop lpos lpush lpushx lrange lrem lset \
         ltrim rpop rpoplpush rpush rpushx",
        "values are strings; keep a short list in one value, such as JSON, or write a service for lists",
    ),
    missing(
        "set",
        "sadd scard sdiff sdiffstore sinter sintercard sinterstore sismember smembers smismember smove spop srandmember \
         srem sscan sunion sunionstore",
        "values are strings; use a key for each member, or write a service for sets",
    ),
    missing(
        "sorted-set",
        "bzmpop bzpopmax bzpopmin zadd zcard zcount zdiff zdiffstore zincrby zinter zintercard zinterstore zlexcount \
         zmpop zmscore zpopmax zpopmin zrandmember zrange zrangebylex zrangebyscore zrangestore zrank zrem \
         zremrangebylex zremrangebyrank zremrangebyscore zrevrange zrevrangebylex zrevrangebyscore zrevrank zscan \
         zscore zunion zunionstore",
        "values are strings; write a service with sorted cells, as examples/leaderboard does",
    ),
    missing(
        "stream",
        "xack xadd xautoclaim xclaim xdel xgroup xinfo xlen xpending xrange xread xreadgroup xrevrange xsetid xtrim",
        "values are strings; PUBLISH sends messages, but stores none",
    ),
    missing(
        "geo",
        "geoadd geodist geohash geopos georadius georadius_ro georadiusbymember georadiusbymember_ro geosearch \
         geosearchstore",
        "values are strings; write a service that sorts places by their geohash",
    ),
    missing(
        "hyperloglog",
        "pfadd pfcount pfdebug pfmerge pfselftest",
        "values are strings; count with INCR, or mark members with SETBIT and count them with BITCOUNT",
    ),
    missing("scripting", "eval eval_ro evalsha evalsha_ro fcall fcall_ro function script", SCRIPTS),
    missing("generic", "migrate", "the cluster moves partitions by itself; see `slipring layout show`"),
    missing(
        "generic",
        "move",
        "each database is a bucket with its own settings; write the value there with DUMP, SELECT and RESTORE, then delete it here",
    ),
    missing("generic", "sort sort_ro", "values are strings, and only other types have elements to sort"),
    missing("server", "bgrewriteaof bgsave save", SAVED),
    missing("server", "failover", "every replica accepts writes, so no failover is needed"),
    missing("server", "psync replconf replicaof slaveof sync", JOIN),
    missing("server", "restore-asking", "the cluster moves partitions by itself; use RESTORE"),
    missing(
        "server",
        "sentinel",
        "every node accepts reads and writes, so there is no master to find; connect to any node without Sentinel, or \
         use a Redis Cluster client, which changes nodes by itself",
    ),
    missing(
        "server",
        "swapdb",
        "databases are buckets, which keep their numbers; let the clients SELECT the other number",
    ),
];

/// The reason why this server does not have a command of Redis.
pub(super) fn why(name: &[u8]) -> Option<&'static str> {
    let has = |missing: &&Missing| {
        missing.names.split(' ').any(|other| name.eq_ignore_ascii_case(other.as_bytes()))
    };
    MISSING.iter().find(has).map(|missing| missing.why)
}
