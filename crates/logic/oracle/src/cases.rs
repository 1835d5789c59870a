//! The start states and requests that tests combine, in the notation of [`parse`](crate::parse). They compete for the key `k`.
//!
//! Every writing command of quorum and global buckets must occur here. TTLs are shorter or longer than the 200 s of a start state.

/// The Unix time in milliseconds at which a case begins.
pub const START_MS: u64 = 1_000_000;

/// The cases for one type.
pub struct Family {
    /// Requests that all replicas have seen at the start.
    pub starts: &'static [&'static str],
    /// A request for each way to merge.
    pub requests: &'static [&'static str],
    /// Other commands with the same intents, and extreme arguments.
    pub variants: &'static [&'static str],
}

/// The other keys that requests use, each with the request that creates it.
pub const SOURCES: &[(&str, &str)] = &[
    ("text", "SET text 40"),
    ("sketch", "PFADD sketch c"),
    ("hash", "HSET hash a 60 c 70"),
    ("set", "SADD set a c"),
    ("places", "GEOADD places 0 0 a"),
    ("other", "DEL other"),
];

/// The families for Redis commands.
pub const REDIS: [&Family; 5] = [&KEYS, &STRINGS, &HASHES, &SETS, &SORTED_SETS];

/// Commands for keys of any type.
pub const KEYS: Family = Family {
    starts: &["DEL k"],
    requests: &["DEL k", "SET k v", "EXPIRE k 100", "EXPIRE k 300", "PERSIST k", "RENAME k other"],
    variants: &[
        "UNLINK k",
        "FLUSHDB",
        "FLUSHALL",
        "EXPIRE k 0",
        "PEXPIRE k 300000",
        "EXPIREAT k 1300",
        "PEXPIREAT k 1100000",
        "RENAME text k",
        "RENAMENX set k",
        "COPY hash k REPLACE",
        "RESTORE k 0 hash REPLACE",
    ],
};

/// Strings, counters and HyperLogLogs.
pub const STRINGS: Family = Family {
    starts: &["SET k 5", "SET k 5 EX 200", "INCRBY k 5", "INCRBY k 5; EXPIRE k 200", "PFADD k a"],
    requests: &[
        "SET k 20",
        "SET k 30 EX 100",
        "APPEND k x",
        "INCR k",
        "INCRBY k 100",
        "INCRBYFLOAT k 0.5",
        "SET k 0; INCR k",
        "INCR k; EXPIRE k 300",
        "DEL k; INCR k",
        "PFADD k b",
    ],
    variants: &[
        "MSET k w",
        "SETNX k n",
        "MSETNX k n",
        "MSETEX 1 k m EX 100",
        "GETSET k 50",
        "SETEX k 300 e",
        "PSETEX k 100000 p",
        "SET k 60 KEEPTTL",
        "SETRANGE k 0 r",
        "SETBIT k 1 1",
        "BITFIELD k SET u1 1 1",
        "BITOP OR k text",
        "DECR k",
        "DECRBY k 9223372036854775800",
        "INCRBY k 9223372036854775800",
        "GETDEL k",
        "DELIFEQ k 5",
        "DELEX k",
        "GETEX k EX 300",
        "PFMERGE k sketch",
    ],
};

/// Hashes.
pub const HASHES: Family = Family {
    starts: &[
        "HSET k a 5",
        "HSET k a 5 b 6; EXPIRE k 200",
        "HINCRBY k a 5",
        "HSET k a 5; HEXPIRE k 200 FIELDS 1 a",
    ],
    requests: &[
        "HSET k a 20",
        "HSET k a v",
        "HSET k b 30",
        "HDEL k a",
        "HINCRBY k a 1",
        "HINCRBYFLOAT k a 0.5",
        "HINCRBY k b 100",
        "HEXPIRE k 100 FIELDS 1 a",
        "HEXPIRE k 300 FIELDS 1 a",
        "HPERSIST k FIELDS 1 a",
        "HGET k a; DEL k",
        "HGETALL k; DEL k",
        "DEL k; HSET k c 1",
    ],
    variants: &[
        "HMSET k a 40 b 50",
        "HSETNX k b 7",
        "HDEL k a b",
        "HSET k MANY",
        "HINCRBY k LONG 3",
        "HINCRBY k a 9223372036854775800",
        "HINCRBY k a -1",
        "HSET k a 0; HINCRBY k a 1",
        "HPEXPIRE k 0 FIELDS 1 a",
        "HEXPIREAT k 1300 FIELDS 1 a",
        "HPEXPIREAT k 1100000 FIELDS 1 a",
        "HGETDEL k FIELDS 1 a",
        "HGETEX k EX 300 FIELDS 1 a",
        "HSETEX k EX 100 FIELDS 1 a 70",
    ],
};

/// Sets.
pub const SETS: Family = Family {
    starts: &["SADD k a", "SADD k a b; EXPIRE k 200"],
    requests: &[
        "SADD k a",
        "SADD k b",
        "SREM k a",
        "SPOP k 1000",
        "SMEMBERS k; DEL k",
        "SADD k c; EXPIRE k 300",
        "SUNIONSTORE k set",
    ],
    variants: &[
        "SADD k MANY",
        "SREM k a b",
        "SMOVE k set a",
        "SMOVE set k c",
        "SINTERSTORE k k",
        "SDIFFSTORE k set",
    ],
};

/// Sorted sets and positions.
pub const SORTED_SETS: Family = Family {
    starts: &["ZADD k 5 a", "ZINCRBY k 5 a; ZADD k 6 b; EXPIRE k 200"],
    requests: &[
        "ZADD k 20 a",
        "ZADD k 30 b",
        "ZADD k GT 900 a",
        "ZADD k GT 10 a",
        "ZADD k LT 1 a",
        "ZINCRBY k 1 a",
        "ZINCRBY k 100 a",
        "ZREM k a",
        "ZPOPMIN k",
        "ZRANGE k 0 -1; DEL k",
    ],
    variants: &[
        "ZADD k MANY",
        "ZADD k INCR 0.5 a",
        "ZADD k LT -3 a",
        "ZADD k GT inf c",
        "ZADD k GT 7 LONG",
        "ZADD k GT 50 a; ZINCRBY k 1 a",
        "ZINCRBY k 1e308 c",
        "ZINCRBY k -inf c",
        "ZINCRBY k 3 LONG",
        "ZPOPMAX k 1000",
        "ZMPOP 1 k MIN",
        "ZREMRANGEBYRANK k 0 -1",
        "ZREMRANGEBYSCORE k -inf inf",
        "ZREMRANGEBYLEX k - +",
        "ZUNIONSTORE k 1 places",
        "ZINTERSTORE k 1 places",
        "ZDIFFSTORE k 1 places",
        "ZRANGESTORE k places 0 -1",
        "GEOADD k 0 0 a",
        "GEOSEARCHSTORE k places FROMLONLAT 0 0 BYRADIUS 1 km",
        "GEORADIUS places 0 0 1 km STORE k",
        "GEORADIUSBYMEMBER places a 1 km STORE k",
    ],
};

/// A custom service that calls the methods of `Cells` with these names. Only `clear` has all cells in its footprint.
pub const CELLS: Family = Family {
    starts: &[
        "remove k",
        "put k 5",
        "add k 5; expire k 200",
        "put_at k a 5",
        "put k 5; put_at k a 5; expire k 200",
    ],
    requests: &[
        "put k 20",
        "add k 1",
        "expire k 100",
        "expire k 300",
        "remove k",
        "clear k",
        "put_at k a 20",
        "put_at k a 30",
        "put_at k b 40",
        "remove_at k a",
        "expire_at k a 100",
        "expire_at k a 300",
    ],
    variants: &[],
};
