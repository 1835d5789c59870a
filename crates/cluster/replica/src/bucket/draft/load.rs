//! The records of a backup, as changes of a shard.

use slipring_model::{Error, Position, record_name};
use slipring_service::keyspace::OWN_RECORD_KEY;
use slipring_service::{Cell, SavedRecord};

use super::{Draft, Purpose, address};
use crate::bucket::changes::BLANK;
use crate::bucket::load::{Author, Loaded, keys_of};
use crate::bucket::partition::Partition;

impl Draft<'_> {
    /// Raises the revision above another one. Returns `false` if that needs a draft without changes.
    ///
    /// Values may contain revisions of the saved shard, such as fencing tokens. Later ones must be higher.
    pub fn pass_revision(&mut self, revision: u64) -> bool {
        // The changes of an entry have consecutive revisions.
        if self.revision() < revision && self.made.changes.is_empty() {
            self.partition.counter = revision + 1;
            self.made.changes.push(BLANK);
        }
        self.revision() >= revision
    }

    /// Writes all of some records, or none. Each cell follows its header. The bucket's own record has none, and comes alone.
    ///
    /// # Errors
    /// A record is invalid or damaged, or there is no room.
    pub fn restore(&mut self, records: &[SavedRecord]) -> Result<(), Error> {
        let keys = match records {
            [only] if record_name::split(&only.name) == (OWN_RECORD_KEY, Some(&[])) => vec![records],
            _ => keys_of(records)?,
        };
        let mark = self.mark();
        let restored = keys.into_iter().try_for_each(|key| self.restore_key(key));
        self.purpose = Purpose::Write;
        self.end_request(mark, restored)
    }

    fn restore_key(&mut self, key: &[SavedRecord]) -> Result<(), Error> {
        let read = |record: &SavedRecord| self.current(Position::of(&record.name), &record.name);
        let (stored, stamp) = (key.iter().map(read).collect::<Result<_, _>>()?, self.stamp());
        let (address, stamp) = (&address(), &|_: &Partition, _: &Cell<'_>| stamp);
        let author = Author { address, stamp, now_ms: self.context.now_ms, has_members: false };
        let (before, mut count) = (self.revision(), 0);
        for Loaded { name, record, difference } in self.partition.load(key, stored, &author)? {
            let Some(difference) = difference else { continue };
            self.add_demand(&name, record.as_deref(), &difference)?;
            self.push(&name, record.as_deref(), &difference);
            count += 1;
        }
        // A record with several writes has taken a revision for each.
        self.made.changes.extend((before + count..self.revision()).map(|_| BLANK));
        Ok(())
    }
}
