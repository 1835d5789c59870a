//! The CPU time of many commands, one after the other, to find those that cost far more than in Valkey.
//!
//! `template` explains the placeholders.

use std::iter::repeat_with;
use std::time::Instant;

use anyhow::Result;

use self::Case::{Alone, Pipelined};
use self::Data::{Each, Few, Once};
use crate::client::Client;
use crate::figures::{CPU, ERRORS, Figures};
use crate::processes::Times;
use crate::setup::Size;
use crate::system::Server;
use crate::template::{FEW, Template};

/// The calls in one pipeline. With fewer, the kernel's share would hide the cost of a cheap command.
const DEPTH: usize = 32;
const FILL_DEPTH: u32 = 1_000;

/// The commands of one row, and the keys that they need.
pub(crate) struct Family {
    pub(crate) name: &'static str,
    data: &'static [Data],
    cases: &'static [Case],
}

/// Commands that prepare keys.
#[derive(Clone, Copy)]
enum Data {
    /// Runs for each number below `--keys`.
    Each(&'static str),
    /// Runs for each value of `{few}`.
    Few(&'static str),
    Once(&'static str),
}

/// One call: a command, or several that belong together.
#[derive(Clone, Copy)]
enum Case {
    Pipelined(&'static str),
    /// A call that may read or write a whole large key, of which a pipeline could take minutes. Or one whose client needs each
    /// reply before it goes on, as after `WATCH` or a blocking pop.
    Alone(&'static str),
}

const STRINGS: Data = Each("SET k:{key} {value}");
const MEDIUM_STRINGS: Data = Few("SET v:{key} {value:10000}");
const LARGE_STRINGS: Data = Once("SET large {value:1000000}; SETBIT bits 8000000 1");
const HASH: Data = Each("HSET hash m:{key} {key}");
const SMALL_HASHES: Data = Few("HSET h:{key} a 1 b 2 c 3 d 4 e 5 f 6 g 7 h 8 i 9 j 10");
const SET: Data = Each("SADD set m:{key}");
const OTHER_SET: Data = Each("SADD other m:{key}");
const SMALL_SETS: Data = Few("SADD s:{key} m:{n}{times:20}");
const SORTED_SET: Data = Each("ZADD zset {key} m:{key}");
const LIST: Data = Each("RPUSH list m:{key}");
const STREAM: Data = Each("XADD stream {key}-1 f {key}");
const GROUPS: Data = Once(
    "XGROUP CREATE jobs g $ MKSTREAM; XGROUP CREATE stream g 0; XREADGROUP GROUP g w COUNT {tenth} STREAMS stream >",
);
const HYPERLOGLOG: Data = Each("PFADD visitors m:{key}");
const PLACES: Data = Each("GEOADD places 10.{offset} 50.{offset} {key}");

pub(crate) const FAMILIES: &[Family] = &[
    Family {
        name: "strings",
        data: &[STRINGS, MEDIUM_STRINGS, LARGE_STRINGS],
        cases: &[
            Pipelined("GET k:{key}"),
            Pipelined("GET missing:{key}"),
            Pipelined("SET k:{key} {value}"),
            Pipelined("SET t:{key} {value} EX 600"),
            Pipelined("SET v:{few} {value:10000}"),
            Pipelined("GET v:{few}"),
            Alone("SET large {value:1000000}"),
            Alone("GET large"),
            Pipelined("INCR n:{few}"),
            Pipelined("MGET k:{n}{times:50}"),
            Pipelined("EXISTS k:{key}"),
            Pipelined("TTL k:{key}"),
            Pipelined("TYPE k:{key}"),
            Pipelined("EXPIRE k:{key} 6000"),
            Pipelined("SET d:{key} 1; DEL d:{key}"),
            Pipelined("APPEND text {value:20}"),
            Pipelined("GETRANGE large 100 200"),
            Alone("STRLEN large"),
            Pipelined("SETBIT bits {index} 1"),
            Pipelined("GETBIT bits {index}"),
            Pipelined("BITCOUNT bits"),
            Pipelined("BITPOS bits 1"),
            Pipelined("MULTI; INCR n:{few}; EXPIRE n:{few} 600; EXEC"),
        ],
    },
    Family {
        name: "hashes",
        data: &[HASH, SMALL_HASHES],
        cases: &[
            Pipelined("HGET h:{few} d"),
            Pipelined("HGETALL h:{few}"),
            Pipelined("HINCRBY h:{few} n 1"),
            Pipelined("HGET hash m:{key}"),
            Pipelined("HSET hash m:{key} {value:20}"),
            Pipelined("HMGET hash m:{n}{times:20}"),
            Pipelined("HLEN hash"),
            Pipelined("HRANDFIELD hash 10"),
            Pipelined("HSCAN hash 0 COUNT 100"),
            Alone("HGETALL hash"),
            Pipelined("HEXPIRE hash 6000 FIELDS 1 m:{key}"),
        ],
    },
    Family {
        name: "sets",
        data: &[SET, OTHER_SET, SMALL_SETS],
        cases: &[
            Pipelined("SISMEMBER set m:{key}"),
            Pipelined("SADD set x:{key}"),
            Pipelined("SRANDMEMBER set"),
            Pipelined("SPOP set; SADD set y:{key}"),
            Pipelined("SMEMBERS s:{few}"),
            Pipelined("SINTER s:{few} set"),
            Alone("SINTERCARD 2 set other"),
            Alone("SUNIONSTORE out set other"),
            Pipelined("SDIFF s:{few} set"),
            Pipelined("SORT s:{few} ALPHA LIMIT 0 5"),
        ],
    },
    Family {
        name: "sorted-sets",
        data: &[SORTED_SET, OTHER_SET],
        cases: &[
            Pipelined("ZSCORE zset m:{key}"),
            Pipelined("ZRANK zset m:{key}"),
            Pipelined("ZINCRBY zset 1 m:{key}"),
            Pipelined("ZRANGE zset 0 99 REV WITHSCORES"),
            Pipelined("ZRANGEBYSCORE zset {n} +inf LIMIT 0 10"),
            Pipelined("ZCOUNT zset 0 {n}"),
            Pipelined("ZPOPMIN zset; ZADD zset {n} p:{key}"),
            Alone("ZUNIONSTORE out 2 zset other"),
            Pipelined("ZADD z:{few} {n} m:{key}; ZREMRANGEBYRANK z:{few} 0 -51"),
        ],
    },
    Family {
        name: "lists",
        data: &[LIST],
        cases: &[
            Pipelined("LRANGE list 0 99"),
            Pipelined("LINDEX list {index}"),
            Pipelined("LSET list {index} {value:20}"),
            Pipelined("LMOVE list list RIGHT LEFT"),
            Pipelined("RPUSH queue {value:1000}; LPOP queue"),
            Pipelined("LPUSH feed:{few} {value}; LTRIM feed:{few} 0 99"),
            Alone("LREM list 1 missing"),
            Alone("LPOS list missing"),
        ],
    },
    Family {
        name: "streams",
        data: &[STREAM, GROUPS],
        cases: &[
            Pipelined("XRANGE stream {n}-0 + COUNT 10"),
            Pipelined("XREVRANGE stream + - COUNT 10"),
            Pipelined("XLEN stream"),
            Pipelined("XADD jobs * f {value}; XREADGROUP GROUP g w COUNT 1 STREAMS jobs >"),
            Pipelined("XPENDING stream g"),
            Pipelined("XAUTOCLAIM stream g other 0 {n}-0 COUNT 10"),
            Pipelined("XINFO GROUPS stream"),
        ],
    },
    Family {
        name: "hyperloglog",
        data: &[HYPERLOGLOG],
        cases: &[
            Pipelined("PFADD visitors u:{key}"),
            Pipelined("PFCOUNT visitors"),
            Pipelined("PFMERGE out visitors"),
        ],
    },
    Family {
        name: "geo",
        data: &[PLACES],
        cases: &[Pipelined("GEOSEARCH places FROMLONLAT 10.5 50.5 BYRADIUS 1 km ASC COUNT 10")],
    },
    Family {
        name: "keys",
        // The members of large collections must not slow down the commands that visit all keys.
        data: &[STRINGS, HASH, SET, SORTED_SET, LIST, STREAM],
        cases: &[
            Alone("RENAME set moved; RENAME moved set"),
            Alone("COPY set out REPLACE"),
            Alone("DUMP set"),
            Pipelined("MEMORY USAGE hash"),
            Pipelined("SCAN 0 COUNT 100"),
            Alone("KEYS k:0000000012*"),
            Pipelined("DBSIZE"),
            Pipelined("RANDOMKEY"),
            Pipelined("INFO"),
            Pipelined("PUBLISH news {value}"),
            Pipelined("EVAL \"return 1\" 0"),
        ],
    },
];

/// The traffic of applications, modelled on their commands. With a million keys, each family has about 2.5 GB.
pub(crate) const APPLICATIONS: &[Family] = &[
    Family {
        name: "sidekiq",
        data: &[Each("LPUSH queue:default {value:1200}; ZADD schedule {n} {value:600}")],
        cases: &[
            Pipelined("MULTI; SADD queues default; LPUSH queue:default {value:300}; EXEC"),
            Alone("LPUSH queue:critical {value:300}; BRPOP queue:critical queue:default 2"),
            Pipelined("ZADD schedule {n} {value:300}"),
            Pipelined(
                "EVAL \"local due = redis.call('zrangebyscore', KEYS[1], '-inf', ARGV[1], 'limit', 0, 1) \
                 if due[1] then redis.call('zrem', KEYS[1], due[1]) return due[1] end\" 1 schedule {n}; ZADD schedule {n} {value:300}",
            ),
            Pipelined(
                "MULTI; INCRBY stat:processed 7; SADD processes host:{few}; EXISTS host:{few}; \
                 HSET host:{few} info {value:400} busy 3 beat {n} quiet false; EXPIRE host:{few} 60; RPOP signals:{few}; EXEC",
            ),
        ],
    },
    Family {
        name: "celery",
        data: &[Each("LPUSH celery {value:1200}; SET task-meta-{key} {value:1200} EX 86400")],
        cases: &[
            Pipelined("SMEMBERS binding.celery; LPUSH celery {value:900}"),
            Alone("LPUSH celery {value:900}; BRPOP celery celery:3 celery:6 celery:9 1"),
            Pipelined(
                "MULTI; ZADD unacked_index {n} {key}; HSET unacked {key} {value:1000}; EXEC; \
                 MULTI; ZREM unacked_index {key}; HDEL unacked {key}; EXEC",
            ),
            Pipelined(
                "GET task-meta-{key}; SETEX task-meta-{key} 86400 {value:300}; PUBLISH task-meta-{key} {value:300}",
            ),
        ],
    },
    Family {
        name: "rq",
        data: &[Each(
            "HSET job:{key} status queued origin default data {value:2300}; RPUSH queue:default {key}",
        )],
        cases: &[
            Pipelined(
                "MULTI; SADD queues queue:default; HSET job:{key} status queued; \
                 HSET job:{key} origin default data {value:300} description {value:60} timeout 180; RPUSH queue:default {key}; EXEC",
            ),
            Pipelined("LMOVE queue:default queue:default LEFT RIGHT; HGETALL job:{key}"),
            Pipelined(
                "MULTI; HSET worker:{few} state busy current_job {key}; EXPIRE worker:{few} 480; \
                 ZADD wip:default {n} {key}; HSET job:{key} status started; EXEC",
            ),
            Pipelined(
                "MULTI; XADD results:{key} MAXLEN ~ 10 * type 1 return_value {value}; EXPIRE results:{key} 500; \
                 ZREM wip:default {key}; ZADD finished:default {n} {key}; EXPIRE job:{key} 500; EXEC",
            ),
        ],
    },
    Family {
        name: "juicefs",
        data: &[Each(
            "SET i{key} {value:71}; HSET d{few} name{key} {value:9}; RPUSH c{key}_0 {value:24}{times:96}",
        )],
        cases: &[
            Pipelined("HGET d{few} name{key}; GET i{key}"),
            Alone(
                "WATCH i{key}; GET i{key}; HGET d{few} new{key}; \
                 MULTI; HSET d{few} new{key} {value:9}; SET i{key} {value:71}; SET n{key} {value:71}; INCR totalInodes; EXEC",
            ),
            Alone(
                "WATCH i{key}; GET i{key}; MULTI; RPUSH c{key}_0 {value:24}; SET i{key} {value:71}; INCRBY usedSpace 4096; EXEC",
            ),
            Pipelined("LRANGE c{key}_0 0 -1"),
            Alone("HSCAN d{few} 0 COUNT 10000; MGET i{n}{times:100}"),
        ],
    },
    Family {
        name: "sessions",
        data: &[Each("SET sess:{key} {value:2500} EX 86400"), Few("SET cart:{key} {value:100000} EX 86400")],
        cases: &[
            Pipelined("GET sess:{key}; EXPIRE sess:{key} 86400"),
            Pipelined("GET sess:{key}; SET sess:{key} {value:2500} EX 86400"),
            Pipelined("SET login:{key} {value:300} NX EX 1800; DEL login:{key}"),
            Alone("TTL cart:{few}; EXPIRE cart:{few} 86400"),
        ],
    },
];

/// A command that fails counts as an error and has no time. The others are still measured.
pub(crate) fn measure(server: &Server, family: &Family, size: Size) -> Result<Figures> {
    let mut client = server.endpoint.client()?;
    if server.system.peer.is_some() {
        // A rewrite of all keys would count for whichever short load happens to start it.
        client.ask(&["CONFIG", "SET", "auto-aof-rewrite-percentage", "0"])?;
    }
    for data in family.data {
        data.write(&mut client, size.keys)?;
    }
    server.processes.wait_until_quiet()?;
    let mut figures = Figures::default();
    for &case in family.cases {
        let (call, depth) = match case {
            Pipelined(call) => (call, DEPTH),
            Alone(call) => (call, 1),
        };
        match cpu_us(server, call, depth, size) {
            Ok(cpu) => figures.add(format!("{call}: {CPU}"), cpu),
            Err(error) => {
                figures.add(format!("{call}: {ERRORS}"), 1.0);
                figures.notes.push(format!("{call}: {error:#}"));
            }
        }
    }
    Ok(figures)
}

impl Data {
    fn write(self, client: &mut Client, keys: u32) -> Result<()> {
        let (line, count) = match self {
            Each(line) => (line, keys),
            Few(line) => (line, FEW),
            Once(line) => (line, 1),
        };
        let commands = Template::pipeline(line, keys);
        for first in (0..count).step_by(FILL_DEPTH as usize) {
            client.run_for(&commands, first..count.min(first + FILL_DEPTH))?;
        }
        Ok(())
    }
}

/// The CPU time of one call, including the work that it leaves behind.
fn cpu_us(server: &Server, call: &str, depth: usize, size: Size) -> Result<f64> {
    let commands = Template::pipeline(call, size.keys);
    // The connection of a failed call has unread replies, so each call has its own.
    let mut client = server.endpoint.client()?;
    let mut run = |calls| client.run_for(&commands, repeat_with(|| fastrand::u32(..size.keys)).take(calls));
    // The first call may load a key, or compile a script.
    run(1)?;
    let before = Times::of(server.processes.ids())?;
    let began = Instant::now();
    let mut calls = 0;
    while calls == 0 || began.elapsed() < size.time {
        run(depth)?;
        calls += depth;
    }
    server.processes.wait_until_quiet()?;
    Ok(Times::of(server.processes.ids())?.since(&before) * 1e6 / calls as f64)
}
