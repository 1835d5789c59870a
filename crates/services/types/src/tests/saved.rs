//! The commands between two versions of a key must turn a copy of the first into the second.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use fastrand::Rng;
use slipring_formats::rdb::Value;
use slipring_model::{Bug, record_name};
use slipring_service::keyspace::{page_name, page_number};
use slipring_service::{Cell, SavedRecord};

use super::shard::Shard;
use crate::SavedKey;

type Records = BTreeMap<Bytes, Bytes>;

fn with_key<R>(records: &Records, look: impl FnOnce(&SavedKey<'_>) -> R) -> R {
    let saved = |name: &[u8]| Some(SavedRecord::of(name, &Cell::decode(records.get(name)?).expect("a cell")));
    let page = |owner: &[u8], number| Ok(saved(&page_name(owner, number)).map(|page| page.value()));
    look(&SavedKey { header: &saved(b"k").expect("the key exists"), page: &page })
}

/// The pieces of the key, without the times at which consumers were seen.
fn pieces(records: &Records) -> Vec<Value> {
    let mut pieces = Vec::new();
    let mut next = Some(0);
    while let Some(from) = next {
        let (mut value, rest) = with_key(records, |key| key.piece(from)).expect("a piece");
        if let Value::Stream(stream) = &mut value {
            for consumer in stream.groups.iter_mut().flat_map(|group| &mut group.consumers) {
                (consumer.seen_ms, consumer.active_ms) = (0, None);
            }
        }
        pieces.push(value);
        next = rest;
    }
    pieces
}

/// Returns whether the copy has stayed equal, and the words that it has needed.
fn follow(seed: u64, first: fn(usize) -> String, change: fn(&mut Rng, usize) -> String) -> (bool, usize) {
    let mut rng = Rng::with_seed(seed);
    let [mut source, mut copy] = [(); 2].map(|()| Shard::default());
    source.is_leader = true;
    for command in (0..1500).map(first) {
        source.run(&command);
        copy.run(&command);
    }
    let mut words = 0;
    for round in 0..25 {
        let old = source.records.clone();
        for step in 0..rng.usize(1..12) {
            source.run(&change(&mut rng, 2000 + 20 * round + step));
        }
        let changed = source.records.iter().filter(|(name, record)| old.get(*name) != Some(record));
        let changed: BTreeSet<u64> =
            changed.filter_map(|(name, _)| page_number(record_name::split(name).1?)).collect();
        let commands = with_key(&source.records, |new| {
            with_key(&old, |old| new.commands_since(old, &"k".into(), &changed, &"marker".into()))
        });
        for command in commands.expect("whole pages").expect("a small change") {
            words += command.len();
            copy.ask(&command.iter().map(|word| str::from_utf8(word).expect("text")).collect::<Vec<_>>());
        }
        if pieces(&copy.records) != pieces(&source.records) {
            return (false, words);
        }
    }
    (true, words)
}

fn check(first: fn(usize) -> String, change: fn(&mut Rng, usize) -> String) {
    for seed in 0..3 {
        let (is_equal, words) = follow(seed, first, change);
        assert!(is_equal, "seed {seed}");
        // Whole copies would take 37,500 words or more.
        assert!(words < 8000, "seed {seed}: {words} words");
    }
    let _planted = Bug("ExportSendsOnePart").plant();
    assert!(!follow(0, first, change).0);
}

#[test]
fn list_follows() {
    check(
        |at| format!("RPUSH k element-{}", if at % 500 < 100 { 0 } else { at }),
        |rng, _| {
            let (one, other) = (rng.usize(..1500), rng.usize(..3));
            match rng.u8(..9) {
                0 => format!("LPUSH k element-{other}"),
                1 => format!("RPUSH k element-{other} element-{one}"),
                2 => format!("LPOP k {}", one % 40),
                3 => format!("RPOP k {}", one % 40),
                4 => format!("LSET k {} element-{other}", one / 2),
                5 => format!("LREM k 2 element-{one}"),
                6 => format!("LINSERT k BEFORE element-{one} element-{other}"),
                7 => format!("LINSERT k AFTER element-{one} element-{one}"),
                _ => "LMOVE k k LEFT RIGHT".to_owned(),
            }
        },
    );
}

#[test]
fn set_follows() {
    check(
        |at| format!("SADD k member-{at}"),
        |rng, _| format!("{} k member-{}", if rng.bool() { "SADD" } else { "SREM" }, rng.usize(..2500)),
    );
}

#[test]
fn sorted_set_follows() {
    check(
        |at| format!("ZADD k {} member-{at}", at % 700),
        |rng, _| match rng.u8(..4) {
            0 => format!("ZREM k member-{}", rng.usize(..1500)),
            1 => format!("ZPOPMIN k {}", rng.usize(..20)),
            _ => format!("ZINCRBY k {}.5 member-{}", rng.usize(..300), rng.usize(..2000)),
        },
    );
}

#[test]
fn hash_follows() {
    check(
        |at| format!("HSET k field-{at} {at}"),
        |rng, step| match (rng.u8(..4), rng.usize(..40) * 40) {
            (0, field) => format!("HDEL k field-{field}"),
            (1, field) => format!("HPEXPIREAT k {step} FIELDS 1 field-{field}"),
            (2, field) => format!("HPERSIST k FIELDS 1 field-{field}"),
            (_, field) => format!("HSET k field-{field} {}", step % 3),
        },
    );
}

#[test]
fn stream_follows() {
    check(
        |at| match at {
            1000 => "XGROUP CREATE k group-0 700".to_owned(),
            1001 => "XREADGROUP GROUP group-0 consumer-0 COUNT 200 STREAMS k >".to_owned(),
            _ => format!("XADD k {}-0 field {at}", at + 1),
        },
        |rng, step| {
            let (group, consumer) = (format!("group-{}", rng.u8(..2)), format!("consumer-{}", rng.u8(..3)));
            match rng.u8(..12) {
                0..=2 => format!("XADD k MAXLEN 1400 {step}-1 other {step}"),
                3 => format!("XDEL k {}-0", rng.usize(300..700)),
                4 => format!("XGROUP CREATE k {group} 800"),
                5 | 6 => format!("XREADGROUP GROUP {group} {consumer} COUNT 5 STREAMS k >"),
                7 => format!("XACK k {group} {}-0", rng.usize(700..900)),
                8 => format!("XCLAIM k {group} {consumer} 0 {}-0", rng.usize(700..900)),
                9 => format!("XGROUP DELCONSUMER k {group} consumer-{}", rng.u8(1..3)),
                10 => "XGROUP DESTROY k group-1".to_owned(),
                _ => format!("XGROUP CREATECONSUMER k {group} {consumer}"),
            }
        },
    );
}
