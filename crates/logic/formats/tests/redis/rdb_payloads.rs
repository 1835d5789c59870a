//! Payloads in each encoding.

use bytes::Bytes;
use slipring_formats::rdb::{Consumer, Field, Group, Pending, Stream, Value, dump, restore};

use crate::table::payloads;

/// Strings and their payloads from Redis 7.0.
const STRINGS: [(&[u8], &[u8]); 6] = [
    (b"7", b"\0\xc0\x07\x0a\0t\xcdH\xa2\x83\xab\xce\x92"),
    (b"-300", b"\0\xc1\xd4\xfe\x0a\0\xc6\xc4\x86#\xfe\xbe\xde."),
    (b"70000", b"\0\xc2p\x11\x01\0\x0a\0\x01\xa4\x08\xfe\x950\x95\xa5"),
    (b"5000000000", b"\0\x0a5000000000\x0a\0i\xa9\x0f\xd5~\x0f\xf4%"),
    (b"hello", b"\0\x05hello\x0a\0cr\xdfve4 \x0a"),
    (b"007", b"\0\x03007\x0a\0rX\xe2{Li\xba\xd9"),
];

#[test]
fn strings_have_the_bytes_of_redis() {
    for (text, payload) in STRINGS {
        assert_eq!(dump(&Value::String(text.into())), payload);
        assert_eq!(restore(payload, text.len()), Ok(Value::String(text.into())));
    }
}

#[test]
fn each_encoding_gives_its_value() {
    for (name, payload) in payloads() {
        let value = normalized(restore(&payload, 10_000).unwrap());
        match (name, value) {
            ("producers", Value::Stream(stream)) => assert_eq!(stream.entries[0].1, ["a", "b"]),
            ("old-stream", Value::Stream(stream)) => {
                let counters: Vec<_> = stream.groups.iter().map(|group| group.entries_read).collect();
                assert_eq!((stream.entries_added, counters), (1, vec![Some(0), Some(1), None]));
            }
            (_, value) => assert_eq!(value, normalized(expected(name)), "type {}", payload[0]),
        }
    }
}

fn expected(name: &str) -> Value {
    let long = Bytes::from("b".repeat(70));
    let elements = [texts("a 7 -300 70000 -5000000000"), vec![long.clone()]].concat();
    let hash = |expires_at| {
        let stays = Field { name: "-300".into(), value: long.clone(), expires_at: None };
        Value::Hash(vec![Field { name: "a".into(), value: "7".into(), expires_at }, stays])
    };
    match name {
        "string" => Value::String(long),
        "list" => Value::List(elements),
        "set" => Value::Set(elements),
        "integers" => Value::Set(texts("-300 7")),
        "sorted-set" => {
            Value::SortedSet(texts("a b c").into_iter().zip([1.5, f64::NEG_INFINITY, 7.0]).collect())
        }
        "hash" => hash(None),
        "expiring-hash" => hash(Some(4_000_000_000_000)),
        _ => Value::Stream(stream()),
    }
}

pub(crate) fn stream() -> Stream {
    let pending = vec![Pending { id: (1, 5), delivered_ms: 1000, deliveries: 3 }];
    let consumers = vec![Consumer { name: "c".into(), seen_ms: 0, active_ms: Some(0), pending }];
    Stream {
        entries: vec![((1, 5), texts("a 1")), ((3, 0), texts("b x c y"))],
        last_id: (3, 0),
        max_deleted_id: (2, 0),
        entries_added: 3,
        groups: vec![Group { name: "g".into(), last_id: (1, 5), entries_read: Some(1), consumers }],
    }
}

fn texts(words: &'static str) -> Vec<Bytes> {
    words.split(' ').map(Bytes::from).collect()
}

/// Removes the traces of the server's hash tables and clock.
fn normalized(mut value: Value) -> Value {
    match &mut value {
        Value::String(_) | Value::List(_) => {}
        Value::Set(members) => members.sort(),
        Value::SortedSet(members) => members.sort_by_key(|(member, _)| member.clone()),
        Value::Hash(fields) => fields.sort_by_key(|field| field.name.clone()),
        Value::Stream(stream) => {
            for consumer in stream.groups.iter_mut().flat_map(|group| &mut group.consumers) {
                consumer.active_ms = consumer.active_ms.map(|ms| ms - consumer.seen_ms);
                consumer.seen_ms = 0;
            }
        }
    }
    value
}
