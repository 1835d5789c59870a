//! The slow log: the latest slow commands, for SLOWLOG GET.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::clients::{Client, SHORT_NAME_BYTES};
use crate::spec::Spec;
use crate::spec::flags::SECRET;

/// The most arguments of an entry, and the most bytes of each.
const ARGUMENTS_MAX: usize = 32;
const ARGUMENT_BYTES_MAX: usize = 128;
/// The highest number of entries, as one may use 5 kB.
const ENTRIES_MAX: usize = 1_024;

#[derive(Default)]
pub(crate) struct SlowLog(Mutex<Log>);

#[derive(Default)]
struct Log {
    /// The number of the next entry. A reset does not change it.
    next: u64,
    /// The latest entry is the first.
    entries: VecDeque<Entry>,
}

/// A command in the slow log.
#[derive(Clone, Serialize, Deserialize)]
pub struct Entry {
    pub(crate) number: u64,
    /// Seconds since the Unix epoch.
    pub at: u64,
    /// The duration of the command.
    pub took: Duration,
    /// The shortened words, without passwords.
    pub arguments: Vec<Vec<u8>>,
    /// The address of the client.
    pub address: String,
    /// The name that the client has set.
    pub client_name: Bytes,
}

impl Entry {
    pub(crate) fn new((spec, command): (&Spec, &[Bytes]), took: Duration, client: &Client, at: u64) -> Self {
        Self {
            number: 0,
            at,
            took,
            arguments: if has_secret(spec, command) { hidden(command) } else { shortened(command) },
            address: client.ends.peer.clone(),
            client_name: client.label().name.iter().take(SHORT_NAME_BYTES).copied().collect(),
        }
    }
}

/// The name of a command without its arguments, which may contain a password.
fn hidden(command: &[Bytes]) -> Vec<Vec<u8>> {
    let rest = command.iter().skip(1).take(ARGUMENTS_MAX).map(|_| b"(redacted)".to_vec());
    command.first().map(|name| name.to_vec()).into_iter().chain(rest).collect()
}

/// The first arguments of a command, and the number of omitted ones.
fn shortened(command: &[Bytes]) -> Vec<Vec<u8>> {
    let shown = if command.len() > ARGUMENTS_MAX { ARGUMENTS_MAX - 1 } else { command.len() };
    let rest = command.len() - shown;
    let more = (rest > 0).then(|| format!("... ({rest} more arguments)").into_bytes());
    command.iter().take(shown).map(|argument| beginning(argument)).chain(more).collect()
}

fn beginning(argument: &[u8]) -> Vec<u8> {
    match argument.split_at_checked(ARGUMENT_BYTES_MAX) {
        Some((start, rest)) if !rest.is_empty() => {
            [start, format!("... ({} more bytes)", rest.len()).as_bytes()].concat()
        }
        _ => argument.to_vec(),
    }
}

impl SlowLog {
    /// Adds an entry. Drops the oldest ones above `most` entries.
    pub(crate) fn push(&self, entry: Entry, most: usize) {
        let mut log = self.0.lock();
        let number = log.next;
        log.next += 1;
        log.entries.push_front(Entry { number, ..entry });
        log.entries.truncate(most.min(ENTRIES_MAX));
    }

    /// The latest entries, newest first.
    pub(crate) fn latest(&self, count: usize) -> Vec<Entry> {
        self.0.lock().entries.iter().take(count).cloned().collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.lock().entries.len()
    }

    pub(crate) fn clear(&self) {
        self.0.lock().entries.clear();
    }
}

fn has_secret(spec: &Spec, command: &[Bytes]) -> bool {
    let sets_password = || command.iter().any(|word| word.eq_ignore_ascii_case(b"requirepass"));
    spec.has(SECRET) || spec.name == "config|set" && sets_password()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry() -> Entry {
        let (address, client_name) = Default::default();
        Entry { number: 0, at: 0, took: Duration::ZERO, arguments: Vec::new(), address, client_name }
    }

    #[test]
    fn log_keeps_the_latest_entries_and_their_numbers() {
        let log = SlowLog::default();
        (0..5).for_each(|_| log.push(entry(), 3));
        let numbers = |count| log.latest(count).iter().map(|entry| entry.number).collect::<Vec<_>>();
        assert_eq!((numbers(9), numbers(2), log.len()), (vec![4, 3, 2], vec![4, 3], 3));
        log.clear();
        log.push(entry(), 3);
        assert_eq!(numbers(9), [5]);
        log.push(entry(), 0);
        assert_eq!(log.len(), 0);
    }

    #[test]
    fn long_command_is_shortened() {
        let command = |arguments: usize, bytes: usize| -> Vec<Bytes> {
            (0..arguments).map(|_| Bytes::from(vec![b'a'; bytes])).collect()
        };
        let last = |arguments, bytes| {
            let shown = shortened(&command(arguments, bytes));
            (shown.len(), String::from_utf8(shown.last().expect("some").clone()).expect("text"))
        };
        assert_eq!(last(32, 1), (32, "a".to_owned()));
        assert_eq!(last(33, 1), (32, "... (2 more arguments)".to_owned()));
        assert_eq!(last(1, 128).1, "a".repeat(128));
        assert_eq!(last(1, 129).1, format!("{}... (1 more bytes)", "a".repeat(128)));
    }
}
