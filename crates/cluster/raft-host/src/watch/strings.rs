//! Rebuilds the values that strings with pages had at earlier revisions.
//!
//! The log contains only the edits of such a string. Edits are XORs, so their order does not matter: an old value is the XOR of all later
//! edits with the stored string, or with the before-image that precedes its deletion or replacement.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use slipring_model::{Error, ErrorKind};
use slipring_raft::{Entry, Log};
use slipring_replica::changes::{self, Changed};
use slipring_service::Cell;
use slipring_service::keyspace::xor_into;
use tokio::time::sleep;

use super::entries::{REST, changes_of, entries_from, no_leader};
use crate::shard::Shard;

/// Values by the names of their headers.
type Strings<'e> = BTreeMap<&'e [u8], Vec<u8>>;

/// The search for the values of some strings before an entry.
#[derive(Default)]
struct Rewind<'e> {
    /// The XOR of the edits that the search has passed.
    open: Strings<'e>,
    found: Strings<'e>,
    /// The index of the next entry.
    next: u64,
}

/// The values that some changes among consecutive entries give to strings with pages, by their revisions.
pub(super) async fn values(
    shard: &Shard,
    entries: &[Entry],
    selected: &[(Changed<'_>, u64)],
) -> Result<BTreeMap<u64, Bytes>, Error> {
    let paged = || selected.iter().filter(|(change, _)| change.paged_string().is_some());
    let mut values: BTreeMap<u64, Bytes> = paged().map(|(_, revision)| (*revision, Bytes::new())).collect();
    let Some(last) = values.keys().next_back().copied() else { return Ok(values) };
    let names: BTreeSet<&[u8]> = paged().map(|(change, _)| change.name).collect();
    let history: Vec<_> = entries
        .iter()
        .flat_map(|entry| changes::with_revisions(changes_of(entry), entry.totals.revision))
        .filter(|(change, revision)| *revision <= last && change.is_visible() && names.contains(change.name))
        .collect();
    let mut strings = Rewind::before(&history).run(shard, entries).await?;
    for (change, revision) in history {
        let string = strings.entry(change.name).or_default();
        if let Some(paged) = change.paged_string() {
            string.truncate(paged.previous_length);
            string.resize(paged.length, 0);
            paged.toggle_edits(string);
        } else {
            let cell = change.record.and_then(|record| Cell::decode(record).ok()).unwrap_or_default();
            *string = cell.value(0).map(|value| value.bytes.into_owned()).unwrap_or_default();
        }
        if let Some(value) = values.get_mut(&revision) {
            *value = Bytes::copy_from_slice(string);
        }
    }
    Ok(values)
}

impl<'e> Rewind<'e> {
    /// Searches for the strings whose first change is an edit.
    fn before(history: &[(Changed<'e>, u64)]) -> Self {
        let mut rewind = Self::default();
        let mut seen = BTreeSet::new();
        for (change, _) in history {
            if seen.insert(change.name)
                && let Some(string) = change.continued_string()
            {
                rewind.open.insert(change.name, vec![0; string.previous_length]);
            }
        }
        rewind
    }

    /// Returns the values before the first of `entries`.
    async fn run(mut self, shard: &Shard, entries: &[Entry]) -> Result<Strings<'e>, Error> {
        let first = entries.first().map_or(0, |entry| entry.id.index);
        self.next = shard.with(|replica, _| Ok(start_of_images(replica.raft.log(), first)))?;
        while !self.open.is_empty() {
            self.pass_next_entries(shard)?;
            if !self.open.is_empty() {
                sleep(REST).await;
            }
        }
        Ok(self.found)
    }

    fn pass_next_entries(&mut self, shard: &Shard) -> Result<(), Error> {
        // The records belong to the last applied entry only while the replica stays locked.
        shard.with(|replica, ctx| {
            let first = self.next;
            if first <= replica.raft.log().base().index {
                return Err(gone(shard));
            }
            self.pass(shard, &entries_from(replica, ctx, first))?;
            let is_at_end = self.next == replica.raft.applied().0.index + 1;
            if !replica.is_readable() || !is_at_end && self.next == first {
                return Err(no_leader());
            }
            while is_at_end && let Some(name) = self.open.keys().next().copied() {
                let has_successor = replica.raft.log().voters().members.len() > 1;
                let stored = match ctx.bucket.whole_string(name) {
                    // A leader with damage hands the lead over.
                    Err(_) if has_successor => return Err(no_leader()),
                    stored => stored?.ok_or_else(|| gone(shard))?,
                };
                self.complete(name, &stored);
            }
            Ok(())
        })
    }

    fn pass(&mut self, shard: &Shard, entries: &[Entry]) -> Result<(), Error> {
        for entry in entries {
            for (name, image) in changes::before_images(changes_of(entry)) {
                self.complete(name, image);
            }
            for change in changes::each(changes_of(entry)).filter(Changed::is_visible) {
                if let Some(edits) = self.open.get_mut(change.name) {
                    change.continued_string().ok_or_else(|| gone(shard))?.toggle_edits(edits);
                }
            }
            self.next = entry.id.index + 1;
        }
        Ok(())
    }

    /// Takes the value of a string after the entries that the search has passed.
    fn complete(&mut self, name: &[u8], value: &[u8]) {
        if let Some((name, mut string)) = self.open.remove_entry(name) {
            xor_into(&mut string, value);
            self.found.insert(name, string);
        }
    }
}

/// The first index that may contain before-images for an entry. They take no revisions.
fn start_of_images(log: &Log, mut index: u64) -> u64 {
    let revision = |index| log.at(index).map(|(_, totals)| totals.revision);
    while index > log.base().index + 1 && revision(index - 1) == revision(index - 2) {
        index -= 1;
    }
    index
}

fn gone(shard: &Shard) -> Error {
    shard.host.metrics.watches_gone.inc();
    let message = "the earlier values of a long string have left the log; read the keys again, and watch from the current revision";
    Error::new(ErrorKind::Conflict, message)
}
