//! The parts of the benchmark: the compared systems and their load.

use crate::comparison::Comparison;
use crate::peer::{Etcd, Memcached, Redis, Setup, Surface};
use crate::scale::Scale;
use crate::speed::{Extra, Speed};
use crate::{applications, overload, security, space};

/// The names of all parts.
pub(crate) const NAMES: [&str; 11] = [
    "copies-on-disk",
    "copies-in-memory",
    "disk",
    "memory",
    "shards",
    "consensus",
    "overload",
    "space",
    "applications",
    "cache",
    "security",
];
/// The pipelines of most parts.
const PIPELINES: &[usize] = &[1, 16, 100];
/// The parts of a quick run.
const QUICK: [&str; 2] = ["copies-on-disk", "memory"];

/// All parts.
pub(crate) fn all(scale: &Scale) -> Vec<Comparison> {
    let mut parts = vec![copies_on_disk(scale), copies_in_memory(scale), disk(scale), memory(scale)];
    parts.extend([shards(scale), consensus(scale), overload::compare(scale), space::compare(scale)]);
    parts.extend(applications::compare(scale));
    parts.push(security::compare(scale));
    parts
}

/// The most important rows, against Redis alone.
pub(crate) fn quick(scale: &Scale) -> Vec<Comparison> {
    let mut parts = all(scale);
    parts.retain(|part| QUICK.contains(&part.name));
    for part in &mut parts {
        part.peers.retain(|peer| ["Redis", "Slipring"].contains(&peer.name()));
    }
    parts
}

fn copies_on_disk(scale: &Scale) -> Comparison {
    Speed {
        name: "copies-on-disk",
        title: "Three processes with a copy each, on disk. A write waits for two of them, and Slipring reads two. Redis reads \
                one, and after each pipeline of writes comes a `WAIT 1`",
        peers: scale.with_package(Setup::CopiesOnDisk),
        keys: scale.keys / 10,
        pipelines: PIPELINES,
        extra: Extra::None,
    }
    .compare(scale)
}

fn copies_in_memory(scale: &Scale) -> Comparison {
    Speed {
        name: "copies-in-memory",
        title: "Three processes with a copy each, in memory. A write waits for two of them, and Slipring reads two. Redis reads \
                one, and after each pipeline of writes comes a `WAIT 1`",
        peers: scale.with_package(Setup::CopiesInMemory),
        keys: scale.keys / 10,
        pipelines: PIPELINES,
        extra: Extra::None,
    }
    .compare(scale)
}

fn disk(scale: &Scale) -> Comparison {
    Speed {
        name: "disk",
        title: "One process, on disk. Redis appends to its file and syncs it every second",
        peers: scale.with_package(Setup::Disk),
        keys: scale.keys,
        pipelines: PIPELINES,
        extra: Extra::Restart,
    }
    .compare(scale)
}

fn memory(scale: &Scale) -> Comparison {
    let mut peers = scale.with_package(Setup::Memory);
    peers.insert(1, Box::new(Redis::valkey(Setup::Memory)));
    peers.insert(2, Box::<Memcached>::default());
    Speed {
        name: "memory",
        title: "One process, in memory",
        peers,
        keys: scale.keys,
        pipelines: PIPELINES,
        extra: Extra::Memory,
    }
    .compare(scale)
}

fn shards(scale: &Scale) -> Comparison {
    Speed {
        name: "shards",
        title: "Three processes with a third of the keys each, on disk. Clients ask the process that has the key",
        peers: scale.with_redis(Setup::Shards),
        keys: scale.keys / 10,
        pipelines: PIPELINES,
        extra: Extra::None,
    }
    .compare(scale)
}

fn consensus(scale: &Scale) -> Comparison {
    Speed {
        name: "consensus",
        title: "Three processes with a copy each. A write is forced to two disks, and a read sees every earlier write. \
                etcd speaks gRPC",
        peers: vec![
            Box::<Etcd>::default(),
            scale.slipring(Setup::Synced, Surface::Grpc),
            scale.slipring(Setup::Synced, Surface::Http),
        ],
        keys: scale.keys / 200,
        pipelines: &[1],
        extra: Extra::None,
    }
    .compare(scale)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_part_has_its_name() {
        let scale = Scale {
            rounds: 1,
            time: std::time::Duration::ZERO,
            keys: 1000,
            binary: "slipring".to_owned(),
            package: None,
        };
        assert_eq!(all(&scale).iter().map(|part| part.name).collect::<Vec<_>>(), NAMES);
        assert_eq!(quick(&scale).len(), QUICK.len());
        assert!(quick(&scale).iter().all(|part| part.peers.len() == 2));
    }
}
