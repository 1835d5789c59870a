//! The checker: it follows the states that each key can have on one Redis server, and keeps those that explain the replies.
//!
//! An acknowledged command runs in its turn, and a rejected one never. A command with an unknown outcome runs at most once, at any
//! time from its turn on.
//!
//! One kind of surprise is a known bug, and has a name of its own so that it hides no other: a write with an unknown outcome reaches
//! the other replicas late, and merges with writes that have not seen it.

use std::collections::BTreeSet;

use super::model::{Key, Reply, normalized};
use crate::collections::console::Exchange;
use crate::journal::EPOCH_MS;
use crate::violation::Violation;

/// The checker of a violation that only the known bug explains.
pub const LATE_MERGE: &str = "late_merge";
const ONE_CLIENT: &str = "one_client";
const READS: [&str; 10] =
    ["GET", "TTL", "TYPE", "EXISTS", "HGET", "HGETALL", "SCARD", "SMEMBERS", "ZSCORE", "ZRANGE"];

/// The error with which a node reads the time of the cluster, in milliseconds.
const CLOCK_ERROR_MS: u64 = 10;

/// What the client knows about a command.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Done { at_ms: u64, reply: Reply },
    Rejected,
    Unknown,
}

/// One explanation of the replies so far.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct State<'h> {
    key: Key,
    /// The commands with an unknown outcome that have not run.
    pending: Vec<Vec<&'h str>>,
}

pub(super) fn outcome(exchange: &Exchange) -> Outcome {
    let Some((at_ms, reply)) = exchange.answer.clone() else { return Outcome::Unknown };
    let reply = match reply {
        Ok(words) => Ok(normalized(exchange.word(0), words)),
        Err(error) => match error.split(' ').next().unwrap_or_default() {
            "UNKNOWN" => return Outcome::Unknown,
            "NOREPLICAS" | "OVERLOADED" => return Outcome::Rejected,
            code => Err(code.to_owned()),
        },
    };
    Outcome::Done { at_ms, reply }
}

/// The words of what a command does to a key, without the key. They are empty if it concerns other keys.
pub(super) fn parts<'h>(exchange: &'h Exchange, key: &str) -> Vec<&'h str> {
    match exchange.words.as_slice() {
        [name] => vec![name],
        [name, pairs @ ..] if name == "MSET" => {
            let pair = pairs.as_chunks().0.iter().find(|[named, _]| named == key);
            pair.map_or_else(Vec::new, |[_, value]| vec!["SET", value])
        }
        [name, named, rest @ ..] if named == key => {
            [name].into_iter().chain(rest).map(String::as_str).collect()
        }
        _ => Vec::new(),
    }
}

/// Checks the commands of one client, in the order in which it has sent them.
pub(super) fn check(history: &[Exchange]) -> Result<(), Violation> {
    let keys: BTreeSet<&String> = history.iter().filter_map(|exchange| exchange.words.get(1)).collect();
    let violations = keys.into_iter().filter_map(|key| check_key(history, key).err());
    violations.min_by_key(|violation| violation.checker == LATE_MERGE).map_or(Ok(()), Err)
}

fn check_key(history: &[Exchange], key: &str) -> Result<(), Violation> {
    let mut states = BTreeSet::from([State::default()]);
    let mut story = String::new();
    for (index, exchange) in history.iter().enumerate() {
        let words = parts(exchange, key);
        if words.is_empty() {
            continue;
        }
        story += &format!("\n  {exchange}");
        match outcome(exchange) {
            Outcome::Rejected => {}
            Outcome::Unknown => {
                for mut state in std::mem::take(&mut states) {
                    state.pending.push(words.clone());
                    states.insert(state);
                }
            }
            Outcome::Done { at_ms, reply } => {
                let mut replies = BTreeSet::new();
                for mut state in reachable(std::mem::take(&mut states), exchange.asked_ms, at_ms) {
                    let expected = state.key.run(&words);
                    if expected == reply {
                        states.insert(state);
                    }
                    replies.insert(expected);
                }
                if states.is_empty() {
                    let story = format!(
                        "Redis would answer the last command on {key} with one of {replies:?}{story}"
                    );
                    let is_known = may_merge_late(history.iter().take(index), key);
                    return Err(Violation::new(if is_known { LATE_MERGE } else { ONE_CLIENT }, story));
                }
            }
        }
    }
    Ok(())
}

/// Whether a write with an unknown outcome may be concurrent with another write of a key.
///
/// Every later write may have missed it, and so may the expiry of the key. It has seen all earlier writes itself, unless it is a `SET`,
/// which reads no quorum. The earlier writes that outlive a `SET` are increments and changes of the TTL.
fn may_merge_late<'h>(history: impl Iterator<Item = &'h Exchange>, key: &str) -> bool {
    let mut has_unknown_write = false;
    let mut may_expire = false;
    let mut outlives_set = false;
    for exchange in history {
        let words = parts(exchange, key);
        let outcome = outcome(exchange);
        let is_without_effect = matches!(outcome, Outcome::Rejected | Outcome::Done { reply: Err(_), .. });
        let Some(name) = words.first().filter(|name| !READS.contains(name) && !is_without_effect) else {
            continue;
        };
        let is_unknown = outcome == Outcome::Unknown;
        let is_set = matches!(*name, "SET" | "SETEX");
        if has_unknown_write || is_unknown && (may_expire || is_set && outlives_set) {
            return true;
        }
        has_unknown_write = is_unknown;
        may_expire |= *name == "PEXPIREAT" || words.contains(&"PXAT");
        outlives_set &= !is_set;
        outlives_set |= matches!(*name, "INCRBY" | "DECR" | "EXPIRE" | "PEXPIREAT" | "PERSIST");
    }
    false
}

/// The states that a command can find between two times, after any pending commands and expiries.
fn reachable(states: BTreeSet<State<'_>>, from_ms: u64, to_ms: u64) -> BTreeSet<State<'_>> {
    let has_expired = |state: &State<'_>, now_ms| state.key.expires_at_ms().is_some_and(|at| at <= now_ms);
    let mut open = Vec::from_iter(states);
    let mut found = BTreeSet::new();
    while let Some(state) = open.pop() {
        if !found.insert(state.clone()) {
            continue;
        }
        if has_expired(&state, EPOCH_MS + to_ms + CLOCK_ERROR_MS) {
            open.push(State { key: Key::default(), ..state.clone() });
        }
        for index in 0..state.pending.len() {
            let mut next = state.clone();
            // Nobody has read the reply.
            let _ = next.key.run(&next.pending.remove(index));
            // A command that changes nothing now explains more if it stays pending.
            if next.key != state.key {
                open.push(next);
            }
        }
    }
    found.retain(|state| !has_expired(state, EPOCH_MS + from_ms - CLOCK_ERROR_MS));
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The checker that rejects a history. Each line is a command and its reply, and they are 100 ms apart.
    fn rejected_by(lines: &[&str]) -> Option<&'static str> {
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        let exchange = |(line, asked_ms): (&&str, u64)| {
            let (command, reply) = line.split_once(':').unwrap();
            let is_error = [" UNKNOWN", " NOREPLICAS", " WRONGTYPE"].contains(&reply);
            let reply = if is_error { Err(reply.trim().to_owned()) } else { Ok(words(reply)) };
            let answer = Some((asked_ms + 1, reply));
            Exchange { words: words(command), asked_ms, answer, ..Exchange::default() }
        };
        let history: Vec<Exchange> = lines.iter().zip((0..).step_by(100)).map(exchange).collect();
        check(&history).err().map(|violation| violation.checker)
    }

    #[test]
    fn acknowledged_command_runs_in_its_turn_and_rejected_one_never() {
        assert_eq!(rejected_by(&["INCRBY k 100: 100", "MSET j 1 k 5: OK", "GET k: 5"]), None);
        assert_eq!(rejected_by(&["INCRBY k 100: 100", "SET k 5: OK", "GET k: 105"]), Some(ONE_CLIENT));
        assert_eq!(rejected_by(&["SET k 5: NOREPLICAS", "GET k: 5"]), Some(ONE_CLIENT));
        assert_eq!(rejected_by(&["SADD k a: 1", "GET k: WRONGTYPE", "FLUSHDB: OK", "SCARD k: 0"]), None);
        assert_eq!(rejected_by(&["SETEX k 1000 5: OK", "SET k 6: OK", "TTL k: 999"]), Some(ONE_CLIENT));
    }

    #[test]
    fn unknown_command_runs_later_at_most_once() {
        assert_eq!(rejected_by(&["DECR k: UNKNOWN", "GET k:", "SET k 5: OK", "GET k: 4"]), None);
        assert_eq!(rejected_by(&["DECR k: UNKNOWN", "GET k: -1", "GET k: -2"]), Some(ONE_CLIENT));
        assert_eq!(rejected_by(&["DECR k: UNKNOWN", "GET k: -1", "GET k:"]), Some(ONE_CLIENT));
    }

    #[test]
    fn key_expires_at_its_time() {
        let set = &format!("SET k 5 PXAT {}: OK", EPOCH_MS + 150);
        assert_eq!(rejected_by(&[set, "GET k: 5", "GET k:"]), None);
        assert_eq!(rejected_by(&[set, "GET k:"]), Some(ONE_CLIENT));
        assert_eq!(rejected_by(&[set, "GET k: 5", "GET k: 5"]), Some(ONE_CLIENT));
    }

    #[test]
    fn late_merge_is_a_violation_that_hides_no_other() {
        let late = ["SET a 5: UNKNOWN", "INCRBY a 1: 1", "GET a: 6"];
        assert_eq!(rejected_by(&late), Some(LATE_MERGE));
        assert_eq!(rejected_by(&["INCRBY a 100: 100", "SET a 5: UNKNOWN", "GET a: 105"]), Some(LATE_MERGE));
        assert_eq!(rejected_by(&[&late[..], &["GET b: 1"]].concat()), Some(ONE_CLIENT));
    }
}
