//! Random values through `dump` and `restore`.

use bytes::Bytes;
use fastrand::Rng;
use slipring_formats::rdb::{Consumer, Field, Group, Pending, Stream, StreamId, Value, dump, restore};

#[test]
fn random_values_survive() {
    for seed in 0..300 {
        let value = value(&mut Rng::with_seed(seed));
        assert!(restore(&dump(&value), usize::MAX) == Ok(value), "seed {seed}");
    }
}

#[test]
fn entry_with_more_than_65535_elements_survives() {
    let entries = vec![((1, 1), vec![Bytes::from("a"); 70_000])];
    let value = Value::Stream(Stream { entries, last_id: (1, 1), entries_added: 1, ..Stream::default() });
    assert!(restore(&dump(&value), usize::MAX) == Ok(value));
}

pub(crate) fn value(random: &mut Rng) -> Value {
    let mut names: Vec<_> = (0..random.usize(1..150)).map(|_| text(random)).collect();
    names.sort();
    names.dedup();
    match random.u8(..6) {
        0 => Value::String(text(random)),
        1 => Value::List(names),
        2 => Value::Set(names),
        3 => Value::SortedSet(names.into_iter().map(|name| (name, random.f64() - 0.5)).collect()),
        4 => {
            let field = |name| Field {
                name,
                value: text(random),
                expires_at: (random.u8(..50) == 0).then(|| random.u64(1..1 << 48)),
            };
            Value::Hash(names.into_iter().map(field).collect())
        }
        _ => Value::Stream(stream(random)),
    }
}

fn stream(random: &mut Rng) -> Stream {
    let mut ids: Vec<StreamId> = (0..random.usize(..250)).map(|_| (number(random), number(random))).collect();
    ids.sort_unstable();
    ids.dedup();
    let entry =
        |id: &StreamId| (*id, vec![if random.bool() { "a".into() } else { text(random) }, text(random)]);
    let entries = ids.iter().map(entry).collect();
    let consumer = |(name, ids): (usize, &[StreamId])| {
        let pending =
            ids.iter().map(|&id| Pending { id, delivered_ms: id.0 / 2, deliveries: id.1 }).collect();
        Consumer { name: name.to_string().into(), seen_ms: 9, active_ms: Some(9), pending }
    };
    let consumers = ids.chunks(30).enumerate().map(consumer).collect();
    let group =
        Group { name: text(random), last_id: (5, 6), entries_read: random.bool().then_some(7), consumers };
    Stream {
        entries,
        last_id: (u64::MAX, u64::MAX),
        max_deleted_id: (1, 2),
        entries_added: 300,
        groups: vec![group],
    }
}

fn number(random: &mut Rng) -> u64 {
    random.u64(..) >> random.u32(..64)
}

/// Some texts are integers, and some have a length at which an encoding changes.
fn text(random: &mut Rng) -> Bytes {
    match random.u8(..20) {
        0 => {
            vec![b'x'; random.choice([63, 64, 125, 126, 4095, 4096, 16_378, 16_383, 16_384]).unwrap()].into()
        }
        1..10 => (random.i64(..) >> random.u32(..64)).to_string().into(),
        _ => (0..random.usize(..5)).map(|_| random.choice(*b"-+01\0\xff").unwrap()).collect(),
    }
}
