//! Requests that find their keys while they run. They read from the draft, and their changes join it at their end.

use std::cell::RefCell;
use std::ops::RangeInclusive;

use bytes::Bytes;
use slipring_model::{Actor, Error, ErrorKind, Mutant, Position, limits, record_name};
use slipring_service::keyspace::{KeyChange, Keyspace, Outcome, Source};
use slipring_service::{Change, Kind};

use super::super::decode;
use super::super::partition::Edit;
use super::{Draft, Purpose, address};

struct Reader<'r, 'b> {
    draft: RefCell<&'r mut Draft<'b>>,
    shard: RangeInclusive<Position>,
    check_time: &'r dyn Fn() -> Result<(), Error>,
}

impl Draft<'_> {
    /// Runs requests on any keys of a shard. Only [`Draft::take`] adds their changes.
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
        let reader = Reader { draft: RefCell::new(self), shard, check_time };
        let keyspace = Keyspace::new(&reader, context, wants_events);
        run(&keyspace).map(|()| keyspace.finish())
    }

    /// Adds all changes of an outcome, or none. Returns `false` if they need a draft that takes changes.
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
        let (mark, replaced) = (self.mark(), self.made.replaced.len());
        let stored = outcome.changes.iter().try_for_each(|change| self.change_key(change));
        if !outcome.produces {
            self.purpose = Purpose::Consume;
        }
        let stored = self.end_request(mark, stored);
        if stored.is_err() {
            self.made.replaced.truncate(replaced);
        }
        self.note_deadline(outcome.deadline_ms);
        self.made.waits.append(&mut outcome.waits);
        stored.map(|()| true)
    }

    fn change_key(&mut self, key: &KeyChange) -> Result<(), Error> {
        let mut has_cells = false;
        for (name, page) in &key.pages {
            let record = self.current(Position::of(name), name)?;
            let change = match page.clone() {
                Some(value) => Change::Put { value, expires_at: None, seen: None },
                None if record.is_some() => Change::Remove { seen: None },
                None => continue,
            };
            has_cells = true;
            self.made.replaced.extend(self.latest.get(name));
            self.edit(
                name,
                record.as_deref(),
                &decode(record.as_deref())?,
                &address().edit(&change, self.stamp()),
            )?;
        }
        let record = self.current(Position::of(&key.name), &key.name)?;
        let cell = decode(record.as_deref())?;
        let Some(change) = key.of_header(&cell) else { return Ok(()) };
        self.made.replaced.extend(self.latest.get(&key.name).filter(|_| cell.kind() != Kind::String));
        let kind = key.header.as_ref().map_or(Kind::String, |header| header.kind);
        self.edit(
            &key.name,
            record.as_deref(),
            &cell,
            &Edit { has_cells, kind, ..address().edit(&change, self.stamp()) },
        )
    }
}

impl Source for Reader<'_, '_> {
    fn read(&self, name: &Bytes) -> Result<Option<Bytes>, Error> {
        let position = Position::of(name);
        if !self.shard.contains(&position) {
            let message = "the request uses keys of several shards; nothing was done: give them the same hash tag, or use a \
                           bucket with one shard";
            return Err(Error::new(ErrorKind::Invalid, message));
        }
        Ok(self.draft.borrow_mut().load(position, name)?.map(Bytes::from))
    }

    fn revision(&self) -> u64 {
        self.draft.borrow().revision()
    }

    fn keys(&self, from: Position) -> Result<(Vec<Bytes>, Option<Position>), Error> {
        let (draft, from) = (&mut **self.draft.borrow_mut(), from.max(*self.shard.start()));
        // No value has expired at time 0. A request must miss one only after a change has removed it.
        let (stored, next) = draft.bucket.keys(from..=*self.shard.end(), limits::PAGE_RECORDS_MAX, 0)?;
        let is_within = |name: &&Bytes| {
            !record_name::is_cell(name)
                && from <= Position::of(name)
                && next.is_none_or(|next| Position::of(name) < next)
        };
        let mut names: Vec<Bytes> = draft.latest.keys().filter(is_within).cloned().collect();
        names.extend(stored.iter().map(|key| Bytes::copy_from_slice(&record_name::of_key(key))));
        names.sort_unstable();
        names.dedup();
        let mut keys = Vec::with_capacity(names.len());
        for name in names {
            if decode(draft.load(Position::of(&name), &name)?.as_deref())?
                .value(draft.context.now_ms)
                .is_some()
            {
                keys.push(Bytes::copy_from_slice(&record_name::key_of(&name)));
            }
        }
        Ok((keys, next))
    }

    fn reserve(&self, bytes: usize) -> Result<(), Error> {
        self.draft.borrow().memory.resize(bytes)
    }

    fn available_bytes(&self) -> usize {
        self.draft.borrow().memory.available()
    }

    fn check_time(&self) -> Result<(), Error> {
        (self.check_time)()
    }
}
