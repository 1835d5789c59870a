//! Commands that copy stored data reserve the memory first.

use bytes::Bytes;
use slipring_model::ErrorKind;

use super::shard::Shard;
use crate::{Client, Effects, Handler};

const ELEMENT_BYTES: usize = 1024 * 1024;

#[test]
fn a_command_without_room_builds_no_copy_of_a_large_element() {
    let element = "e".repeat(ELEMENT_BYTES);
    let mut shard = Shard::default();
    shard.ask(&["RPUSH", "list", &element]);
    shard.ask(&["SADD", "set", &element]);
    shard.ask(&["ZADD", "sorted", "1", &element]);
    // Enough to read the element, but not to write it.
    shard.room = Some(3 * ELEMENT_BYTES);

    let copies = [
        "lmove list target left left",
        "rpoplpush list target",
        "sort list alpha store target",
        "sunionstore target set",
        "zunionstore target 1 sorted",
        "zrangestore target sorted 0 -1",
    ];
    for command in copies {
        let words: Vec<Bytes> = command.split(' ').map(Bytes::from).collect();
        let handler = command.split(' ').next().and_then(Handler::named).expect("a command");
        let (ran, built_bytes) = shard.attempt(|keys| {
            handler.run(keys, &words, &Client::default(), &mut Effects::default(), &mut Vec::new())
        });
        assert_eq!(ran.map_err(|error| error.kind), Err(ErrorKind::Overloaded), "{command}");
        assert!(built_bytes < ELEMENT_BYTES, "{command} built {built_bytes} bytes");
    }
}
