//! Records in the order of their positions, in blocks of a few kilobytes. Only the first position of each block stays in memory.
//!
//! An item of a block is a position, a length, and a record in postcard, which begins with its name.
//!
//! Invariant: the records with one position are in one block.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};
use slipring_model::{BucketId, Error, Position, record_name};
use slipring_security::Secret;
use slipring_service::SavedRecord;

use crate::blocks::{Blocks, Slot, damaged};

/// With its encryption, a block of this size fills a slot of 4 KiB.
const BLOCK_BYTES: usize = 4064;
const ITEM_START_BYTES: usize = size_of::<u64>() + size_of::<u32>();

/// The place of a record. The pages of objects lie apart, so a pass over the keys does not read them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    pub(crate) bucket: BucketId,
    pub(crate) is_object: bool,
    pub(crate) position: Position,
}

/// New versions of records, by their places and names. A record without writes is removed.
pub(crate) type Changes = BTreeMap<(Place, Bytes), SavedRecord>;

pub(crate) struct Store {
    blocks: Blocks,
    /// A block has the records from its place up to the next one.
    index: BTreeMap<Place, Slot>,
}

#[derive(Clone, Copy)]
struct Item<'b> {
    position: Position,
    record: &'b [u8],
}

impl Place {
    pub(crate) fn of(bucket: BucketId, name: &[u8]) -> Self {
        Self { bucket, is_object: record_name::is_of_object(name), position: Position::of(name) }
    }

    pub(crate) fn at(self, position: Position) -> Self {
        Self { position, ..self }
    }
}

impl Store {
    pub(crate) fn new(secret: Option<Secret>) -> Self {
        Self { blocks: Blocks::new(secret), index: BTreeMap::new() }
    }

    pub(crate) fn get(&self, place: Place, name: &[u8]) -> Result<Option<SavedRecord>, Error> {
        let block = self.read(self.start_of(place))?;
        let mut found = items(&block).filter(|item| item.position == place.position && item.has_name(name));
        found.next().map(Item::decode).transpose()
    }

    /// The records of one block from a place on, and the position of the next block.
    pub(crate) fn block_from(
        &self,
        from: Place,
    ) -> Result<(Vec<(Position, SavedRecord)>, Option<Position>), Error> {
        let block = self.read(self.start_of(from))?;
        let later = items(&block).filter(|item| item.position >= from.position);
        let records = later.map(|item| Ok((item.position, item.decode()?))).collect::<Result<_, Error>>()?;
        Ok((records, self.next_start(from)))
    }

    /// Writes records in the order of their places. No name comes twice.
    pub(crate) fn write<'r>(
        &mut self,
        records: impl Iterator<Item = (Place, &'r SavedRecord)>,
    ) -> Result<(), Error> {
        let mut records = records.peekable();
        while let Some(&(first, _)) = records.peek() {
            let (start, end) = (self.start_of(first), self.next_start(first));
            let is_within = |(place, _): &(Place, _)| {
                *place == first.at(place.position) && end.is_none_or(|end| place.position < end)
            };
            let mut new = Vec::new();
            let mut names = Vec::new();
            while let Some((place, record)) = records.next_if(is_within) {
                names.push((place.position, &record.name));
                if !record.writes.is_empty() {
                    append(&mut new, place.position, record);
                }
            }
            let old = self.read(start)?;
            let stays = |item: &Item<'_>| {
                let from = names.partition_point(|(position, _)| *position < item.position);
                let mut same = names.iter().skip(from).take_while(|(position, _)| *position == item.position);
                !same.any(|(_, name)| item.has_name(name))
            };
            let mut all: Vec<Item<'_>> = items(&old).filter(stays).chain(items(&new)).collect();
            all.sort_by_key(|item| item.position);
            self.replace(start, &all)?;
        }
        Ok(())
    }

    /// Replaces a block by as many of about equal size as its items need.
    fn replace(&mut self, mut start: Place, all: &[Item<'_>]) -> Result<(), Error> {
        if let Some(slot) = self.index.remove(&start) {
            self.blocks.free(slot);
        }
        let bytes_of =
            |items: &[Item<'_>]| items.iter().map(|item| ITEM_START_BYTES + item.record.len()).sum();
        let total: usize = bytes_of(all);
        // A full block beside a tiny one would split again at its next change.
        let share = total.div_ceil(total.div_ceil(BLOCK_BYTES).max(1));
        let mut block = Vec::with_capacity(BLOCK_BYTES);
        for same in all.chunk_by(|one, other| one.position == other.position) {
            if let Some(first) = same.first()
                && !block.is_empty()
                && (block.len() >= share || block.len() + bytes_of(same) > BLOCK_BYTES)
            {
                self.index.insert(start, self.blocks.write(&block)?);
                block.clear();
                start = start.at(first.position);
            }
            for item in same {
                block.put_u64(item.position.0);
                block.put_u32(item.record.len() as u32);
                block.put_slice(item.record);
            }
        }
        if !block.is_empty() {
            self.index.insert(start, self.blocks.write(&block)?);
        }
        Ok(())
    }

    /// The place of the block that has, or would have, the records at a place.
    fn start_of(&self, place: Place) -> Place {
        let first = place.at(Position(0));
        self.index.range(first..=place).next_back().map_or(first, |(start, _)| *start)
    }

    fn next_start(&self, place: Place) -> Option<Position> {
        let mut later = self.index.range(place..=place.at(Position(u64::MAX)));
        later.find(|(start, _)| **start > place).map(|(start, _)| start.position)
    }

    fn read(&self, start: Place) -> Result<Vec<u8>, Error> {
        self.index.get(&start).map_or(Ok(Vec::new()), |slot| self.blocks.read(slot))
    }
}

impl Item<'_> {
    fn has_name(self, name: &[u8]) -> bool {
        postcard::take_from_bytes::<&[u8]>(self.record).is_ok_and(|(own, _)| own == name)
    }

    fn decode(self) -> Result<SavedRecord, Error> {
        postcard::from_bytes(self.record).map_err(|_| damaged())
    }
}

fn items(mut block: &[u8]) -> impl Iterator<Item = Item<'_>> {
    std::iter::from_fn(move || {
        let position = Position(block.try_get_u64().ok()?);
        let length = block.try_get_u32().ok()?;
        Some(Item { position, record: block.split_off(..length as usize)? })
    })
}

fn append(block: &mut Vec<u8>, position: Position, record: &SavedRecord) {
    block.put_u64(position.0);
    block.put_u32(0);
    let start = block.len();
    postcard::to_extend(record, &mut *block).expect("a record is plain data");
    let (front, encoded) = block.split_at_mut(start);
    *front.last_chunk_mut().expect("the length was just added") = (encoded.len() as u32).to_be_bytes();
}

#[cfg(test)]
mod tests {
    use slipring_service::Kind;

    use super::*;

    #[test]
    fn store_agrees_with_a_map_and_does_not_grow_with_its_changes() {
        for secret in [None, Some(Secret([7; 32]))] {
            let mut rng = fastrand::Rng::with_seed(1);
            let mut store = Store::new(secret);
            let mut model = Changes::new();
            let first = Place { bucket: BucketId(1), is_object: false, position: Position(0) };
            for _ in 0..300 {
                let mut changes = Changes::new();
                for _ in 0..rng.usize(..20) {
                    let number = rng.u64(..300);
                    let name = Bytes::from(number.to_string());
                    // Several names share a position.
                    let place =
                        Place { bucket: BucketId(number as u32 % 2), ..first.at(Position(number / 4)) };
                    let record = match rng.u8(..20) {
                        0..5 => SavedRecord::removed(name.clone()),
                        5 => SavedRecord::single(name.clone(), vec![1; 9000].into(), None, Kind::String),
                        _ => SavedRecord::single(
                            name.clone(),
                            vec![2; rng.usize(..400)].into(),
                            None,
                            Kind::String,
                        ),
                    };
                    changes.insert((place, name), record);
                }
                store.write(changes.iter().map(|((place, _), record)| (*place, record))).unwrap();
                for ((place, name), record) in changes {
                    assert_eq!(
                        store.get(place, &name).unwrap().unwrap_or(SavedRecord::removed(name.clone())),
                        record
                    );
                    model.insert((place, name), record);
                }
            }
            model.retain(|(place, _), record| place.bucket == first.bucket && !record.writes.is_empty());
            let mut found = Changes::new();
            let mut next = Some(Position(0));
            while let Some(from) = next {
                let records;
                (records, next) = store.block_from(first.at(from)).unwrap();
                for (position, record) in records {
                    assert!(found.insert((first.at(position), record.name.clone()), record).is_none());
                }
            }
            assert_eq!(found, model);
            // The changes have 1.8 MB.
            assert!(store.blocks.bytes() < 800_000, "{} bytes", store.blocks.bytes());
        }
    }
}
