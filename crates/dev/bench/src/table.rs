//! The table of all rows. A name is `group/load`, and `50x16` at its end means 50 connections with pipelines of 16.
//!
//! A row that is not marked as long takes under a minute with one binary and its first peer.

mod row;
mod shards;

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::load::CONNECTIONS;
use crate::measure::{CONCURRENT, PIPELINED, SINGLE, Shape};
use crate::protocol::KEY_BYTES;
use crate::protocol::Operation::{self, Get, Read, Set, Write};
use crate::scenarios::hit_rates::Pattern;
use crate::scenarios::jobs::Framework;
use crate::scenarios::{
    applications, archive, blobs, bounds, distant_backups, embedded, entities, export, footprint, growth,
    hit_rates, idle, instructions, lag, large_keys, moving, plain, purge, queues, repair, rewind, sweep,
    transfer, zones,
};
use crate::setup::{Access, Setup, Storage, Variant};
use crate::system::{Peer, Server};
use crate::template::VALUE_BYTES;
pub(crate) use row::Row;
use row::{Group, Table, load_name};

const CACHE: Setup = Setup::new(Storage::Cache, 1);
const SMALL_CACHE: Setup = Setup::new(Storage::SmallCache, 1);
const MEMORY: Setup = Setup::new(Storage::Memory, 1);
const MEMORY_3: Setup = Setup::new(Storage::Memory, 3);
const QUORUM: Setup = Setup::new(Storage::Quorum, 1);
const QUORUM_3: Setup = Setup::new(Storage::Quorum, 3);
const SYNCED_3: Setup = Setup::new(Storage::SyncedQuorum, 3).through(Access::AllNodes);
const STRONG: Setup = Setup::new(Storage::Strong, 1);
const STRONG_3: Setup = Setup::new(Storage::Strong, 3);
const LEASED_3: Setup = Setup::new(Storage::LeasedStrong, 3).through(Access::Leader);

const VALKEY_OR_REDIS: &[Peer] = &[Peer::Valkey, Peer::Redis];
const ON_DISK: &[Peer] = &[Peer::Valkey, Peer::Redis, Peer::Kvrocks];
const REPLICATED: &[Peer] = &[Peer::Valkey, Peer::ValkeyWait, Peer::Redis];
const IN_MEMORY: &[Peer] = &[Peer::Valkey, Peer::Redis, Peer::Memcached];

const MILLION: u32 = 1_000_000;
const LAG_WRITES_PER_SECOND: u32 = 10_000;
const MIB: u64 = 1 << 20;
const BOTH: &[Shape] = &[CONCURRENT, PIPELINED];

// `template` explains the placeholders. Values of 96 digits compress, as text does; those of `Set` are random bytes.
const SET: Operation = Write("SET k:{key} {n}{n}{n}{n}{n}{n}{n}{n}");
const GET: Operation = Read("GET k:{key}");
const INCR: Operation = Write("INCR i:{key}");
const HSET: Operation = Write("HSET h:{key} a {n} b {n} c {n}");
const HGETALL: Operation = Read("HGETALL h:{key}");
const SADD: Operation = Write("SADD s:{key} {n}");
const PFADD: Operation = Write("PFADD p:{key} {n}");
const ZADD: Operation = Write("ZADD z {n} m:{key}");
const LPUSH: Operation = Write("LPUSH l {n}{n}{n}{n}{n}{n}{n}{n}");
const XADD: Operation = Write("XADD x MAXLEN ~ 100000 * f {n}{n}{n}{n}{n}{n}{n}{n}");
const EVAL: Operation = Write(
    "EVAL \"local n = redis.call('INCR', KEYS[1]) redis.call('EXPIRE', KEYS[1], 600) return n\" 1 e:{key}",
);

/// Loads of single commands.
fn loads(table: &mut Table) {
    for group in
        [Group::new("strong", STRONG).peers(ON_DISK), Group::new("strong3", STRONG_3).peers(REPLICATED)]
    {
        table.load(group, SET, SET, &[SINGLE, CONCURRENT, PIPELINED]);
        table.load(group, SET, GET, &[CONCURRENT]);
        table.load(group, SET, HSET, BOTH);
        // Filling the sorted set takes the time of a round.
        table.load(group.rounds(group.rounds - 1), Write("ZADD z {key} m:{key}"), ZADD, BOTH);
        table.load(group, SET, LPUSH, &[CONCURRENT]);
        // Kvrocks rejects this form of the command.
        table.load(group.peers(VALKEY_OR_REDIS), SET, XADD, &[CONCURRENT]);
        table.load(group, SET, EVAL, &[CONCURRENT]);
    }

    let leases = Group::new("leases3", LEASED_3).peers(VALKEY_OR_REDIS);
    table.load(leases, SET, GET, &[CONCURRENT]);
    table.load(leases, SET, SET, &[CONCURRENT]);

    for (name, setup) in [("zones/lease", LEASED_3), ("zones/no-lease", STRONG_3.through(Access::Leader))] {
        let group = Group::new(name, setup.with(Variant::Zones)).keys(8_000).rounds(1);
        let about = "20 clients on the leader and on a follower; round trips of 20 ms, syncs of 10 ms";
        table.add(group.seconds(2), "latency", about, zones::latencies);
        table.load(group, SET, SET, &[Shape { connections: 8, pipeline: 1_000 }]);
    }

    let quorum = Group::new("quorum", QUORUM).peers(ON_DISK).keys(MILLION).seconds(10).rounds(1);
    table.load(quorum, SET, SET, BOTH);
    table.load(quorum, SET, GET, BOTH);
    table.load(quorum, SET, HSET, &[PIPELINED]);
    table.load(quorum.keys(100_000), HSET, HGETALL, &[PIPELINED]);
    table.load(quorum, SET, EVAL, &[PIPELINED]);

    let quorum_3 = Group::new("quorum3", QUORUM_3).peers(VALKEY_OR_REDIS);
    let sloppy_3 = Group::new("sloppy3", Setup::new(Storage::SloppyQuorum, 3));
    for group in
        [quorum_3, sloppy_3, Group::new("ten-million", QUORUM).peers(ON_DISK).keys(10 * MILLION).long()]
    {
        table.load(group, SET, SET, BOTH);
        table.load(group, SET, GET, BOTH);
    }
    for group in [
        Group::new("cache", CACHE).peers(IN_MEMORY).keys(MILLION).rounds(2),
        Group::new("in-memory3", MEMORY_3).peers(VALKEY_OR_REDIS),
        Group::new("slots", QUORUM_3.through(Access::BySlot)).peers(VALKEY_OR_REDIS),
        Group::new("disk-key", QUORUM.with(Variant::DiskKey)).peers(VALKEY_OR_REDIS),
    ] {
        table.load(group, Set, Set, BOTH);
        table.load(group, Set, Get, BOTH);
    }
    table.load(
        Group::new("eviction", SMALL_CACHE).peers(VALKEY_OR_REDIS).keys(300_000),
        Set,
        Set,
        &[PIPELINED],
    );
    table.load(
        Group::new("limiter", MEMORY).keys(10_000),
        Set,
        Write("CL.THROTTLE limit:{key} 99 100 60"),
        BOTH,
    );

    let of_64 = |pipeline| Shape { connections: 64, pipeline };
    for group in [
        Group::new("http", QUORUM_3.through(Access::Http)),
        Group::new("grpc", QUORUM_3.through(Access::Grpc)),
        Group::new("raft/grpc", STRONG_3.through(Access::Grpc)).peers(&[Peer::Etcd]),
        Group::new("raft/resp", STRONG_3.through(Access::AllNodes)).peers(&[Peer::Etcd]),
    ] {
        table.load(group.keys(10_000), Set, Set, &[of_64(1)]);
        table.load(group.keys(10_000), Set, Get, &[of_64(1)]);
    }
    let waiting =
        Group::new("raft/wait", STRONG_3.through(Access::AllNodes)).peers(&[Peer::Redis, Peer::Valkey]);
    table.load(waiting, Set, Set, &[of_64(16), of_64(100)]);
}

/// What a user gets who chooses nothing. These rows compare releases, so they have no peers.
fn plain_start(table: &mut Table) {
    let about = "writes after a start without any choice";
    for (name, nodes) in [("plain", 1), ("plain3", 3)] {
        let setup = Setup::new(Storage::Unchosen, nodes);
        let group = Group::new(name, setup).seconds(2).rounds(1);
        for (protocol, access) in
            [("redis", Access::AllNodes), ("http", Access::Http), ("grpc", Access::Grpc)]
        {
            table.add(group.on(setup.through(access)), protocol, about, plain::clients);
        }
        table.add(group.on(setup.with(Variant::Embedded)), "library", about, plain::library);
    }
}

/// Commands on one collection, and scripts.
fn collections(table: &mut Table) {
    let strong = Group::new("types/strong", STRONG).peers(ON_DISK);
    for group in [strong, Group::new("types/quorum", QUORUM).peers(ON_DISK)] {
        table.load(group, SET, Write("HSET hash element:{key} xxx"), BOTH);
        table.load(group, SET, Write("SADD set element:{key}"), BOTH);
        table.load(group, SET, Write("ZADD zset {n} element:{key}"), BOTH);
        for &shape in BOTH {
            let work = move |server: &mut Server, size| applications::cached_script(server, shape, size);
            table.add(group, &load_name("evalsha", shape), "EVALSHA of a script with one SET", work);
        }
    }
    let push = Write("LPUSH list xxx");
    table.load(strong, push, push, BOTH);
    table.load(strong, push, Read("LRANGE list 0 99"), BOTH);
    // The list must outlast the pops of the fastest system.
    let push_ten = Write("LPUSH list xxx xxx xxx xxx xxx xxx xxx xxx xxx xxx");
    table.load(strong.keys(MILLION).long(), push_ten, Write("RPOP list"), BOTH);
    table.load(strong, SET, Write("XADD stream * myfield xxx"), BOTH);

    // Each command changes one bit of 1.25 MB.
    let bitmap = Group::new("bitmap", STRONG).peers(ON_DISK).keys(1);
    table.load(bitmap, Write("SETBIT b 9999999 1"), Write("SETBIT b {offset} {bit}"), BOTH);

    let events = Group::new("large-key-events", CACHE).keys(MILLION).long();
    for (bucket, setup, kinds) in
        [("strong", STRONG, large_keys::STRONG), ("quorum", QUORUM, large_keys::QUORUM)]
    {
        let group = Group::new("large-key", setup).keys(MILLION).long().seconds(2);
        for kind in kinds {
            let name = format!("{bucket}/{}", kind.key());
            table.add(group, &name, "commands on one large key", |server, size| {
                large_keys::commands(server, kind, size)
            });
        }
        let about = "another client's waits during the first use and the deletion of large keys";
        table.add(events.on(setup), bucket, about, |server, size| {
            large_keys::restart_and_delete(server, kinds, size)
        });
    }
    table.add(
        events,
        "cache",
        "another client's waits during the eviction of a large key",
        large_keys::evict,
    );
    table.add(
        Group::new("backlog", STRONG.with(Variant::Confined { bytes: 512 * MIB })).keys(5 * MILLION).long(),
        "strong",
        "another client's waits beside a queue of --keys kB, on a node of 512 MiB; needs root",
        large_keys::backlog,
    );

    // Redis 7.0 lacks some of the commands.
    let small = Group::new("sweep", STRONG).peers(&[Peer::Valkey]).rounds(1);
    let large = Group::new("sweep-large", STRONG).peers(small.peers).keys(MILLION).long();
    for group in [small, large] {
        for family in sweep::FAMILIES {
            let work = |server: &mut Server, size| sweep::measure(server, family, size);
            let about = "the CPU time of each command, beside keys with --keys members";
            table.add(group.time(Duration::from_millis(500)), family.name, about, work);
        }
    }
    let small = Group::new("traffic", STRONG).peers(small.peers).keys(20_000).rounds(1);
    let confined = STRONG.with(Variant::Confined { bytes: 256 * MIB });
    let beyond_memory = Group::new("traffic-large", confined).keys(MILLION).long();
    for (group, about) in [
        (small, "the CPU time of what this application sends"),
        (beyond_memory, "the same, with ten times more data than memory; needs root"),
    ] {
        for family in sweep::APPLICATIONS {
            let work = |server: &mut Server, size| sweep::measure(server, family, size);
            table.add(group.time(Duration::from_millis(500)), family.name, about, work);
        }
    }
}

/// A program with an embedded node, beside the same program with a Redis client.
fn programs(table: &mut Table) {
    let group = Group::new("embedded", QUORUM_3.with(Variant::Embedded)).peers(VALKEY_OR_REDIS);
    for (load, about) in [
        ("get", "a program reads its local copy, or sends GET; the CPU time includes the program"),
        (
            "set",
            "a program waits for two of three copies, or sends SET and WAIT 1; the CPU time includes the program",
        ),
        ("set-async", "as embedded/set, but a peer does not wait for its replicas"),
    ] {
        for tasks in [1, CONNECTIONS] {
            let work = move |server: &mut Server, size| embedded::measure(server, load, tasks, size);
            table.add(group, &format!("{load}/tasks-{tasks}"), about, work);
        }
    }

    let group = Group::new("entities", STRONG_3.with(Variant::Embedded));
    for (name, state_bytes, keys) in [("write/100B", 100, 100_000), ("write/100kB", 100_000, 1_000)] {
        let about =
            "a program changes an entity, or sends EVALSHA and WAIT 1; the CPU time includes the program";
        let work = move |server: &mut Server, size| entities::writes(server, state_bytes, size);
        table.add(group.peers(VALKEY_OR_REDIS).keys(keys), name, about, work);
    }
    let group = group.rounds(1);
    let about = "each key has an alarm for tomorrow";
    table.add(group.keys(MILLION).seconds(20), "alarms/waiting", about, entities::waiting_alarms);
    let about = "the alarms of all keys are due within one second";
    table.add(group.keys(100_000).seconds(20), "alarms/burst", about, entities::burst_of_alarms);
    table.add(group.keys(300), "alarms/single", "one alarm at a time", entities::single_alarms);
}

/// Loads with clients of their own.
fn services(table: &mut Table) {
    let group = Group::new("bullmq", STRONG).peers(VALKEY_OR_REDIS);
    table.add(group, "jobs", "BullMQ adds, processes and removes a job", |server, size| {
        Framework::BullMq.measure(server, size)
    });

    let group = Group::new("tls", QUORUM.with(Variant::Tls)).peers(VALKEY_OR_REDIS).rounds(1);
    for &shape in BOTH {
        let about = "SET and GET of a limited user over TLS, from redis-benchmark";
        table.add(group, &load_name("user", shape), about, move |server, size| {
            applications::tls(server, shape, size)
        });
    }
    for subscribers in [10, 100] {
        let group = Group::new("publish", MEMORY).peers(VALKEY_OR_REDIS);
        let work = move |server: &mut Server, size| applications::publish(server, subscribers, size);
        table.add(group, &format!("to-{subscribers}"), "PUBLISH to subscribers, in pipelines of 16", work);
    }
    for batch in [1, 16, 100] {
        let group = Group::new("queues", STRONG_3.through(Access::Grpc)).peers(&[Peer::Nats]);
        let about = "a message is sent, received and acknowledged";
        table.add(group, &format!("batch-{batch}"), about, move |server, size| {
            queues::measure(server, batch, size)
        });
    }
    for nodes in [1, 3] {
        for clients in [3, 9, 900] {
            let group = Group::new("names", federation(nodes)).seconds(10).rounds(1);
            let work = move |server: &mut Server, size| applications::names(server, clients, size);
            table.add(
                group,
                &format!("3x{nodes}/clients-{clients}"),
                "unique names in three clusters, 50 ms apart",
                work,
            );
        }
    }
    for (protocol, access) in [("http", Access::Http), ("grpc", Access::Grpc)] {
        for clients in [1, 50, 300] {
            let group = Group::new("log", QUORUM_3.through(access)).seconds(10).rounds(1);
            let work = move |server: &mut Server, size| applications::audit_log(server, clients, size);
            table.add(
                group,
                &format!("{protocol}/clients-{clients}"),
                "an entry of an audit log, with its proof",
                work,
            );
        }
    }
    let alone = Group::new("blobs", Setup::new(Storage::Quorum, 6).through(Access::S3)).seconds(3).rounds(1);
    let group = alone.peers(&[Peer::Minio, Peer::Garage]);
    table.add(group, "large", "S3 objects of 64 MB, from one client", blobs::large);
    table.add(group, "small", "S3 objects of 4 kB, from eight clients", blobs::small);
    table.add(
        alone.keys(5_000).long(),
        "memory",
        "peak memory for one object; --keys is its size in MB",
        blobs::memory,
    );
    table.add(
        alone.on(CACHE),
        "erasure-code",
        "the erasure code of this source tree, on one CPU",
        blobs::erasure_code,
    );
}

/// Memory, disk space, idle nodes and instructions.
fn resources(table: &mut Table) {
    let group = Group::new("memory", MEMORY).keys(MILLION).rounds(1);
    let about = "memory and disk space for a key of 16 bytes with a value of 100";
    table.add(group.peers(IN_MEMORY), "in-memory", about, footprint::strings);
    table.add(group.on(STRONG_3.through(Access::AllNodes)).long(), "strong3", about, footprint::strings);
    table.add(group.on(SYNCED_3).long(), "synced3", about, footprint::strings);
    for (bucket, setup) in [("strong", STRONG), ("quorum", QUORUM), ("cache", CACHE)] {
        let group = Group::new("hashes", setup).peers(VALKEY_OR_REDIS).keys(200_000).long();
        table.add(group, bucket, "memory and disk space for a hash of ten fields", footprint::hashes);
    }
    let group = Group::new("space", QUORUM).peers(VALKEY_OR_REDIS).keys(MILLION).long().seconds(30);
    table.add(
        group,
        "overwrites",
        "disk space under overwrites, at rest, and after FLUSHALL",
        footprint::overwrites,
    );
    let bytes: u64 = 256_000_000;
    let keys = u32::try_from((10 * bytes).div_ceil((KEY_BYTES + VALUE_BYTES) as u64)).unwrap_or(u32::MAX);
    let group = Group::new("beyond-memory", QUORUM.with(Variant::Confined { bytes })).keys(keys).long();
    table.add(group, "quorum", "ten times as much data as memory; needs root", footprint::beyond_memory);
    let group = Group::new("overload", QUORUM_3).long();
    table.add(group, "quorum3", "pipelines of 100 SETs from up to 4,000 connections", bounds::overload);
    let group = Group::new("steps", MEMORY).keys(32_500).rounds(1);
    table.add(group, "in-memory", "the CPU time of commands that cannot pause", bounds::steps);

    for (name, pattern) in [
        ("window", Pattern::Window),
        ("latest", Pattern::Latest),
        ("zipf-0.99", Pattern::Zipf(0.99)),
        ("zipf-0.7", Pattern::Zipf(0.7)),
    ] {
        for (group, peer, about) in [
            (
                Group::new("hit-rate", SMALL_CACHE),
                Peer::Redis,
                "hits of a full cache, and of Redis with as many keys",
            ),
            (
                Group::new("hit-rate-strong", Setup::new(Storage::SmallStrong, 1)),
                Peer::Valkey,
                "hits of a full strong bucket, and of Valkey with as many keys",
            ),
        ] {
            let work = move |server: &mut Server, size| hit_rates::measure(server, peer, pattern, size);
            table.add(group.long().seconds(80), name, about, work);
        }
    }
    for (name, setup) in
        [("node", QUORUM), ("synced3", SYNCED_3), ("64-shards", Setup::new(Storage::Sharded(64), 3))]
    {
        let group = Group::new("idle", setup).keys(10_000).seconds(10).rounds(1);
        table.add(group, name, "nodes without clients, after some writes", idle::after_writes);
    }
    for nodes in [3, 10, 20] {
        let group = Group::new("scaling", Setup::new(Storage::Quorum, nodes)).long().seconds(15);
        table.add(group, &format!("nodes-{nodes}"), "empty nodes without clients", idle::empty);
    }

    let mut count = |name,
                     setup: Setup,
                     keys,
                     operations: &'static [Operation],
                     connections,
                     pipelines: &'static [usize]| {
        let group = Group::new("instructions", setup.with(Variant::Callgrind)).keys(keys).long().seconds(3);
        let work = move |server: &mut Server, size| {
            instructions::measure(server, operations, connections, pipelines, size)
        };
        table.add(group, name, "instructions and allocations for a request, under valgrind", work);
    };
    count("in-memory", MEMORY, 20_000, &[Get, Set], 1, &[1, 16]);
    count("quorum", QUORUM, 20_000, &[Get, Set], 1, &[16]);
    count("in-memory3", MEMORY_3, 20_000, &[Get, Set], 1, &[100]);
    count("strong", STRONG, 5_000, &[Get, Set], 1, &[1, 16]);
    count("strong50", STRONG, 10_000, &[Get, Set, LPUSH, EVAL], 50, &[1]);
    count("sharded", Setup::new(Storage::Sharded(8), 1), 5_000, &[Get, Set], 1, &[16]);
    count("cache", CACHE, 20_000, &[Get, Set], 1, &[1, 16]);
    count("types/quorum", QUORUM, 2_000, &[INCR, HSET, HGETALL, SADD, ZADD, PFADD, EVAL], 1, &[16]);
    count(
        "types/strong",
        STRONG,
        2_000,
        &[INCR, HSET, HGETALL, SADD, ZADD, PFADD, LPUSH, XADD, EVAL],
        1,
        &[16],
    );
}

/// The work of operators, and that of the nodes in the background.
fn maintenance(table: &mut Table) {
    for (bucket, setup) in [("quorum", QUORUM), ("strong", STRONG)] {
        let group = Group::new("restart", setup).peers(ON_DISK).keys(MILLION).rounds(1);
        table.add(group, bucket, "the time from kill -9 to the first read", transfer::restart);
        let group = Group::new("full-log", setup).peers(ON_DISK).keys(MILLION).long();
        let about = "the time from kill -9 at the start of a flush to the first read";
        table.add(group, bucket, about, transfer::restart_with_full_log);
        let group = Group::new("import", setup).peers(&[Peer::Redis]).keys(MILLION).long();
        table.add(
            group,
            bucket,
            "import and export of an RDB file, which Redis loads at its start",
            transfer::import,
        );
        let group =
            Group::new("backup", Setup::new(setup.storage, 3).through(Access::AllNodes)).keys(MILLION).long();
        table.add(
            group,
            bucket,
            "full and incremental backup, restore, and reads meanwhile",
            transfer::backup,
        );
    }
    let group = Group::new("backup", QUORUM.through(Access::S3)).long().rounds(1);
    table.add(
        group.keys(100_000),
        "distant-increment",
        "an increment beside unchanged blobs, in S3 with a round trip of 50 ms",
        distant_backups::increment,
    );
    table.add(
        group.keys(5_000),
        "distant-large",
        "backup and restore of blobs on loopback, and with a round trip of 50 ms; --keys is their size in MB",
        distant_backups::large,
    );
    table.add(
        Group::new("archive", QUORUM.with(Variant::DistantTarget)).keys(200).long().seconds(60),
        "distant",
        "10 MB/s to 16 strong buckets, whose logs go to S3 with a round trip of 150 ms",
        archive::distant,
    );
    for (name, keys) in [("1m", MILLION), ("10m", 10 * MILLION)] {
        let group = Group::new("convert", QUORUM_3).keys(keys).long();
        table.add(
            group,
            name,
            "a conversion to a strong bucket and back, while a client writes",
            transfer::convert,
        );
        let group = Group::new("rewind", STRONG_3).keys(keys).long();
        table.add(group, name, "a rewind of a strong bucket, while a client writes", rewind::measure);
        let group = Group::new("live-export", STRONG).keys(keys).long().seconds(30);
        table.add(
            group,
            name,
            "an export into Valkey under 20,000 mixed writes/s, and the switch",
            export::live,
        );
    }
    for (name, setup) in [("strong", STRONG), ("strong3", STRONG_3)] {
        let group = Group::new("snapshot", setup).keys(MILLION).long();
        table.add(group, name, "the CPU of export and redis-cli --rdb, beside a backup", export::snapshots);
    }
    let group = Group::new("moving", QUORUM_3).keys(MILLION).long();
    table.add(group, "quorum3", "a join, and the latency during a drain and a repair", moving::measure);
    let group = Group::new("growth", QUORUM_3).keys(300_000).long().seconds(15);
    table.add(
        group,
        "quorum3",
        "the speed of a join, and the latency, with light and heavy traffic",
        growth::measure,
    );

    let group = Group::new("convergence", QUORUM_3.through(Access::AllNodes)).long();
    let large = group.keys(10 * MILLION);
    table.add(
        large.seconds(300),
        "purge",
        "disk space and memory after all keys are deleted",
        purge::measure,
    );
    table.add(
        large.on(QUORUM_3.with(Variant::Proxied)),
        "repair",
        "anti-entropy for 1,000 keys",
        repair::measure,
    );
    table.add(group.seconds(16).rounds(3), "writes", "SET while tombstones are purged", purge::writes);
    for nodes in [1, 3] {
        let about = "lag of a global bucket under steady writes";
        let work = |server: &mut Server, size| lag::measure(server, LAG_WRITES_PER_SECOND, size);
        table.add(group.on(federation(nodes)).seconds(30), &format!("lag-3x{nodes}"), about, work);
    }
}

fn federation(nodes_each: usize) -> Setup {
    Setup::new(Storage::Quorum, nodes_each).with(Variant::Federation)
}

/// All rows, with those of a group side by side.
pub(crate) fn rows() -> Vec<Row> {
    let mut table = Table(Vec::new());
    loads(&mut table);
    plain_start(&mut table);
    shards::add_rows(&mut table);
    collections(&mut table);
    programs(&mut table);
    services(&mut table);
    resources(&mut table);
    maintenance(&mut table);
    table.0.sort_by(|a, b| a.name.split('/').next().cmp(&b.name.split('/').next()));
    table.0
}

/// The rows that any of the names selects. Fails if a name selects none.
pub(crate) fn select(names: &[impl AsRef<str>]) -> Result<Vec<Row>> {
    let mut rows = rows();
    for name in names.iter().map(AsRef::as_ref) {
        let is_known = rows.iter().any(|row| row.is_selected_by(name));
        ensure!(is_known, "there is no row or group {name:?}; see `cargo xtask bench --list`");
    }
    rows.retain(|row| names.iter().any(|name| row.is_selected_by(name.as_ref())));
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_select_whole_words() {
        assert_eq!(select(&["strong"]).unwrap().len(), 11);
        assert_eq!(select(&["strong/set", "strong/set-1x1"]).unwrap().len(), 3);
        assert!(select(&["strong", "stron"]).is_err());
        for row in rows() {
            assert_eq!(select(&[&row.name]).unwrap().len(), 1, "{}", row.name);
        }
    }

    #[test]
    fn the_commands_of_the_manual_select_rows() {
        for page in ["reference/benchmarks.md", "reference/scaling.md", "develop/instructions.md"] {
            let text = std::fs::read_to_string(xtask::shell::root().join("docs").join(page)).unwrap();
            let commands = text.lines().filter_map(|line| line.strip_prefix("    cargo xtask bench "));
            let names = commands
                .flat_map(|line| line.split_whitespace().take_while(|word| !word.starts_with(['-', '#'])));
            assert!(!select(&Vec::from_iter(names)).expect(page).is_empty(), "{page}");
        }
    }
}
