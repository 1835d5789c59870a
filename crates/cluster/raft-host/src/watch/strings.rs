//! Rebuilds the values that strings with pages had at earlier revisions.
//!
//! The log contains only the edits of such a string. Edits are XORs, so their order does not matter: an old value is the XOR of all later
//! edits with the stored string, or with the before-image that precedes its deletion or replacement. The search follows
//! the *owner* of a string's pages, which is an object that stays the same through a `RENAME`, or else the key.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use slipring_model::{Error, ErrorKind, Position};
use slipring_raft::{Entry, Log};
use slipring_replica::changes::{self, Changed};
use slipring_service::Cell;
use slipring_service::keyspace::{PagedString, xor_into};
use tokio::time::sleep;

use super::entries::{REST, changes_of, entries_from, no_leader};
use crate::shard::Shard;

/// Values by the names of their owners.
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
    let owners: BTreeSet<&[u8]> = paged().map(|(change, _)| owner_of(change)).collect();
    let history: Vec<_> = entries
        .iter()
        .flat_map(|entry| changes::with_revisions(changes_of(entry), entry.totals.revision))
        .filter(|(change, revision)| {
            *revision <= last && change.is_visible() && owners.contains(owner_of(change))
        })
        .filter(|(change, _)| change.changes_key() || change.piece().is_some())
        .collect();
    let mut strings = Rewind::before(&history).run(shard, entries).await?;
    for (change, revision) in history {
        let string = strings.entry(owner_of(&change)).or_default();
        if let Some((_, piece)) = change.piece() {
            piece.clone_into(string);
        } else if let Some(paged) = change.paged_string() {
            string.truncate(bytes_before(&paged));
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

/// The owner of the string that a change concerns.
fn owner_of<'e>(change: &Changed<'e>) -> &'e [u8] {
    match change.paged_string() {
        Some(string) => string.owner(change.name),
        None => change.piece().map_or(change.name, |(owner, _)| owner),
    }
}

/// The length of the value to which the edits of a header apply. The piece of a new string precedes its header.
fn bytes_before(string: &PagedString<'_>) -> usize {
    if string.is_one_piece { string.length } else { string.previous_length }
}

impl<'e> Rewind<'e> {
    /// Searches for the strings whose first change needs an earlier value.
    fn before(history: &[(Changed<'e>, u64)]) -> Self {
        let mut rewind = Self::default();
        let mut seen = BTreeSet::new();
        for (change, _) in history {
            if seen.insert(owner_of(change))
                && let Some(length @ 1..) = change.paged_string().as_ref().map(bytes_before)
            {
                rewind.open.insert(owner_of(change), vec![0; length]);
            }
        }
        rewind
    }

    /// Returns the values before the first of `entries`.
    async fn run(mut self, shard: &Shard, entries: &[Entry]) -> Result<Strings<'e>, Error> {
        let first = entries.first().map_or(0, |entry| entry.id.index);
        self.next = shard.with(|replica, _| Ok(start_of_images(replica.raft.log(), first)))?;
        let mut searches = vec![(shard, self)];
        let mut found = Strings::new();
        while let Some((shard, mut search)) = searches.pop() {
            while !search.open.is_empty() {
                if let Some(next) = search.pass_next_entries(shard)? {
                    // The stored strings belong to the halves now, whose logs have the later edits.
                    for half in shard.halves() {
                        let range = half.id.range();
                        let open =
                            search.open.extract_if(.., |owner, _| range.contains(&Position::of(owner)));
                        searches.push((half, Self { open: open.collect(), found: Strings::new(), next }));
                    }
                    if !search.open.is_empty() {
                        return Err(no_leader());
                    }
                } else if !search.open.is_empty() {
                    sleep(REST).await;
                }
            }
            found.append(&mut search.found);
        }
        Ok(found)
    }

    /// Returns the first index of the halves, if it has passed all entries of a shard that has split.
    fn pass_next_entries(&mut self, shard: &Shard) -> Result<Option<u64>, Error> {
        // The records belong to the last applied entry only while the replica stays locked.
        shard.with(|replica, ctx| {
            let first = self.next;
            if first <= replica.raft.log().base().index {
                return Err(gone(shard));
            }
            self.pass(shard, &entries_from(replica, ctx, first))?;
            let is_at_end = self.next == replica.raft.applied().0.index + 1;
            if !is_at_end && self.next == first {
                return Err(no_leader());
            }
            if let Some(inheritance) = &replica.inheritance {
                return Ok(is_at_end.then(|| inheritance.last_mark().index + 1));
            }
            if !replica.is_readable() {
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
            Ok(None)
        })
    }

    fn pass(&mut self, shard: &Shard, entries: &[Entry]) -> Result<(), Error> {
        for entry in entries {
            for (name, image) in changes::before_images(changes_of(entry)) {
                self.complete(name, image);
            }
            for change in changes::each(changes_of(entry)).filter(Changed::changes_key) {
                let string = change.paged_string();
                let continues_key =
                    string.is_some_and(|string| string.object.is_none() && bytes_before(&string) > 0);
                if !continues_key && self.open.contains_key(change.name) {
                    return Err(gone(shard));
                }
                if let Some((string, edits)) = string.zip(self.open.get_mut(owner_of(&change))) {
                    string.toggle_edits(edits);
                }
            }
            self.next = entry.id.index + 1;
        }
        Ok(())
    }

    /// Completes the search for a string, given its value after the entries that the search has passed.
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
