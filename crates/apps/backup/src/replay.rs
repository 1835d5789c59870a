//! Turns a saved log into layers, so that a restore writes only the last record of each name.
//!
//! Writing the entries one by one would not do: between two of them, the new shard would remove records that look expired or dead.

use std::collections::BTreeMap;

use slipring_model::record_name;
use slipring_node::backup::{LogMark, SavedEntry};
use slipring_service::SavedRecord;
use slipring_snapshot::splices::is_splice;

use crate::error::Error;
use crate::files::{Files, Writer};
use crate::layers::{Layer, placed};
use crate::manifest::Log;

/// The memory for records that wait to be sorted, and that of a record besides its bytes.
pub(crate) const SORTED_BYTES: usize = 32 * 1024 * 1024;
const RECORD_BYTES: usize = 256;

/// Visits each entry up to a moment once, in order. Each log continues the one before, and may overlap it.
pub(crate) fn each_entry(
    logs: &[(Files<'_>, &Log)],
    at_ms: Option<u64>,
    visit: &mut dyn FnMut(SavedEntry) -> Result<(), Error>,
) -> Result<(), Error> {
    let whole = logs.first().map_or(0, |(_, log)| log.whole.index);
    let mut joint: Option<LogMark> = None;
    for (files, log) in logs {
        let mut reader = files.reader(&log.files);
        while let Some(entry) = reader.next::<SavedEntry>()? {
            if let Some(joint) = joint.filter(|joint| entry.mark.index <= joint.index) {
                if entry.mark.index == joint.index && entry.mark != joint {
                    return Err(reader.damaged("belongs to another history than the backup"));
                }
                continue;
            }
            if entry.mark.index > whole && at_ms.is_some_and(|at_ms| entry.mark.time_ms > at_ms) {
                return Ok(());
            }
            visit(entry)?;
        }
        joint = Some(log.last);
    }
    Ok(())
}

/// Writes the entries up to a moment to `scratch`, as layers of about `sorted_bytes`. `visit` sees each entry.
pub(crate) fn layers_of(
    logs: &[(Files<'_>, &Log)],
    at_ms: Option<u64>,
    scratch: Files<'_>,
    sorted_bytes: usize,
    visit: &mut dyn FnMut(&SavedEntry),
) -> Result<Vec<Layer>, Error> {
    let mut layers = Vec::new();
    // For each name: its last whole record, if there is one, and the later splices.
    let mut records = BTreeMap::<_, Vec<SavedRecord>>::new();
    let mut bytes = 0;
    each_entry(logs, at_ms, &mut |entry| {
        visit(&entry);
        for (position, record) in entry.records.into_iter().map(placed) {
            bytes += RECORD_BYTES + record.bytes();
            let changes =
                records.entry((position, record.name.clone())).or_insert_with(|| Vec::with_capacity(1));
            if !is_splice(&record) {
                bytes -= changes.drain(..).map(|old| RECORD_BYTES + old.bytes()).sum::<usize>();
            }
            changes.push(record);
        }
        if bytes >= sorted_bytes {
            layers.push(layer_of(scratch, std::mem::take(&mut records).into_values().flatten())?);
            bytes = 0;
        }
        Ok(())
    })?;
    layers.push(layer_of(scratch, records.into_values().flatten())?);
    Ok(layers)
}

/// Writes records that are in order.
pub(crate) fn layer_of(files: Files<'_>, records: impl Iterator<Item = SavedRecord>) -> Result<Layer, Error> {
    let (mut headers, mut cells) = (Writer::default(), Writer::default());
    for record in records {
        if record_name::is_cell(&record.name) { &mut cells } else { &mut headers }.add(files, &record)?;
    }
    headers.flush(files)?;
    cells.flush(files)?;
    Ok(Layer { headers: headers.written, cells: cells.written })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::layers::State;
    use crate::layers::tests::{read, record, sorted};
    use crate::target::Target;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn layers_have_the_state_at_the_moment(
            changes in prop::collection::vec((0..12_u8, prop::option::of(0..9_u8)), 0..40),
            (whole, at_ms) in (0..10_u64, 0..45_u64),
            (joint, overlap) in (10..=40_u64, 0..10_u64),
        ) {
            let folder = tempfile::tempdir().expect("a folder");
            let target = Target::folder(folder.path()).expect("a target");
            let (files, mut writer) = (Files { target: &target, key: None, chain: "c", file_bytes: 200, uploads: None }, Writer::default());
            let (mark, mut model) = (|index| LogMark { index, time_ms: index, ..LogMark::default() }, BTreeMap::new());
            let mut archived = Writer::default();
            for (index, (name, value)) in (1..).zip(changes) {
                let entry = SavedEntry { mark: mark(index), records: vec![record(name, value)] };
                if index <= joint {
                    writer.add(files, &entry).expect("added");
                }
                if index > joint - overlap {
                    archived.add(files, &entry).expect("added");
                }
                if index <= at_ms.max(whole) {
                    model.remove(&name);
                    model.extend(value.map(|value| (name, value)));
                }
            }
            writer.flush(files).expect("written");
            let log = Log { files: writer.written, whole: mark(whole), last: mark(joint), until_ms: joint };
            archived.flush(files).expect("written");
            let later = Log { files: archived.written, whole: mark(joint - overlap), last: mark(40), until_ms: 45 };
            let layers = layers_of(&[(files, &log), (files, &later)], Some(at_ms), files, 6 * RECORD_BYTES, &mut |_| {}).expect("sorted");
            prop_assert_eq!(read(State::of(layers.iter().map(|layer| (files, layer))).expect("opened")), sorted(&model));
        }
    }
}
