//! Work that grows with arguments or data is divided into steps, and other tasks can run between any two of them.
//!
//! The test lets every step use up its time slice, and counts the turns of another task. A loop over keys that does not
//! check its time slice lacks one turn for each key. The tests of `Pattern` bound the work of one match.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::FutureExt;
use slipring_model::limits;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;

use super::TimeSlice;
use crate::Port;
use crate::test_node::node;

/// Keys of one command, near the most that a command may have.
const KEYS: usize = 65_000;
/// Keys that are expensive to match.
const LONG_KEYS: usize = 200;
const LARGE_VALUE_BYTES: usize = 2_000_000;
/// The capacity of a connection in each direction.
const BUFFER_BYTES: usize = 64 * 1024;

thread_local! {
    /// Whether each time slice on this thread is over as soon as it begins.
    pub(super) static PAUSES_AT_EVERY_STEP: Cell<bool> = const { Cell::new(false) };
}

/// Is always ready to run, and counts its turns. Each turn takes a simulated microsecond, so that timers still fire.
async fn count_turns(turns: Arc<AtomicUsize>) {
    loop {
        tokio::time::advance(Duration::from_micros(1)).await;
        turns.fetch_add(1, Ordering::Relaxed);
    }
}

/// A command as clients send it.
fn command(words: impl Iterator<Item = Vec<u8>>) -> Vec<u8> {
    let (mut count, mut rest) = (0, Vec::new());
    for word in words {
        count += 1;
        rest.extend(format!("${}\r\n", word.len()).bytes());
        rest.extend(word);
        rest.extend(b"\r\n");
    }
    [format!("*{count}\r\n").as_bytes(), &rest].concat()
}

fn keyed(name: &str, keys: usize, has_values: bool) -> Vec<u8> {
    let words = (0..keys).flat_map(|key| {
        let value = has_values.then(|| b"value".to_vec());
        [Some(format!("key:{key}").into_bytes()), value].into_iter().flatten()
    });
    command(std::iter::once(name.as_bytes().to_vec()).chain(words))
}

/// Sends a command and one more, and reads until that is answered.
async fn run(port: &Port, command: &[u8]) {
    let (mut ours, theirs) = tokio::io::duplex(BUFFER_BYTES);
    assert!(port.open(theirs, "memory:1".to_owned()).is_ok());
    let (mut reading, mut writing) = tokio::io::split(&mut ours);
    let send = async {
        writing.write_all(command).await.expect("sent");
        writing.write_all(b"ECHO the-end\r\n").await.expect("sent");
    };
    let receive = async {
        let (mut tail, mut part) = (Vec::new(), vec![0; 16 * 1024]);
        while !tail.ends_with(b"the-end\r\n") {
            let read = reading.read(&mut part).await.expect("read");
            assert!(read > 0, "the connection ended");
            tail.extend_from_slice(part.get(..read).expect("so many"));
            tail.drain(..tail.len().saturating_sub(64));
        }
    };
    tokio::join!(send, receive);
}

#[tokio::test(start_paused = true)]
async fn step_pauses_once_in_a_millisecond() {
    let mut slice = TimeSlice::begin();
    for _ in 0..3 {
        tokio::time::advance(Duration::from_micros(999)).await;
        assert!(slice.step().now_or_never().is_some(), "the time slice has not ended");
        tokio::time::advance(Duration::from_micros(1)).await;
        assert!(slice.step().now_or_never().is_none(), "the time slice has ended");
        slice.step().await;
    }
}

#[tokio::test(start_paused = true)]
async fn commands_let_others_run_after_every_step() {
    let (stopping, is_stopping) = watch::channel(false);
    let port = Port::new(node().await, is_stopping).expect("valid commands");
    for key in 0..LONG_KEYS {
        let long = format!("{}{key}", "a".repeat(4000)).into_bytes();
        run(&port, &command([b"SET".to_vec(), long, b"v".to_vec()].into_iter())).await;
    }
    let pattern = |text: String| command([b"KEYS".to_vec(), text.into_bytes()].into_iter());
    let plain = |words: &str| command(words.split(' ').map(|word| word.as_bytes().to_vec()));
    let set_large = command([b"SET".to_vec(), b"large".to_vec(), vec![b'v'; LARGE_VALUE_BYTES]].into_iter());
    let ranges = [&b"*["[..], &b"\0-\xff".repeat(1300), b"]b"].concat();
    let stored = LONG_KEYS + KEYS / 2;
    let large_value_parts = LARGE_VALUE_BYTES / BUFFER_BYTES;
    let turns = Arc::new(AtomicUsize::new(0));
    let counting = tokio::spawn(count_turns(Arc::clone(&turns)));
    PAUSES_AT_EVERY_STEP.set(true);
    let assert_steps = async |name: &str, command: Vec<u8>, steps: usize| {
        turns.store(0, Ordering::Relaxed);
        run(&port, &command).await;
        let turns = turns.load(Ordering::Relaxed);
        assert!(turns >= steps, "{name} has {steps} steps, but another task had only {turns} turns");
    };

    // For each key, one step sends its request, one collects the answer, and one writes its element of an array reply.
    assert_steps("MSET", keyed("MSET", KEYS / 2, true), 2 * (KEYS / 2)).await;
    assert_steps("MGET", keyed("MGET", KEYS, false), 3 * KEYS).await;
    assert_steps("EXISTS", keyed("EXISTS", KEYS, false), 2 * KEYS).await;

    // One step matches a stored key, and one more writes it to the reply.
    assert_steps("KEYS", plain("KEYS *"), 2 * stored).await;
    assert_steps("KEYS with stars", pattern("*a".repeat(2000) + "b"), stored).await;
    assert_steps("KEYS with a class", pattern(format!("*[{}]", "b".repeat(4000))), stored).await;
    assert_steps("KEYS with gaps", pattern(format!("*{}*b", "?".repeat(4000))), stored).await;
    assert_steps("KEYS with negations", pattern(format!("*{}*b", "[^b]".repeat(1000))), stored).await;
    assert_steps("KEYS with ranges", command([b"KEYS".to_vec(), ranges].into_iter()), stored).await;
    assert_steps("SCAN", plain("SCAN 0 COUNT 1000000 MATCH *a*a*a*b"), limits::PAGE_RECORDS_MAX).await;

    // A large value moves in parts.
    assert_steps("SET of 2 MB", set_large, large_value_parts).await;
    assert_steps("GET of 2 MB", plain("GET large"), large_value_parts).await;

    // Inline commands are parsed one at a time, so each one is a step.
    assert_steps("PING", b"PING\r\n".repeat(100_000), 100_000).await;
    for words in ["COMMAND", "DBSIZE", "CLUSTER SLOTS", "APPEND large value", "SETRANGE large 5 value"] {
        assert_steps(words, format!("{words}\r\n").repeat(20).into_bytes(), 20).await;
    }

    assert_steps("DEL", keyed("DEL", KEYS / 4, false), 2 * (KEYS / 4)).await;
    // A step deletes at most one page of records.
    assert_steps("FLUSHALL", plain("FLUSHALL"), (stored - KEYS / 4) / limits::PAGE_RECORDS_MAX).await;
    PAUSES_AT_EVERY_STEP.set(false);
    counting.abort();
    stopping.send_replace(true);
}
