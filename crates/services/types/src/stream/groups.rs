//! The consumer groups of a stream. One tree has four sections, by the first byte of the key:
//!
//! | section | key | value |
//! |---|---|---|
//! | groups | name | number, last id, entries read |
//! | consumers | group number, name | number, times |
//! | pending | group number, id | time, deliveries, name of the consumer |
//! | owned | group number, consumer number, id | none |
//!
//! So every count is a difference of two ranks. The sections of `producers` follow these.

use std::ops::Range;

use bytes::Bytes;
use slipring_model::Error;
use slipring_service::keyspace::Operand::{StreamId, Text};
use slipring_service::keyspace::damaged;

use super::{Id, Stream};
use crate::encoding::{fields, record};

const GROUPS: u64 = 0;
const CONSUMERS: u64 = 1;
const PENDING: u64 = 2;
const OWNED: u64 = 3;

#[derive(Clone)]
pub(crate) struct Group {
    pub(crate) name: Bytes,
    pub(crate) number: u64,
    pub(crate) last_id: Id,
    pub(crate) entries_read: Option<u64>,
}

#[derive(Clone)]
pub(crate) struct Consumer {
    pub(crate) name: Bytes,
    number: u64,
    /// The times of its last attempt and of its last success.
    pub(crate) seen_ms: u64,
    pub(crate) active_ms: Option<u64>,
}

/// An entry that was delivered and not acknowledged.
#[derive(Clone)]
pub(crate) struct Pending {
    pub(crate) id: Id,
    pub(crate) consumer: Bytes,
    pub(crate) delivered_ms: u64,
    pub(crate) deliveries: u64,
}

/// An entry of the tree, for a reader that has not looked it up. Its `group` is the number of a group.
pub(crate) enum GroupEntry {
    Group(Group),
    Consumer { group: u64, name: Bytes },
    Pending { group: u64, pending: Pending },
    Other,
}

impl Stream<'_> {
    pub(crate) fn group(&self, name: &Bytes) -> Result<Option<Group>, Error> {
        self.lookup(&[GROUPS], name)?.map(|value| Group::of(name.clone(), &value)).transpose()
    }

    /// All groups, by their names.
    pub(crate) fn groups(&self) -> Result<Vec<Group>, Error> {
        self.section_entries(&[GROUPS])?.into_iter().map(|(name, value)| Group::of(name, &value)).collect()
    }

    pub(crate) fn add_group(
        &mut self,
        name: &Bytes,
        last_id: Id,
        entries_read: Option<u64>,
    ) -> Result<Group, Error> {
        let group = Group { name: name.clone(), number: self.take_varint(), last_id, entries_read };
        self.put_group(&group).map(|()| group)
    }

    pub(crate) fn put_group(&mut self, group: &Group) -> Result<(), Error> {
        let last_id = StreamId(group.last_id.0, group.last_id.1);
        self.pages.note_edit("set_group", &[("group", Text(&group.name)), ("last_id", last_id)]);
        let value =
            record(&[group.number, group.last_id.0, group.last_id.1, stored(group.entries_read)], &[]);
        self.groups.put(&mut self.pages, &record(&[GROUPS], &group.name), &value).map(drop)
    }

    pub(crate) fn remove_group(&mut self, group: &Group) -> Result<(), Error> {
        self.pages.note_edit("remove_group", &[("group", Text(&group.name))]);
        for section in [CONSUMERS, PENDING, OWNED] {
            let ranks = self.section(&[section, group.number])?;
            self.groups.splice(&mut self.pages, ranks, &[])?;
        }
        self.groups.remove(&mut self.pages, &record(&[GROUPS], &group.name)).map(drop)
    }

    /// The entries that the group has not read, if that can be known.
    pub(crate) fn lag(&self, group: &Group) -> Result<Option<i64>, Error> {
        let first = self.id_at(0)?;
        if self.entries_added == 0 || self.len() == 0 || group.last_id < first && self.max_deleted_id < first
        {
            return Ok(Some(if self.entries_added == 0 { 0 } else { self.len() as i64 }));
        }
        let read = match group.entries_read.filter(|_| !self.has_gaps_from(group.last_id)) {
            None => self.added_up_to(group.last_id)?,
            known => known,
        };
        Ok(read.map(|read| (self.entries_added as i64).wrapping_sub(read as i64)))
    }

    pub(crate) fn consumer(&self, group: &Group, name: &Bytes) -> Result<Option<Consumer>, Error> {
        self.lookup(&[CONSUMERS, group.number], name)?
            .map(|value| Consumer::of(name.clone(), &value))
            .transpose()
    }

    /// All consumers of a group, by their names.
    pub(crate) fn consumers(&self, group: &Group) -> Result<Vec<Consumer>, Error> {
        let entries = self.section_entries(&[CONSUMERS, group.number])?;
        entries.into_iter().map(|(name, value)| Consumer::of(name, &value)).collect()
    }

    pub(crate) fn count_consumers(&self, group: &Group) -> Result<usize, Error> {
        Ok(self.section(&[CONSUMERS, group.number])?.len())
    }

    /// A consumer that is not stored yet.
    pub(crate) fn new_consumer(&mut self, name: &Bytes) -> Consumer {
        Consumer {
            name: name.clone(),
            number: self.take_varint(),
            seen_ms: self.pages.keys.context.now_ms,
            active_ms: None,
        }
    }

    pub(crate) fn put_consumer(&mut self, group: &Group, consumer: &Consumer) -> Result<(), Error> {
        self.pages
            .note_edit("set_consumer", &[("group", Text(&group.name)), ("consumer", Text(&consumer.name))]);
        let value = record(&[consumer.number, consumer.seen_ms, stored(consumer.active_ms)], &[]);
        self.groups
            .put(&mut self.pages, &record(&[CONSUMERS, group.number], &consumer.name), &value)
            .map(drop)
    }

    /// Removes a consumer with its pending entries. Returns their number.
    pub(crate) fn remove_consumer(&mut self, group: &Group, consumer: &Consumer) -> Result<usize, Error> {
        let count = self.count_pending(group, Some(consumer))?;
        while let Some(pending) = self.next_pending(group, Some(consumer), Id::MIN)? {
            self.acknowledge(group, pending.id)?;
        }
        self.pages.note_edit(
            "remove_consumer",
            &[("group", Text(&group.name)), ("consumer", Text(&consumer.name))],
        );
        self.groups
            .remove(&mut self.pages, &record(&[CONSUMERS, group.number], &consumer.name))
            .map(|_| count)
    }

    pub(crate) fn pending(&self, group: &Group, id: Id) -> Result<Option<Pending>, Error> {
        self.lookup(&[PENDING, group.number], &id.key())?.map(|value| Pending::of(id, &value)).transpose()
    }

    /// The first pending entry of a group or of one consumer, from an id on.
    pub(crate) fn next_pending(
        &self,
        group: &Group,
        consumer: Option<&Consumer>,
        from: Id,
    ) -> Result<Option<Pending>, Error> {
        let prefix = record(&pending_section(group, consumer), &[]);
        let rank = self.groups.rank(&self.pages, &[&prefix[..], &from.key()].concat())?;
        let id = self
            .groups
            .at(&self.pages, rank)?
            .and_then(|(key, _)| key.strip_prefix(&prefix[..]).map(Id::of_key));
        id.map(|id| self.pending(group, id)?.ok_or_else(damaged)).transpose()
    }

    /// The pending entries of a group or of one consumer, by their ids.
    pub(crate) fn all_pending(
        &self,
        group: &Group,
        consumer: Option<&Consumer>,
    ) -> impl Iterator<Item = Result<Pending, Error>> {
        let mut from = Some(Id::MIN);
        std::iter::from_fn(move || {
            let next = self.next_pending(group, consumer, from.take()?).transpose()?;
            from = next.as_ref().ok().and_then(|pending| pending.id.next());
            Some(next)
        })
    }

    /// The id of the last pending entry of a group that has one.
    pub(crate) fn last_pending(&self, group: &Group) -> Result<Id, Error> {
        let last =
            self.groups.at(&self.pages, self.section(&[PENDING, group.number])?.end.saturating_sub(1))?;
        last.and_then(|(key, _)| key.last_chunk::<16>().map(|id| Id::of_key(id))).ok_or_else(damaged)
    }

    pub(crate) fn count_pending(&self, group: &Group, consumer: Option<&Consumer>) -> Result<usize, Error> {
        Ok(self.section(&pending_section(group, consumer))?.len())
    }

    /// Makes an entry pending for a consumer, and takes it from any other.
    pub(crate) fn deliver(
        &mut self,
        group: &Group,
        to: &Consumer,
        id: Id,
        (delivered_ms, deliveries): (u64, u64),
    ) -> Result<(), Error> {
        self.pages.note_edit(
            "deliver",
            &[("group", Text(&group.name)), ("consumer", Text(&to.name)), ("id", StreamId(id.0, id.1))],
        );
        let value = record(&[delivered_ms, deliveries], &to.name);
        let before =
            self.groups.put(&mut self.pages, &record(&[PENDING, group.number], &id.key()), &value)?;
        before.map_or(Ok(()), |before| self.disown(group, id, &before))?;
        self.groups.put(&mut self.pages, &record(&[OWNED, group.number, to.number], &id.key()), &[]).map(drop)
    }

    /// Returns whether the entry was pending.
    pub(crate) fn acknowledge(&mut self, group: &Group, id: Id) -> Result<bool, Error> {
        let before = self.groups.remove(&mut self.pages, &record(&[PENDING, group.number], &id.key()))?;
        let Some(before) = before else { return Ok(false) };
        self.pages.note_edit("acknowledge", &[("group", Text(&group.name)), ("id", StreamId(id.0, id.1))]);
        self.disown(group, id, &before).map(|()| true)
    }

    fn disown(&mut self, group: &Group, id: Id, pending: &Bytes) -> Result<(), Error> {
        let owner = self.consumer(group, &pending.slice_ref(fields::<2>(pending)?.1))?.ok_or_else(damaged)?;
        self.groups
            .remove(&mut self.pages, &record(&[OWNED, group.number, owner.number], &id.key()))
            .map(drop)
    }

    fn take_varint(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }

    fn lookup(&self, section: &[u64], rest: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(self.groups.find(&self.pages, &record(section, rest))?.1)
    }

    /// The ranks of the keys that begin with some numbers.
    pub(super) fn section(&self, numbers: &[u64]) -> Result<Range<usize>, Error> {
        let first = record(numbers, &[]);
        let mut end = first.clone();
        // The last byte of a number is below 128.
        end.last_mut().into_iter().for_each(|byte| *byte += 1);
        Ok(self.groups.rank(&self.pages, &first)?..self.groups.rank(&self.pages, &end)?)
    }

    /// The entries of a section, without its numbers.
    fn section_entries(&self, numbers: &[u64]) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let (skipped, entries) =
            (record(numbers, &[]).len(), self.groups.entries(&self.pages, self.section(numbers)?)?);
        Ok(entries.into_iter().map(|(key, value)| (key.slice(skipped..), value)).collect())
    }
}

impl Group {
    fn of(name: Bytes, value: &[u8]) -> Result<Self, Error> {
        let ([number, ms, sequence, read], _) = fields(value)?;
        Ok(Self { name, number, last_id: Id(ms, sequence), entries_read: read.checked_sub(1) })
    }
}

impl Consumer {
    fn of(name: Bytes, value: &[u8]) -> Result<Self, Error> {
        let ([number, seen_ms, active], _) = fields(value)?;
        Ok(Self { name, number, seen_ms, active_ms: active.checked_sub(1) })
    }
}

impl Pending {
    fn of(id: Id, value: &Bytes) -> Result<Self, Error> {
        let ([delivered_ms, deliveries], consumer) = fields(value)?;
        Ok(Self { id, consumer: value.slice_ref(consumer), delivered_ms, deliveries })
    }
}

impl GroupEntry {
    pub(crate) fn of(key: &Bytes, value: &Bytes) -> Result<Self, Error> {
        Ok(match fields(key)? {
            ([GROUPS], name) => Self::Group(Group::of(key.slice_ref(name), value)?),
            ([CONSUMERS], rest) => {
                let ([group], name) = fields(rest)?;
                Self::Consumer { group, name: key.slice_ref(name) }
            }
            ([PENDING], rest) => {
                let ([group], id) = fields(rest)?;
                Self::Pending { group, pending: Pending::of(Id::of_key(id), value)? }
            }
            _ => Self::Other,
        })
    }
}

fn stored(number: Option<u64>) -> u64 {
    number.map_or(0, |number| number.saturating_add(1))
}

fn pending_section(group: &Group, consumer: Option<&Consumer>) -> Vec<u64> {
    consumer
        .map_or_else(|| vec![PENDING, group.number], |consumer| vec![OWNED, group.number, consumer.number])
}
