//! Requests that find their keys while they run. They read from the proposal, and their changes join it at their end.

use std::cell::RefCell;
use std::ops::RangeInclusive;

use bytes::Bytes;
use slipring_model::{Actor, Error, ErrorKind, Mutant, Position, Timestamp, limits, record_name};
use slipring_service::keyspace::{Header, KeyChange, Keyspace, Outcome, Source};
use slipring_service::{Change, Kind};

use super::super::decode;
use super::super::partition::Edit;
use super::{ADDRESS, Proposal, Purpose, Transaction};

struct Reader<'r, 'b> {
    proposal: RefCell<&'r mut Proposal<'b>>,
    shard: RangeInclusive<Position>,
    check_time: &'r dyn Fn() -> Result<(), Error>,
}

impl Proposal<'_> {
    /// Runs requests on any keys of a shard. Only [`Proposal::take`] adds their changes.
    ///
    /// # Errors
    /// That of `run`.
    pub fn run_on_demand(
        &mut self,
        shard: RangeInclusive<Position>,
        wants_events: bool,
        check_time: &dyn Fn() -> Result<(), Error>,
        run: impl FnOnce(&Keyspace<'_>) -> Result<(), Error>,
    ) -> Result<Outcome, Error> {
        self.context.random = self.partition.draw(Actor::OF_SHARDS);
        self.memory.resize(0)?;
        let context = self.context;
        let reader = Reader { proposal: RefCell::new(self), shard, check_time };
        let keyspace = Keyspace::new(&reader, context, wants_events);
        run(&keyspace).map(|()| keyspace.finish())
    }

    /// Adds all changes of an outcome, or none. Returns `false` if they need a proposal that takes changes.
    ///
    /// # Errors
    /// A record is damaged, or there is no room.
    pub fn take(&mut self, outcome: &mut Outcome) -> Result<bool, Error> {
        if self.others.is_none() {
            return Ok(outcome.changes.is_empty());
        }
        if Mutant::HalfScript.is_planted() && outcome.changes.len() > 2 {
            outcome.changes.pop();
        }
        if !outcome.produces {
            self.purpose = Purpose::Consume;
        }
        let stamp = self.stamp();
        let mut replaced = std::mem::take(&mut self.made.replaced);
        let replaced_before = replaced.len();
        let stored = self.transact(|transaction| {
            outcome.changes.iter().try_for_each(|key| change_key(transaction, key, stamp, &mut replaced))
        });
        if stored.is_err() {
            replaced.truncate(replaced_before);
        }
        self.made.replaced = replaced;
        self.note_deadline(outcome.deadline_ms);
        self.made.waits.append(&mut outcome.waits);
        stored.map(|()| true)
    }
}

/// Writes the pages of a key, and then its header. Adds the offsets of the changes that they make obsolete to `replaced`.
fn change_key(
    transaction: &mut Transaction<'_>,
    key: &KeyChange,
    stamp: Timestamp,
    replaced: &mut Vec<usize>,
) -> Result<(), Error> {
    let mut has_cells = false;
    for (name, page) in &key.pages {
        let position = Position::of(name);
        let earlier = transaction.writes.logged(position, name).map(|change| change.offset);
        has_cells |= transaction.update(position, name, |partition, record, cell| {
            let change = match page.clone() {
                Some(value) => Change::Put { value, expires_at: None, seen: None },
                None if record.is_some() => Change::Remove { seen: None },
                None => return None,
            };
            replaced.extend(earlier);
            Some(partition.change(record, cell, &ADDRESS.edit(&change, stamp)))
        })?;
    }
    let position = Position::of(&key.name);
    let earlier = transaction.writes.logged(position, &key.name).map(|change| change.offset);
    let kind = key.header.as_ref().map_or(Kind::String, |header| header.kind);
    transaction.update(position, &key.name, |partition, record, cell| {
        let change = key.of_header(cell)?;
        // A watch reports each value of a string.
        replaced.extend(earlier.filter(|_| cell.kind() != Kind::String));
        Some(partition.change(record, cell, &Edit { has_cells, kind, ..ADDRESS.edit(&change, stamp) }))
    })?;
    Ok(())
}

impl Reader<'_, '_> {
    fn position(&self, name: &[u8]) -> Result<Position, Error> {
        let position = Position::of(name);
        if !self.shard.contains(&position) {
            let message = "the request uses keys of several shards; nothing was done: give them the same hash tag, or use a \
                           bucket with one shard";
            return Err(Error::new(ErrorKind::Invalid, message));
        }
        Ok(position)
    }
}

impl Source for Reader<'_, '_> {
    fn read(&self, name: &Bytes) -> Result<Option<Bytes>, Error> {
        Ok(self.proposal.borrow_mut().load(self.position(name)?, name)?.map(Bytes::from))
    }

    fn header(&self, name: &Bytes, now_ms: u64) -> Result<Option<Header>, Error> {
        let mut header = None;
        self.proposal.borrow_mut().visit(self.position(name)?, name, &mut |_, cell| {
            header = cell.value(now_ms).map(|value| Header {
                kind: cell.kind(),
                value: value.bytes.into_owned().into(),
                expires_at: value.expires_at,
                written_at_ms: cell.last_stamp().unix_ms(),
            });
        })?;
        Ok(header)
    }

    fn revision(&self) -> u64 {
        self.proposal.borrow().revision()
    }

    fn keys(&self, from: Position) -> Result<(Vec<Bytes>, Option<Position>), Error> {
        let (proposal, from) = (&mut **self.proposal.borrow_mut(), from.max(*self.shard.start()));
        // No value has expired at time 0. A request must miss one only after a change has removed it.
        let (stored, next) = proposal.bucket.keys(from..=*self.shard.end(), limits::PAGE_RECORDS_MAX, 0)?;
        let mut names = Vec::new();
        for (position, name, _) in proposal.writes.records() {
            if !record_name::is_cell(name) && from <= position && next.is_none_or(|next| position < next) {
                names.push(Bytes::copy_from_slice(name));
            }
        }
        names.extend(stored.iter().map(|key| Bytes::copy_from_slice(&record_name::of_key(key))));
        names.sort_unstable();
        names.dedup();
        let mut keys = Vec::with_capacity(names.len());
        for name in names {
            if decode(proposal.load(Position::of(&name), &name)?.as_deref())?
                .value(proposal.context.now_ms)
                .is_some()
            {
                keys.push(Bytes::copy_from_slice(&record_name::key_of(&name)));
            }
        }
        Ok((keys, next))
    }

    fn reserve(&self, bytes: usize) -> Result<(), Error> {
        self.proposal.borrow().memory.resize(bytes)
    }

    fn available_bytes(&self) -> usize {
        self.proposal.borrow().memory.available()
    }

    fn check_time(&self) -> Result<(), Error> {
        (self.check_time)()
    }
}
