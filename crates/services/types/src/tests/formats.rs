//! The stored bytes of collections: those of 0.1.4, the packed ones, and the way from the first to the second.

use bytes::Bytes;
use slipring_service::Kind;
use slipring_service::keyspace::page_name;

use super::shard::Shard;

/// A command that creates a key, and its header in 0.1.4 and packed.
const HEADERS: [(Kind, &str, &[u8], &[u8]); 5] = [
    (Kind::List, "rpush k a bc", b"\x01\x01\x02\x08\0\0\x01a\0\x02bc\0\0", b"\x03\x01\x02\x08\0\0\x01a\0\x02bc\0\0"),
    (Kind::Hash, "hset k f v", b"\x01\x01\x01\x06\0\x01f\x02\0v\0\0\0\0", b"\x03\x01\x01\x06\0\x01f\x02\0v\0\0\0\0"),
    (
        Kind::Set,
        "sadd k 300 -1",
        b"\x01\x01\x02\x0a\0\x03300\0\x02-1\0\0\0\0",
        b"\x03\x01\x02\x11\x80\x03\x01\x02\x06\0\0\0\0\0\0\0\0\0\x01\x02\x58\0\0\x04",
    ),
    (
        Kind::SortedSet,
        "zadd k 2 m1 3 m2",
        b"\x01\x01\x02\x19\0\x0a\xc0\0\0\0\0\0\0\0m1\0\x0a\xc0\x08\0\0\0\0\0\0m2\0\0\0",
        b"\x03\x01\x02\x13\x80\x03\x01\x02\x01\x01\x07\xc0\0\0\0\0\0\0m\x001\x082\0\0",
    ),
    (
        Kind::Stream,
        "xadd k 5-1 f 12 g x",
        b"\x01\x01\x01\x1c\0\x10\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x01\x09\x01f\x0212\x01g\x01x\0\0\x05\x01\0\0\x01\0",
        b"\x03\x01\x01\x1d\x80\x02\0\0\x0f\0\0\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x01\x05\x80\0\x19\x02x\0\0\
          \x05\x01\0\0\x01\0\0\x04\x01f\x01g",
    ),
];

fn store(shard: &mut Shard, name: Bytes, value: &'static [u8], kind: Kind) {
    shard.store(&name, Some((value.into(), None)), kind);
}

#[test]
fn headers_keep_their_stored_forms() {
    for (_, command, plain, packed) in HEADERS {
        for (held_transactions, expected) in [(1, plain), (0, packed)] {
            let mut shard = Shard::held_for(held_transactions);
            shard.run(command);
            assert_eq!(shard.values()[&b"k"[..]], expected, "{command}");
        }
    }
}

#[test]
fn header_of_the_last_release_is_read_and_changed_like_a_packed_one() {
    let commands = [
        ["lrange k 0 -1", "lpush k new"],
        ["hgetall k", "hset k g new"],
        ["smembers k", "sadd k 7"],
        ["zrange k 0 -1 withscores", "zadd k 2.5 new"],
        ["xrange k - +", "xadd k 6-0 f 1 g 2"],
    ];
    for ((kind, _, plain, packed), [read, write]) in HEADERS.into_iter().zip(commands) {
        let [old, new] = [plain, packed].map(|header| {
            let mut shard = Shard::default();
            store(&mut shard, "k".into(), header, kind);
            let replies = [read, write, read].map(|command| shard.run(command));
            (replies, shard.values())
        });
        assert_eq!(old.0, new.0, "{write}");
        // The old entries of a stream keep their field names.
        assert!(old.1 == new.1 || kind == Kind::Stream, "{write}");
    }
}

#[test]
fn only_a_write_after_the_upgrade_packs_a_page() {
    let mut shard = Shard::held_for(1);
    store(&mut shard, "k".into(), b"\x01\x03\x03\x09\x01\0\x02\x01\x02\0\x02\x02\x01\0\0", Kind::List);
    store(&mut shard, page_name(b"k", 1), b"\0\0\x01a\0\x01b", Kind::String);
    store(&mut shard, page_name(b"k", 2), b"\0\0\x01c", Kind::String);
    let page = |shard: &Shard, number| shard.values()[&page_name(b"k", number)].clone();

    shard.run("rpush k d");
    assert_eq!(page(&shard, 2), b"\0\0\x01c\0\x01d"[..]);
    let held = shard.values();
    assert_eq!(held[&b"k"[..]], b"\x01\x03\x04\x09\x01\0\x02\x01\x02\0\x02\x02\x02\0\0"[..]);
    assert_eq!(shard.run("lrange k 0 -1"), ["a", "b", "c", "d"]);
    assert_eq!(shard.values(), held);

    shard.run("rpush k e");
    assert_eq!(page(&shard, 1), b"\0\0\x01a\0\x01b"[..]);
    assert_eq!(page(&shard, 2), b"\x80\x01\0\0\0\0\0\x01c\x01d\x01e"[..]);
    assert_eq!(
        shard.values()[&b"k"[..]],
        b"\x03\x03\x05\x0d\x81\x01\0\x03\0\0\0\x02\x01\x02\x02\x02\x03\0\0"[..]
    );
    assert_eq!(shard.run("lrange k 0 -1"), ["a", "b", "c", "d", "e"]);
}
