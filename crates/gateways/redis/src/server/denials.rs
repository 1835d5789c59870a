//! Denied commands and failed logins, for ACL LOG.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;

/// The most entries.
const ENTRIES_MAX: usize = 128;
/// Equal denials within this time are one entry.
const SPAN_MS: u64 = 60_000;
/// The most bytes of an object that are kept.
const OBJECT_BYTES_MAX: usize = 256;
/// The longest line of a client, which contains names of its choice.
const CLIENT_BYTES_MAX: usize = 4096;

/// The reason for a denial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reason {
    Command,
    Key,
    Channel,
    Login,
}

impl Reason {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Command => "command",
            Self::Key => "key",
            Self::Channel => "channel",
            Self::Login => "auth",
        }
    }
}

/// One entry.
#[derive(Clone, Debug)]
pub(crate) struct Denial {
    pub(crate) id: u64,
    pub(crate) count: u64,
    pub(crate) reason: Reason,
    /// The name of the command, the key or the channel.
    pub(crate) object: Vec<u8>,
    pub(crate) user: String,
    /// Whether the command was sent between MULTI and EXEC.
    pub(crate) is_queued: bool,
    /// The latest client, as in CLIENT LIST.
    pub(crate) client: String,
    pub(crate) created_ms: u64,
    pub(crate) updated_ms: u64,
}

impl Denial {
    pub(crate) fn new(
        (reason, mut object): (Reason, Vec<u8>),
        user: &str,
        is_queued: bool,
        client: String,
    ) -> Self {
        object.truncate(OBJECT_BYTES_MAX);
        let user = user.chars().take(OBJECT_BYTES_MAX).collect();
        let client = client.chars().take(CLIENT_BYTES_MAX).collect();
        Self { id: 0, count: 1, reason, object, user, is_queued, client, created_ms: 0, updated_ms: 0 }
    }

    fn is_like(&self, other: &Self) -> bool {
        (self.reason, &self.object, &self.user, self.is_queued)
            == (other.reason, &other.object, &other.user, other.is_queued)
    }
}

/// The denials of a node.
#[derive(Default)]
pub(crate) struct Denials(Mutex<DenialLog>);

#[derive(Default)]
struct DenialLog {
    next_id: u64,
    /// The latest denials, the newest first.
    entries: VecDeque<Denial>,
    totals: BTreeMap<Reason, u64>,
}

impl Denials {
    pub(crate) fn add(&self, denial: Denial, now_ms: u64) {
        let DenialLog { next_id, entries, totals } = &mut *self.0.lock();
        *totals.entry(denial.reason).or_default() += 1;
        let is_recent =
            |known: &Denial| now_ms.saturating_sub(known.updated_ms) < SPAN_MS && known.is_like(&denial);
        let known = entries.iter().position(is_recent).and_then(|at| entries.remove(at));
        let entry = match known {
            Some(known) => {
                Denial { count: known.count + 1, updated_ms: now_ms, client: denial.client, ..known }
            }
            None => {
                *next_id += 1;
                Denial { id: *next_id - 1, created_ms: now_ms, updated_ms: now_ms, ..denial }
            }
        };
        entries.push_front(entry);
        entries.truncate(ENTRIES_MAX);
    }

    pub(crate) fn latest(&self, count: usize) -> Vec<Denial> {
        self.0.lock().entries.iter().take(count).cloned().collect()
    }

    /// The number of denials since the start of the node.
    pub(crate) fn total(&self, reason: Reason) -> u64 {
        self.0.lock().totals.get(&reason).copied().unwrap_or(0)
    }

    pub(crate) fn clear(&self) {
        self.0.lock().entries.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_denials_are_one_entry_for_a_minute() {
        let denials = Denials::default();
        let denial = |object: &[u8]| Denial::new((Reason::Key, object.to_vec()), "ada", false, String::new());
        for at_ms in [1, 2, SPAN_MS + 1, 3 * SPAN_MS] {
            denials.add(denial(b"a"), at_ms);
        }
        denials.add(denial(b"b"), 3 * SPAN_MS);
        let seen: Vec<_> =
            denials.latest(9).into_iter().map(|entry| (entry.object, entry.count, entry.id)).collect();
        assert_eq!(seen, [(b"b".to_vec(), 1, 2), (b"a".to_vec(), 1, 1), (b"a".to_vec(), 3, 0)]);
        assert_eq!([Reason::Key, Reason::Login].map(|reason| denials.total(reason)), [5, 0]);
        (0..300).for_each(|number: u32| denials.add(denial(&number.to_le_bytes()), 0));
        assert_eq!(denials.latest(999).len(), ENTRIES_MAX);
    }
}
