//! Linearizability of two databases that clients address by number. The model is two maps, which `SWAPDB` exchanges at one instant.
//!
//! `FLUSHDB` deletes page by page, so it counts as one deletion for each key, each at its own instant within the command.
//! A command with an unknown outcome may take effect at any later time, in the map that has its number then, or never.

use std::collections::{BTreeMap, BTreeSet};

use super::model::Step;
use super::search::{Call, Effect, Verdict, search_calls};

/// How many attempts to place a command one history may cost.
const STEPS_MAX: u64 = 3_000_000;

/// One of the two numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Database {
    First,
    Second,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Command<'h> {
    /// No other command writes this value.
    Set {
        database: Database,
        key: &'h str,
        value: &'h str,
    },
    Get {
        database: Database,
        key: &'h str,
        found: Option<&'h str>,
    },
    Flush(Database),
    Swap,
}

/// A command that was not rejected. A read without a reply is none.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sent<'h> {
    /// Its place in the history that it is from.
    pub(crate) place: usize,
    pub(crate) start_ms: u64,
    /// `None` if its outcome is unknown.
    pub(crate) end_ms: Option<u64>,
    pub(crate) command: Command<'h>,
}

/// Decides a history, whose commands are in the order of their starts. Both databases begin empty.
pub(crate) fn check(history: &[Sent<'_>]) -> Verdict {
    let mut keys = BTreeSet::new();
    let mut first_seen_ms = BTreeMap::new();
    for sent in history {
        if let Command::Set { key, .. } | Command::Get { key, .. } = sent.command {
            keys.insert(key);
        }
        if let (Command::Get { found: Some(value), .. }, Some(end_ms)) = (sent.command, sent.end_ms) {
            let seen_ms = first_seen_ms.entry(value).or_insert(end_ms);
            *seen_ms = end_ms.min(*seen_ms);
        }
    }
    let on_key = |database, key: &str, step| {
        let rank = keys.iter().position(|known| *known == key).expect("each key was collected");
        Effect::OnKey(if database == Database::First { rank } else { keys.len() + rank }, step)
    };
    let mut calls: Vec<Call<'_>> = Vec::new();
    for &Sent { place, start_ms, mut end_ms, command } in history {
        let effects = match command {
            Command::Set { database, key, value } => {
                // Each open call multiplies the search. A write took effect before its value was read, and may not have otherwise.
                end_ms = end_ms.or(first_seen_ms.get(value).map(|seen_ms| start_ms.max(*seen_ms)));
                Vec::from_iter(end_ms.map(|_| on_key(database, key, Step::Write(value))))
            }
            Command::Get { database, key, found } => vec![on_key(database, key, Step::Read(found))],
            Command::Flush(database) => {
                keys.iter().map(|key| on_key(database, key, Step::Delete { is_done: None })).collect()
            }
            Command::Swap => vec![Effect::Swap],
        };
        for effect in effects {
            // Open calls with one effect can stand in for each other, so it is enough to try them in the order of their starts.
            let is_twin = |earlier: &Call<'_>| earlier.end_ms.is_none() && earlier.effect == effect;
            let predecessor = if end_ms.is_none() { calls.iter().rposition(is_twin) } else { None };
            calls.push(Call { place, start_ms, end_ms, effect, predecessor });
        }
    }
    search_calls(&calls, 2 * keys.len(), STEPS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each command is `START END NAME [DATABASE [KEY [VALUE]]]`. The end `?` is an unknown outcome.
    fn is_linearizable(commands: &str) -> bool {
        let sent = commands.split(", ").enumerate().map(|(place, line)| {
            let words = Vec::from_iter(line.split(' '));
            let database = if words.get(3) == Some(&"0") { Database::First } else { Database::Second };
            let command = match words[2] {
                "set" => Command::Set { database, key: words[4], value: words[5] },
                "get" => Command::Get { database, key: words[4], found: words.get(5).copied() },
                "flush" => Command::Flush(database),
                _ => Command::Swap,
            };
            Sent { place, start_ms: words[0].parse().unwrap(), end_ms: words[1].parse().ok(), command }
        });
        let verdict = check(&Vec::from_iter(sent));
        assert_ne!(verdict, Verdict::Undecided);
        verdict == Verdict::Linearizable
    }

    /// Each case has a beginning, an end that Redis could give, and a falsified end.
    #[test]
    fn true_histories_pass_and_falsified_ones_do_not() {
        for (beginning, right, wrong) in [
            // A node still uses the former numbers.
            ("3 4 swap", "5 6 get 0 k new", "5 6 get 0 k old"),
            ("3 4 swap, 5 6 flush 1", "7 8 get 0 k new, 7 8 get 1 k", "7 8 get 0 k, 7 8 get 1 k old"),
            ("3 4 swap, 5 6 set 1 k x", "7 8 get 1 k x", "7 8 get 0 k x"),
            // Two nodes differ during the swap, for one key or for two.
            ("3 20 swap", "5 6 get 0 k old, 7 8 get 0 k new", "5 6 get 0 k new, 7 8 get 0 k old"),
            ("1 2 set 0 j x, 3 20 swap, 5 6 get 0 k new", "7 8 get 1 j x", "7 8 get 0 j x"),
            // Of two concurrent swaps, one is lost.
            ("3 6 swap, 4 5 swap", "7 8 get 0 k old", "7 8 get 0 k new"),
            // An unknown outcome takes effect late, but once.
            ("3 ? swap, 5 6 get 0 k old, 7 8 get 0 k new", "9 10 get 0 k new", "9 10 get 0 k old"),
            ("3 ? swap, 4 ? swap, 5 6 get 0 k new, 7 8 get 0 k old", "9 10 get 1 k new", "9 10 get 1 k old"),
            ("3 ? flush 0, 5 6 swap", "7 8 get 0 k, 7 8 get 1 k old", "7 8 get 0 k, 7 8 get 1 k"),
            ("3 ? set 0 k x, 5 6 get 0 k old", "7 8 get 0 k x", "7 8 get 1 k x"),
            ("3 4 swap", "5 ? set 0 k x, 6 7 get 0 k x", "5 6 get 0 k x, 7 ? set 0 k x"),
            // A flush is no snapshot, but ends with its reply.
            ("1 2 set 0 j x, 3 9 flush 0, 4 5 get 0 k", "6 7 get 0 j x", "10 11 get 0 j x"),
            // A slow flush goes on in a bucket that has got the other number.
            ("3 20 flush 0, 4 5 swap, 6 7 set 1 k x", "21 22 get 1 k x", "21 22 get 1 k"),
        ] {
            let history = |end| format!("1 2 set 0 k old, 1 2 set 1 k new, {beginning}, {end}");
            assert!(is_linearizable(&history(right)), "{beginning}, {right}");
            assert!(!is_linearizable(&history(wrong)), "{beginning}, {wrong}");
        }
    }
}
