//! The parts of an object after its upload is complete.
//!
//! Each part ends an extent, and a restore keeps the extents. So the object stores only how many extents each part has, as runs
//! such as `2*100,1*1`. Without that header, each part is one extent, which is the usual case.

use slipring_blobs::{Attributes, PARTS_MAX};

use crate::text::number;

/// The stored header with the id of the upload. By it, a repeated completion finds its own object.
pub(crate) const UPLOAD: &str = "x-slipring-upload";
pub(crate) const EXTENT_RUNS: &str = "x-slipring-parts";
const RUNS_BYTES_MAX: usize = 1_024;
/// The room in the attributes of an upload for what its completion adds: the runs, an id, an ETag and a checksum.
pub(crate) const COMPLETION_BYTES: usize = RUNS_BYTES_MAX + 256;

/// The value of [`EXTENT_RUNS`], if the object needs one. It is empty if the runs are too many.
pub(crate) fn extent_runs(extent_counts: &[usize]) -> Option<String> {
    if extent_counts.iter().all(|count| *count == 1) {
        return None;
    }
    let runs = extent_counts
        .chunk_by(PartialEq::eq)
        .filter_map(|run| Some(format!("{}*{}", run.first()?, run.len())));
    let text = runs.collect::<Vec<_>>().join(",");
    Some(if text.len() <= RUNS_BYTES_MAX { text } else { String::new() })
}

/// The size of each part, from the size of each extent. `None` if the object has no known parts.
pub(crate) fn sizes(attributes: &Attributes, mut extents: &[u64]) -> Option<Vec<u64>> {
    attributes.headers.get(UPLOAD)?;
    let count =
        number::<usize>(attributes.etag.rsplit_once('-')?.1).filter(|count| *count <= PARTS_MAX as usize)?;
    let Some(runs) = attributes.headers.get(EXTENT_RUNS) else {
        return (extents.len() == count).then(|| extents.to_vec());
    };
    let mut sizes = Vec::new();
    for run in runs.split(',') {
        let (extent_count, repeats) = run.split_once('*')?;
        for _ in 0..number::<usize>(repeats).filter(|repeats| *repeats <= count - sizes.len())? {
            sizes.push(extents.split_off(..number(extent_count)?)?.iter().sum());
        }
    }
    (extents.is_empty() && sizes.len() == count).then_some(sizes)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn parts_are_found_in_their_extents(parts in vec(vec(1..100_u64, 0..3), 1..12)) {
            let counts: Vec<_> = parts.iter().map(Vec::len).collect();
            let mut attributes = Attributes { etag: format!("0-{}", parts.len()), ..Attributes::default() };
            attributes.headers.insert(UPLOAD.to_owned(), String::new());
            attributes.headers.extend(extent_runs(&counts).map(|runs| (EXTENT_RUNS.to_owned(), runs)));
            let expected = parts.iter().map(|part| part.iter().sum()).collect();
            prop_assert_eq!(sizes(&attributes, &parts.concat()), Some(expected));
        }
    }
}
