//! Lists and streams in a strong bucket.
//!
//! A script appends one new value to the list `log`, the list `queue` and the stream `events`. Other commands move values from `queue`
//! to `done`, read `events` as a group, and count. Each reply tells the place of its command in one of these sequences, which only grow.
//! So the check of linearizability needs no search: the places must be those of the last read, and follow the order of real time.
//!
//! More rules: a script has all its effects or none, and a blocked client gets its reply soon after a push.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;

use super::console::{Console, Exchange};
use crate::guest::GuestClient;
use crate::violation::Violation;

const APPEND: &str = "local place = redis.call('RPUSH', 'log', ARGV[1]) redis.call('RPUSH', 'queue', ARGV[1]) \
                      redis.call('XADD', 'events', place, 'value', ARGV[1]) return place";
const READ_ALL: &str = "local all = {} for _, key in ipairs({'log', 'done', 'queue'}) do all[#all + 1] = table.concat(redis.call('LRANGE', \
                        key, 0, -1), ' ') end local values = {} for _, entry in ipairs(redis.call('XRANGE', 'events', '-', '+')) do \
                        values[#values + 1] = entry[2][2] end all[4] = table.concat(values, ' ') return all";
/// A blocked client must have its reply after this many tenths of a second in which its host runs. That is enough for one more attempt.
const WAKING_TICKS: usize = 45;

/// Sends some commands as one client.
pub(super) async fn step(client: &mut GuestClient, console: &mut Console) -> Result<(), Violation> {
    sleep(Duration::from_millis(client.rng.u64(5..70))).await;
    let value = console.fresh();
    let words: &[&str] = match client.rng.u8(..60) {
        0 => return wait_for_a_push(client, console).await,
        1..4 => return append_together(client, console).await,
        4..20 => &["EVAL", APPEND, "0", &value],
        20..28 => &["LMOVE", "queue", "done", "LEFT", "RIGHT"],
        28..36 => &["BLMOVE", "queue", "done", "LEFT", "RIGHT", "0.1"],
        36..42 => &["LLEN", "log"],
        42..47 => &["XLEN", "events"],
        47..52 => &["LLEN", "done"],
        _ => &["EVAL", READ_GROUP, "0"],
    };
    console.ask(words).await;
    Ok(())
}

const READ_GROUP: &str = "redis.pcall('XGROUP', 'CREATE', 'events', 'group', 0, 'MKSTREAM') \
                          local found = redis.call('XREADGROUP', 'GROUP', 'group', 'reader', 'COUNT', 1, 'STREAMS', 'events', '>') \
                          return found and found[1][2][1][2][2]";

/// Appends over several connections at the same instant, so that the leader runs their commands in one transaction.
async fn append_together(client: &GuestClient, console: &Console) -> Result<(), Violation> {
    let append = async |_| {
        let mut own = Console::new(client, &console.log, false);
        own.ask(&["EVAL", APPEND, "0", &own.fresh()]).await;
    };
    join_all((0..4).map(append)).await;
    Ok(())
}

async fn wait_for_a_push(client: &mut GuestClient, console: &Console) -> Result<(), Violation> {
    let (key, delay) = (console.fresh(), Duration::from_millis(client.rng.u64(1..1_500)));
    let (mut waiter, pop) = (Console::new(client, &console.log, false), ["BLPOP", &key, "0"]);
    // The reply to the pop may come first, and the push is then left without its own.
    let mut pusher = Console::new(client, &console.log, false);
    let push = async {
        sleep(delay).await;
        let is_pushed = pusher.ask(&["RPUSH", &key, "1"]).await.is_some();
        for _ in (0..WAKING_TICKS).filter(|_| is_pushed) {
            sleep(Duration::from_millis(100)).await;
        }
        is_pushed
    };
    let is_lost = tokio::select! {
        biased;
        _ = waiter.ask(&pop) => false,
        is_pushed = push => is_pushed,
    };
    match is_lost {
        true => Err(Violation::new("waking", format!("BLPOP {key} still waits long after a push"))),
        false => Ok(()),
    }
}

pub(super) fn last_reads() -> Vec<Vec<String>> {
    vec![["EVAL_RO", READ_ALL, "0"].map(str::to_owned).into()]
}

/// A command at its place in a sequence: the number of elements before that place, and whether it has added the last of them.
type Placed<'h> = (&'h Exchange, usize, bool);

pub(super) fn check(history: &[Exchange]) -> Result<(), Violation> {
    let last = history.iter().rfind(|read| read.is_last && read.done().is_some());
    let Some((_, [log, done, queue, events])) = last.and_then(Exchange::done) else {
        return Err(Violation::new("serving", "the last read has no reply".to_owned()));
    };
    let [log, done, queue, events] =
        [log, done, queue, events].map(|all| all.split_whitespace().collect::<Vec<_>>());
    if log != events || log != [&done[..], &queue].concat() {
        let sizes = [&log, &done, &queue, &events].map(Vec::len);
        return Err(Violation::new(
            "whole_scripts",
            format!("log, done, queue and events disagree; their sizes are {sizes:?}"),
        ));
    }
    let is_append = |exchange: &&Exchange| exchange.word(1) == APPEND;
    let mut possible: BTreeSet<&str> = history
        .iter()
        .filter(is_append)
        .filter(|append| last.is_some_and(|last| append.may_precede(last)))
        .map(|append| append.word(3))
        .collect();
    if let Some(value) = log.iter().find(|value| !possible.remove(*value)) {
        return Err(Violation::new("linearizable", format!("{value} was refused, or was appended twice")));
    }
    let mut sequences: [Vec<Placed<'_>>; 3] = Default::default();
    let [appended, moved, delivered] = &mut sequences;
    // A command that is still under way at the last read may come after it.
    for exchange in history.iter().filter(|exchange| last.is_some_and(|last| exchange.precedes(last))) {
        let (Some((_, reply)), Some(number)) = (exchange.done(), exchange.number()) else { continue };
        let wrong = || Violation::new("linearizable", format!("the last read contradicts: {exchange}"));
        let place = |of: &[&str], value: &str| {
            of.iter().position(|one| *one == value).map(|index| index + 1).ok_or_else(wrong)
        };
        match (exchange.word(0), exchange.word(1), reply.first()) {
            ("EVAL", APPEND, _) if place(&log, exchange.word(3))? != number => return Err(wrong()),
            ("EVAL", APPEND, _) => appended.push((exchange, number, true)),
            ("LLEN", "log", _) | ("XLEN", ..) if number <= log.len() => {
                appended.push((exchange, number, false))
            }
            ("LLEN", "done", _) if number <= done.len() => moved.push((exchange, number, false)),
            ("LLEN" | "XLEN", ..) => return Err(wrong()),
            ("LMOVE" | "BLMOVE", _, Some(value)) => moved.push((exchange, place(&done, value)?, true)),
            ("EVAL", READ_GROUP, Some(value)) => delivered.push((exchange, place(&log, value)?, true)),
            _ => {}
        }
    }
    sequences.iter().try_for_each(|sequence| check_order(sequence))
}

fn check_order(sequence: &[Placed<'_>]) -> Result<(), Violation> {
    for (index, (one, place, adds)) in sequence.iter().enumerate() {
        for (later, later_place, later_adds) in sequence.iter().skip(index + 1) {
            let is_shared = *adds && *later_adds && place == later_place;
            if is_shared || one.precedes(later) && *later_place < place + usize::from(*later_adds) {
                return Err(Violation::new(
                    "linearizable",
                    format!("these are out of order: {one}; {later}"),
                ));
            }
        }
    }
    Ok(())
}
