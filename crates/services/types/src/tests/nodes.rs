//! Single nodes of each shape: against a sorted vector, and with damaged bytes.

use std::collections::BTreeMap;

use bytes::Bytes;
use fastrand::Rng;
use slipring_service::Kind;

use super::shard::Shard;
use crate::node::{Entry, NodeView, Packing, build};
use crate::{Client, Effects, Handler};

/// Differs from `pattern` in the columns of a mask, and lacks up to `cut` of its last bytes.
fn variant(rng: &mut Rng, pattern: &[u8], mask: u16, cut: usize) -> Vec<u8> {
    let mut key = pattern[..pattern.len().saturating_sub(rng.usize(..=cut))].to_vec();
    for (column, byte) in key.iter_mut().enumerate() {
        if mask >> column & 1 == 1 {
            *byte = [0, 1, 2, 255][rng.usize(..4)];
        }
    }
    key
}

#[test]
fn search_finds_the_place_of_any_key() {
    for seed in 0..3000 {
        let rng = &mut Rng::with_seed(seed);
        let pattern: Vec<u8> = (0..rng.usize(..16)).map(|_| [0, 1, 255][rng.usize(..3)]).collect();
        let mask = rng.u16(..) & rng.u16(..);
        let cut = rng.usize(..4);
        let spread = [0, 1, 8][rng.usize(..3)];
        let mut entry = || (variant(rng, &pattern, mask, cut), vec![7; rng.usize(..=spread)]);
        let model: BTreeMap<_, _> = (0..1 + seed % 35).map(|_| entry()).collect();
        let model: Vec<Entry<'_>> = model.iter().map(|(key, value)| (&key[..], &value[..])).collect();
        let packing = if seed % 5 == 0 { Packing::Plain } else { Packing::Dense };
        let [node] = &build(0, &model, packing)[..] else { panic!("seed {seed} needs several nodes") };
        let node = NodeView::of(node).expect("whole");

        let mut keys = node.key_buffer();
        assert_eq!(node.count(), Ok(model.len()));
        for ((stored, value), expected) in node.entries().zip(&model) {
            assert_eq!((keys.complete(stored).expect("whole"), value), *expected, "seed {seed}");
            assert!(node.measure(&[*expected]).is_some(), "seed {seed}");
        }
        for _ in 0..50 {
            let further = 1 << rng.u8(..16);
            let cut = [cut, 16][rng.usize(..2)];
            let key = variant(rng, &pattern, mask | further, cut);
            let place = node.search(&key).expect("whole");
            let rank = node.entries_before(place.offset);
            let found = if place.is_found { Ok(rank) } else { Err(rank) };
            assert_eq!(found, model.binary_search_by(|(known, _)| known.cmp(&&key[..])), "seed {seed}");
            assert_eq!(node.entries_before(place.previous), rank.saturating_sub(1), "seed {seed}");
        }
    }
}

#[test]
fn damaged_record_causes_an_error_and_no_panic() {
    let kinds = [
        (
            Kind::SortedSet,
            "zadd k # member:#",
            "zrank k member:#; zrange k 0 -1; zadd k 7 member:#; zrem k member:#",
        ),
        (Kind::Set, "sadd k #000000", "smembers k; sadd k #; sadd k text; srem k #000000"),
        (Kind::List, "rpush k element:#", "lrange k 0 -1; lpush k x; rpop k; lset k # x; ltrim k # -1"),
        (
            Kind::Stream,
            "xadd k #-1 field #",
            "xrange k - +; xadd k 999-1 field 1; xdel k #-1; xtrim k maxlen #",
        ),
    ];
    let mut failures = 0;
    for (kind, addition, commands) in kinds {
        let mut shard = Shard::default();
        for number in 1..400 {
            shard.run(&addition.replace('#', &number.to_string()));
        }
        let whole = shard.records.clone();
        let values: Vec<_> = shard.values().into_iter().collect();
        for seed in 0..3000 {
            let mut rng = Rng::with_seed(seed);
            let (name, value) = &values[rng.usize(..values.len())];
            let mut value = value.to_vec();
            let end = value.len().min([12, usize::MAX][rng.usize(..2)]);
            match rng.u8(..8) {
                0 => value.truncate(rng.usize(1..end)),
                _ => value[rng.usize(..end)] = rng.u8(..) >> rng.u8(..8),
            }
            shard.records.clone_from(&whole);
            shard.store(name, Some((value.into(), None)), if name == "k" { kind } else { Kind::String });
            for command in commands.replace('#', &rng.u16(..400).to_string()).split("; ") {
                let words: Vec<Bytes> = command.split(' ').map(|word| word.to_owned().into()).collect();
                let handler = command.split(' ').next().and_then(Handler::named).expect("a command");
                let (ran, _) = shard.attempt(|keys| {
                    handler.run(keys, &words, &Client::default(), &mut Effects::default(), &mut Vec::new())
                });
                failures += usize::from(ran.is_err());
            }
        }
    }
    assert!(failures > 1000, "only {failures} commands have noticed damage");
}
