//! Layers: sorted records in files. A later layer has only the records that differ, and the removals.
//!
//! A header lies somewhere among the cells of its key, and a restore needs it before them. So headers and cells have separate files.
//!
//! Invariant: any beginning of a layer is a layer. So the files of an interrupted backup serve the next one.

use serde::{Deserialize, Serialize};
use slipring_model::{Position, record_name};
use slipring_service::SavedRecord;
use slipring_snapshot::splices::{self, is_splice};

use crate::error::Error;
use crate::files::{FileName, Files, Reader, Writer};
use crate::transfers::READ_AHEAD_BYTES;

/// One layer. Each list is sorted by position, and then by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Layer {
    pub(crate) headers: Vec<FileName>,
    pub(crate) cells: Vec<FileName>,
}

/// A record with its position.
pub(crate) type Placed = (Position, SavedRecord);

/// The records of several sorted lists. Of those with one name, the last list wins, and splices are applied in order.
pub(crate) struct Merge<'f> {
    /// Each list with its next record.
    lists: Vec<(Reader<'f>, Option<Placed>)>,
    next: Option<Placed>,
}

/// The headers and the cells of some layers.
pub(crate) struct State<'f> {
    pub(crate) headers: Merge<'f>,
    pub(crate) cells: Merge<'f>,
}

/// Writes the layer that turns a state into the records that it gets.
pub(crate) struct Difference<'f> {
    files: Files<'f>,
    base: State<'f>,
    headers: Writer,
    cells: Writer,
}

impl Layer {
    pub(crate) fn files(&self) -> impl Iterator<Item = &FileName> {
        self.headers.iter().chain(&self.cells)
    }
}

pub(crate) fn placed(record: SavedRecord) -> Placed {
    (Position::of(&record.name), record)
}

pub(crate) fn order((position, record): &Placed) -> (Position, &[u8]) {
    (*position, &record.name)
}

impl<'f> Merge<'f> {
    fn new(readers: Vec<Reader<'f>>) -> Result<Self, Error> {
        let begin = |mut reader: Reader<'f>| reader.next().map(|first| (reader, first.map(placed)));
        let mut merge = Self { lists: readers.into_iter().map(begin).collect::<Result<_, _>>()?, next: None };
        merge.next = merge.find()?;
        Ok(merge)
    }

    pub(crate) fn peek(&self) -> Option<&Placed> {
        self.next.as_ref()
    }

    /// The next record, if it is wanted.
    pub(crate) fn next_if(
        &mut self,
        is_wanted: impl FnOnce(&Placed) -> bool,
    ) -> Result<Option<Placed>, Error> {
        let Some(next) = self.next.take_if(|next| is_wanted(next)) else { return Ok(None) };
        self.next = self.find()?;
        Ok(Some(next))
    }

    /// Takes the next record that is not removed.
    fn find(&mut self) -> Result<Option<Placed>, Error> {
        loop {
            let heads = self.lists.iter().filter_map(|(_, head)| head.as_ref());
            let Some((position, name)) =
                heads.min_by_key(|head| order(head)).map(|(at, first)| (*at, first.name.clone()))
            else {
                return Ok(None);
            };
            let mut winner = None;
            for (reader, head) in &mut self.lists {
                while let Some((_, change)) = head.take_if(|head| order(head) == (position, &name)) {
                    winner = Some(splices::apply(winner, change));
                    *head = reader.next()?.map(placed);
                    // In a sorted log, the splices of a record follow each other.
                    let is_in_order = |next: &Placed| {
                        order(next) > (position, &name) || next.1.name == name && is_splice(&next.1)
                    };
                    if !head.as_ref().is_none_or(is_in_order) {
                        return Err(reader.damaged("has records out of order"));
                    }
                }
            }
            match winner {
                Some(record) if is_splice(&record) => {
                    let problem = "changes a record that the backup does not contain".to_owned();
                    return Err(Error::Damaged { place: "the saved log".to_owned(), problem });
                }
                Some(record) if !record.writes.is_empty() => return Ok(Some((position, record))),
                _ => {}
            }
        }
    }
}

impl<'f> State<'f> {
    /// The state after some layers, the oldest first.
    pub(crate) fn of(layers: impl Iterator<Item = (Files<'f>, &'f Layer)> + Clone) -> Result<Self, Error> {
        let bytes_of = |names: &[FileName]| names.iter().map(|name| name.bytes as f64).sum::<f64>();
        let all_bytes: f64 =
            layers.clone().map(|(_, layer)| bytes_of(&layer.headers) + bytes_of(&layer.cells)).sum();
        // All lists end together, so each is read at a pace that follows its size. It gets that share of the memory.
        let begin = |files: Files<'f>, names: &'f [FileName]| {
            let share = bytes_of(names) / all_bytes.max(1.0);
            let mut reader = files.reader_within(names, (share * READ_AHEAD_BYTES as f64) as u64);
            reader.begin().map(|()| reader)
        };
        let mut headers = Vec::new();
        let mut cells = Vec::new();
        for (files, layer) in layers {
            headers.push(begin(files, &layer.headers)?);
            cells.push(begin(files, &layer.cells)?);
        }
        Ok(Self { headers: Merge::new(headers)?, cells: Merge::new(cells)? })
    }
}

impl<'f> Difference<'f> {
    pub(crate) fn to(files: Files<'f>, base: &'f [Layer]) -> Result<Self, Error> {
        let base = State::of(base.iter().map(|layer| (files, layer)))?;
        Ok(Self { files, base, headers: Writer::default(), cells: Writer::default() })
    }

    /// Takes the next record, in order.
    pub(crate) fn add(&mut self, new: &Placed) -> Result<(), Error> {
        let (base, writer) = match record_name::is_cell(&new.1.name) {
            true => (&mut self.base.cells, &mut self.cells),
            false => (&mut self.base.headers, &mut self.headers),
        };
        while let Some((_, gone)) = base.next_if(|old| order(old) < order(new))? {
            writer.add(self.files, &SavedRecord::removed(gone.name))?;
        }
        match base.next_if(|old| order(old) == order(new))? {
            Some(old) if old == *new => Ok(()),
            _ => writer.add(self.files, &new.1),
        }
    }

    /// The files so far.
    pub(crate) fn layer(&self) -> Layer {
        Layer { headers: self.headers.written.clone(), cells: self.cells.written.clone() }
    }

    pub(crate) fn finish(mut self) -> Result<Layer, Error> {
        for (base, writer) in
            [(&mut self.base.headers, &mut self.headers), (&mut self.base.cells, &mut self.cells)]
        {
            while let Some((_, gone)) = base.next_if(|_| true)? {
                writer.add(self.files, &SavedRecord::removed(gone.name))?;
            }
            writer.flush(self.files)?;
        }
        Ok(self.layer())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use slipring_service::SavedWrite;

    use super::*;
    use crate::key::Key;
    use crate::target::Target;

    /// Odd names are cells.
    pub(crate) fn record(name: u8, value: Option<u8>) -> SavedRecord {
        let name = if name % 2 == 1 { record_name::of_cell(&[name / 8], &[name]) } else { vec![name] };
        let write = |value| SavedWrite { value: Some(vec![value].into()), expires_at: None, kind: 0 };
        SavedRecord {
            name: name.into(),
            writes: value.map(write).into_iter().collect(),
            ..SavedRecord::default()
        }
    }

    pub(crate) fn sorted(model: &BTreeMap<u8, u8>) -> Vec<Placed> {
        let mut all: Vec<_> = model.iter().map(|(name, value)| placed(record(*name, Some(*value)))).collect();
        all.sort_by(|one, other| order(one).cmp(&order(other)));
        all
    }

    pub(crate) fn read(mut state: State<'_>) -> Vec<Placed> {
        let mut all = Vec::new();
        for merge in [&mut state.headers, &mut state.cells] {
            all.extend(std::iter::from_fn(|| merge.next_if(|_| true).expect("read")));
        }
        all.sort_by(|one, other| order(one).cmp(&order(other)));
        all
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        /// Each round has the records of a bucket, and may be interrupted after some of them.
        #[test]
        fn layers_have_the_last_whole_round(
            rounds in prop::collection::vec((prop::collection::btree_map(0..24_u8, 0..2_u8, 0..20), prop::option::of(0..20_usize)), 1..5),
            is_encrypted: bool,
        ) {
            let folder = tempfile::tempdir().expect("a folder");
            let (target, key) = (Target::folder(folder.path()).expect("a target"), Key::new(&[7; 32]));
            let files = Files { target: &target, key: is_encrypted.then_some(&key), chain: "c", file_bytes: 40, uploads: None };
            let mut layers = Vec::new();
            for (model, end) in rounds {
                let mut difference = Difference::to(files, &layers).expect("opened");
                sorted(&model).iter().take(end.unwrap_or(usize::MAX)).for_each(|new| difference.add(new).expect("added"));
                let layer = if end.is_some() { difference.layer() } else { difference.finish().expect("written") };
                layers.push(layer);
                if end.is_none() {
                    prop_assert_eq!(read(State::of(layers.iter().map(|layer| (files, layer))).expect("opened")), sorted(&model));
                    let mut again = Difference::to(files, &layers).expect("opened");
                    sorted(&model).iter().for_each(|new| again.add(new).expect("added"));
                    prop_assert_eq!(again.finish().expect("written"), Layer::default());
                }
            }
        }
    }
}
