//! A group's part of a node's database: its log, its vote and its state.
//!
//! Invariant: a vote and an entry are on disk before any other member learns of them.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use bytes::Bytes;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, TableError};
use serde::Serialize;
use serde::de::DeserializeOwned;
use slipring_model::planted;
use slipring_tasks::block_in_place;

use crate::engine::encoding::{decode_record, encode};
use crate::engine::machine::Machine;
use crate::engine::types::{Entry, LogId, Types, Vote};

const VOTE: &str = "vote";
const COMMITTED: &str = "committed";
const PURGED: &str = "purged";

type Entries<'t> = redb::Table<'t, u64, &'static [u8]>;
type Records<'t> = redb::Table<'t, &'static str, &'static [u8]>;

/// A group's part of a node's database. Clones are handles on the same one.
#[derive(Clone)]
pub struct Store {
    database: Arc<Database>,
    group: Arc<str>,
    entries: Arc<str>,
    records: Arc<str>,
}

impl Store {
    /// The part of the group with this name. Two groups of a database have two names.
    #[must_use]
    pub fn new(database: Arc<Database>, group: &str) -> Self {
        let table = |content: &str| format!("{group} group {content}").into();
        Self { database, group: group.into(), entries: table("entries"), records: table("state") }
    }

    /// The group's name.
    #[must_use]
    pub fn group(&self) -> &str {
        &self.group
    }

    fn entries_table(&self) -> TableDefinition<'_, u64, &'static [u8]> {
        TableDefinition::new(&self.entries)
    }

    fn records_table(&self) -> TableDefinition<'_, &'static str, &'static [u8]> {
        TableDefinition::new(&self.records)
    }

    /// Reads a record; `None` if it was never written.
    pub(crate) fn get<T: DeserializeOwned>(&self, name: &str) -> io::Result<Option<T>> {
        let transaction = self.database.begin_read().map_err(io::Error::other)?;
        let table = match transaction.open_table(self.records_table()) {
            Err(TableError::TableDoesNotExist(_)) => return Ok(None),
            table => table.map_err(io::Error::other)?,
        };
        let stored = table.get(name).map_err(io::Error::other)?;
        stored
            .map(|bytes| decode_record(bytes.value()).map_err(|error| self.damaged(name, &error)))
            .transpose()
    }

    /// Writes a record; it is on disk when this returns.
    pub(crate) fn put<T: Serialize>(&self, name: &str, value: &T) -> io::Result<()> {
        self.write(|_, records| Ok(records.insert(name, encode(value).as_ref()).map(drop)?))
    }

    /// Replaces the whole log with `entries`, which count as agreed on and follow `before`. The vote they were made
    /// under and other `records` are written with them.
    pub(crate) fn replace<M: Machine>(
        &self,
        before: LogId,
        entries: &[Entry<M>],
        vote: &Vote,
        others: &[(&'static str, Bytes)],
    ) -> io::Result<()> {
        self.write(|table, records| {
            table.retain(|_, _| false)?;
            for entry in entries {
                table.insert(entry.log_id().index, encode(entry).as_ref())?;
            }
            records.insert(PURGED, encode(&before).as_ref())?;
            records.insert(VOTE, encode(vote).as_ref())?;
            records.insert(COMMITTED, encode(&entries.last().map(RaftEntry::log_id)).as_ref())?;
            for (name, bytes) in others {
                records.insert(*name, bytes.as_ref())?;
            }
            Ok(())
        })
    }

    /// The last entry that is known to be agreed on.
    pub(crate) fn committed(&self) -> io::Result<Option<LogId>> {
        Ok(self.get::<Option<LogId>>(COMMITTED)?.flatten())
    }

    /// The vote that is on disk.
    pub(crate) fn vote(&self) -> io::Result<Option<Vote>> {
        self.get(VOTE)
    }

    fn write(
        &self,
        change: impl FnOnce(&mut Entries<'_>, &mut Records<'_>) -> Result<(), redb::Error>,
    ) -> io::Result<()> {
        let write = || -> Result<(), redb::Error> {
            let mut transaction = self.database.begin_write()?;
            // With one phase, a damaged commit looks unfinished, and the next start would forget a vote.
            transaction.set_two_phase_commit(true);
            {
                let mut entries = transaction.open_table(self.entries_table())?;
                let mut records = transaction.open_table(self.records_table())?;
                change(&mut entries, &mut records)?;
            }
            Ok(transaction.commit()?)
        };
        block_in_place(write).map_err(io::Error::other)
    }

    pub(crate) fn entries<M: Machine>(&self, range: impl RangeBounds<u64>) -> io::Result<Vec<Entry<M>>> {
        let bounds = (range.start_bound().cloned(), range.end_bound().cloned());
        let transaction = self.database.begin_read().map_err(io::Error::other)?;
        let table = match transaction.open_table(self.entries_table()) {
            Err(TableError::TableDoesNotExist(_)) => return Ok(Vec::new()),
            table => table.map_err(io::Error::other)?,
        };
        let stored = table.range(bounds).map_err(io::Error::other)?;
        stored
            .map(|entry| {
                let (index, bytes) = entry.map_err(io::Error::other)?;
                let damaged = |error: String| self.damaged(&format!("entry {}", index.value()), &error);
                decode_record(bytes.value()).map_err(damaged)
            })
            .collect()
    }

    fn last<M: Machine>(&self) -> io::Result<Option<LogId>> {
        let transaction = self.database.begin_read().map_err(io::Error::other)?;
        let table = match transaction.open_table(self.entries_table()) {
            Err(TableError::TableDoesNotExist(_)) => return Ok(None),
            table => table.map_err(io::Error::other)?,
        };
        let last = table.last().map_err(io::Error::other)?;
        let read = |bytes: &[u8]| {
            decode_record::<Entry<M>>(bytes).map_err(|error| self.damaged("last entry", &error))
        };
        last.map(|(_, bytes)| read(bytes.value()).map(|entry| entry.log_id())).transpose()
    }

    fn damaged(&self, record: &str, reason: &str) -> io::Error {
        let message = format!(
            "the {} group's {record} cannot be read: {reason}; restore the data directory, or remove it and join again",
            self.group
        );
        io::Error::new(io::ErrorKind::InvalidData, message)
    }
}

impl<M: Machine> RaftLogReader<Types<M>> for Store {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry<M>>> {
        self.entries::<M>(range)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        self.vote()
    }
}

impl<M: Machine> RaftLogStorage<Types<M>> for Store {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types<M>>> {
        let last_purged_log_id: Option<LogId> = self.get(PURGED)?;
        let last_log_id = self.last::<M>()?.or(last_purged_log_id);
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        // Planted bug: a voter of the layout group does not persist its vote.
        if planted("ForgetVote") {
            return Ok(());
        }
        self.put(VOTE, vote)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.put(COMMITTED, &committed)
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        self.committed()
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types<M>>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry<M>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let appended = self.write(|table, _| {
            for entry in entries {
                table.insert(entry.log_id().index, encode(&entry).as_ref())?;
            }
            Ok(())
        });
        match appended {
            Ok(()) => {
                callback.io_completed(Ok(()));
                Ok(())
            }
            Err(error) => {
                callback.io_completed(Err(io::Error::other(error.to_string())));
                Err(error)
            }
        }
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        let from = last_log_id.map_or(0, |log_id| log_id.index + 1);
        self.write(|table, _| Ok(table.retain_in(from.., |_, _| false)?))
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        let through = (Bound::Unbounded, Bound::Included(log_id.index));
        self.write(|table, records| {
            records.insert(PURGED, encode(&log_id).as_ref())?;
            Ok(table.retain_in(through, |_, _| false)?)
        })
    }
}
