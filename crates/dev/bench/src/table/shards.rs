//! The rows on buckets with several shards.

use super::{BOTH, Group, STRONG_3, Table};
use crate::measure::{CONCURRENT, PIPELINED, Shape};
use crate::protocol::Operation::{self, Read, Set, Write};
use crate::scenarios::jobs::Framework;
use crate::scenarios::{auto_shards, scale_out, zones};
use crate::setup::{Access, Setup, Storage, Variant};
use crate::system::{Peer, Server};

const SHARDED_3: Setup = Setup::new(Storage::Sharded(8), 3).through(Access::AllNodes);

const MSET: Operation = Write("MSET k:{key} {value} k:{n} {value}");
/// Adds a job and removes one. As in BullMQ, the script makes the names of most keys.
const JOB: Operation = Write(
    "EVAL \"local id = redis.call('INCR', KEYS[1]) redis.call('HSET', 'q:mail:' .. id, 'data', ARGV[1]) \
     redis.call('LPUSH', 'q:mail:wait', id) \
     return redis.call('DEL', 'q:mail:' .. redis.call('RPOP', 'q:mail:wait'))\" 1 q:mail:id {value}",
);
const ORDER: Operation = Write("MULTI; SET order:{key} {value}; INCR orders; EXEC");

pub(super) fn add_rows(table: &mut Table) {
    fixed(table);
    automatic(table);
    scaling(table);
}

fn fixed(table: &mut Table) {
    // The tags `{a}` and `{b}` are in different shards.
    let within = ["MSET {a}k:{key} {n} {a}l:{key} {n}", "MGET {a}k:{key} {a}l:{key}"];
    let across = ["MSET {a}k:{key} {n} {b}l:{key} {n}", "MGET {a}k:{key} {b}l:{key}"];
    for (name, [write, read]) in [("shards/within", within), ("shards/across", across)] {
        let group = Group::new(name, SHARDED_3).keys(20_000);
        table.load(group, Write(write), Write(write), BOTH);
        table.load(group, Write(write), Read(read), &[CONCURRENT]);
    }
    let group = Group::new("shards", SHARDED_3.with(Variant::Zones)).seconds(1).rounds(1);
    table.add(group, "zones", "20 clients; round trips of 20 ms, syncs of 10 ms", zones::spanning);
    for shards in [1, 8] {
        let group = Group::new("shards", Setup::new(Storage::Sharded(shards), 3));
        for (name, about, framework) in [
            ("bullmq", "a job of BullMQ, without a hash tag", Framework::BullMq),
            ("sidekiq", "a job of Sidekiq, in one of two queues", Framework::Sidekiq),
        ] {
            let work = move |server: &mut Server, size| framework.measure(server, size);
            table.add(group, &format!("{name}-{shards}"), about, work);
        }
    }
}

fn automatic(table: &mut Table) {
    let group = Group::new("auto-shards", STRONG_3.through(Access::AllNodes)).rounds(1);
    for (name, operation, shape, together) in [
        ("set-50x16", Set, PIPELINED, ""),
        ("mset-50x1", MSET, CONCURRENT, ""),
        ("job/apart", JOB, CONCURRENT, ""),
        ("job/together", JOB, CONCURRENT, "q:*:"),
        ("hot-counter", ORDER, Shape { connections: 1_000, pipeline: 1 }, ""),
    ] {
        let work = move |server: &mut Server, size| {
            auto_shards::beside_one(server, operation, shape, together, size)
        };
        table.add(group, name, "eight shards with shards=auto, beside one", work);
    }
    let group = Group::new("auto-growth", STRONG_3).long();
    let about = "BullMQ and Sidekiq beside sessions of 4 kB, while three nodes become six";
    table.add(group.keys(750_000), "jobs", about, auto_shards::jobs_while_growing);
    let about = "a shard with values of 100 kB moves a replica to a new node, and refills it after its loss";
    for (name, keys) in [("move/1GB", 10_000), ("move/10GB", 100_000)] {
        table.add(group.keys(keys), name, about, auto_shards::move_and_refill);
    }
}

fn scaling(table: &mut Table) {
    for (name, access) in [("any-node", Access::AllNodes), ("by-slot", Access::BySlot)] {
        for nodes in [3, 9] {
            let peers: &[Peer] = if access == Access::BySlot { &[Peer::Valkey] } else { &[] };
            let group = Group::new("scale-out", Setup::new(Storage::Grown, nodes).through(access))
                .peers(peers)
                .long();
            table.add(
                group,
                &format!("{name}/nodes-{nodes}"),
                "the busiest and the fullest node; 64 shards",
                scale_out::measure,
            );
        }
    }
}
