//! Commands of Redis whose requests run later than they arrive.

use slipring_service::{Change, RedisCall};

use super::*;

const ARRIVED_MS: u64 = 1_000;

/// The events of a command on a key with a value, and the value's expiry if the command has written one.
fn outcome(command: &str, now_ms: u64) -> (Vec<&'static str>, Option<u64>) {
    let (name, arguments) = command.split_once(' ').expect("arguments");
    let arguments: Vec<Bytes> = arguments.split(' ').map(|word| word.to_owned().into()).collect();
    let known = KV.redis_commands().iter().find(|known| known.name == name).expect("a command");
    let (key, mut stored) = (Bytes::from_static(b"k"), Key::default());
    let request = (known.run)(&RedisCall::new(&key, &arguments, &|| ARRIVED_MS)).expect("valid").request;
    stored.set_until(Expiry::Default);
    let cell = Cell::decode(stored.bytes.as_deref().expect("stored")).expect("a cell");
    let mut cells = Cells::new(&cell, now_ms);
    let context = Context { now_ms, random: 0, default_ttl_ms: None, keeps_siblings: false };
    let response = KV.execute(&context, request.clone(), &mut cells);
    let events = KV.events(&key, (&request, &response), &mut cells).iter().map(|event| event.name).collect();
    let Some(Change::Put { expires_at, .. }) = cells.into_change() else { return (events, None) };
    (events, expires_at)
}

#[test]
fn time_that_passes_on_the_way_is_an_expiry() {
    for command in ["pexpire 20", "pexpire 20 lt", "pexpireat 1020", "getex px 20", "getex pxat 1020"] {
        for now_ms in [ARRIVED_MS, 1_020, 5_000] {
            assert_eq!(outcome(command, now_ms), (vec!["expire"], Some(1_020)), "{command} at {now_ms}");
        }
    }
}

#[test]
fn time_that_has_passed_at_the_arrival_deletes() {
    for command in
        ["pexpire 0", "expire -9", "pexpire -1 lt", "pexpireat 1000", "getex pxat 1000", "getex exat 1"]
    {
        assert_eq!(outcome(command, ARRIVED_MS), (vec!["del"], None), "{command}");
    }
    assert_eq!(outcome("pexpire 0 gt", ARRIVED_MS), (vec![], None));
}
