//! The records of a backup or a conversion, as changes of a shard.

use slipring_model::{Error, Position, record_name};
use slipring_service::keyspace::{Home, KeyCopy, OWN_RECORD_KEY};
use slipring_service::{Cell, SavedRecord};

use super::{ADDRESS, Proposal, Purpose, Transaction};
use crate::bucket::records::load::{Author, Loaded, keys_of};
use crate::bucket::records::partition::{Partition, decode};

impl Proposal<'_> {
    /// Raises the shard's revision to at least `revision`. Returns `false` if that must wait for a proposal that has no changes yet.
    ///
    /// Values may contain revisions of the saved shard, such as fencing tokens. Later revisions must be higher.
    pub fn pass_revision(&mut self, revision: u64) -> bool {
        // The changes of an entry have consecutive revisions.
        if self.revision() < revision && self.writes.bytes() == 0 {
            self.partition.counter = revision + 1;
            self.writes.add_blank();
        }
        self.revision() >= revision
    }

    /// Writes all of `records`, or none. Each cell follows its header. The bucket's own record has no header, and comes alone.
    ///
    /// # Errors
    /// A record is invalid or damaged, or there is no room.
    pub fn restore(&mut self, records: &[SavedRecord]) -> Result<(), Error> {
        let keys = match records {
            [only] if record_name::split(&only.name) == (OWN_RECORD_KEY, Some(&[])) => vec![records],
            _ => keys_of(records, slipring_model::limits::TRANSACTION_BYTES_MAX)?,
        };
        let stamp = self.stamp();
        let stamp = &|_: &Partition, _: &Cell<'_>| stamp;
        let author = Author { address: ADDRESS, stamp, now_ms: self.context.now_ms, has_members: false };
        // A key or an object that exists keeps its cells, so what a flush or an expiry has left of it must go first.
        for SavedRecord { name, .. } in keys.iter().filter_map(|key| key.first()) {
            let owner = if record_name::is_of_object(name) { self.owner_of(name)? } else { None };
            self.expire(owner.as_ref().unwrap_or(name))?;
        }
        // An object may precede its key, so the check for orphans must run before the records are written.
        self.release_orphans();
        self.purpose = Purpose::Write;
        self.transact(|transaction| {
            keys.into_iter().try_for_each(|key| restore_key(transaction, key, &author))
        })
    }

    /// Replaces a key, or some of its cells, in the target of a conversion. Returns `false` if `key` continues a key that is gone.
    ///
    /// # Errors
    /// A record is damaged, or there is no room. Some cells may be removed.
    pub fn overwrite(&mut self, key: &KeyCopy) -> Result<bool, Error> {
        let now_ms = self.context.now_ms;
        let stamp = self.stamp();
        let stamp = &|_: &Partition, _: &Cell<'_>| stamp;
        let author = Author { address: ADDRESS, stamp, now_ms, has_members: false };
        let home = self.peek(&key.header.name, Home::in_record)?;
        // A shard needs no tombstones, so it removes these records itself.
        for SavedRecord { name, .. } in key.records().filter(|record| !record.is_live(now_ms)) {
            if decode(self.load(Position::of(name), name)?.as_deref())?.has_value() {
                self.remove(Position::of(name), name)?;
            }
        }
        self.doubted_objects.extend(home.map(|home| home.object));
        self.transact(|transaction| {
            let stored =
                key.records().map(|record| transaction.read(&record.name)).collect::<Result<_, _>>()?;
            let revision = transaction.partition.counter;
            let Some(loaded) = transaction.partition.overwrite(key, stored, &author)? else {
                return Ok(false);
            };
            put_loaded(transaction, loaded, revision).map(|()| true)
        })
    }
}

fn restore_key(
    transaction: &mut Transaction<'_>,
    key: &[SavedRecord],
    author: &Author<'_>,
) -> Result<(), Error> {
    let stored = key.iter().map(|record| transaction.read(&record.name)).collect::<Result<_, _>>()?;
    let revision = transaction.partition.counter;
    let loaded = transaction.partition.load(key, stored, author)?;
    put_loaded(transaction, loaded, revision)
}

/// Adds the records that were made after a revision.
fn put_loaded(
    transaction: &mut Transaction<'_>,
    loaded: Vec<Loaded>,
    mut revision: u64,
) -> Result<(), Error> {
    for Loaded { name, record, difference } in loaded {
        let Some(difference) = difference else { continue };
        transaction.put(&name, record.as_deref(), &difference)?;
        revision += 1;
    }
    // A record with several writes has taken a revision for each.
    for _ in revision..transaction.partition.counter {
        transaction.writes.add_blank();
    }
    Ok(())
}
