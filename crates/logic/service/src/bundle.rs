//! Cells of several keys that are read, merged and stored together.
//!
//! A copy of one key is the bytes of its cell. A copy of several keys is the bytes of a bundle. Their first byte differs,
//! so replicas exchange both in the same messages.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::{Floor, planted};

use crate::cell::{Cell, InvalidCell, PlainCell};
use crate::varint::{put_varint, varint_bytes};

/// The first byte of a bundle. A cell begins with a lower number.
const FORMAT: u8 = 128;

/// The cells of some keys of one partition. A key without a cell is absent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bundle(pub BTreeMap<Bytes, Bytes>);

impl Bundle {
    /// Whether a copy is a bundle, and not a cell.
    #[must_use]
    pub fn is(copy: &[u8]) -> bool {
        copy.first() == Some(&FORMAT)
    }

    /// The bytes of this bundle.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        Self::encode_cells(self.0.iter().map(|(name, cell)| (&name[..], &cell[..])))
    }

    /// The bytes of a bundle with these names and cells. No name may occur twice.
    pub fn encode_cells<'c>(cells: impl Iterator<Item = (&'c [u8], &'c [u8])> + Clone) -> Bytes {
        let mut count = 0;
        let mut bytes = 1;
        for (name, cell) in cells.clone() {
            count += 1;
            bytes +=
                varint_bytes(name.len() as u64) + name.len() + varint_bytes(cell.len() as u64) + cell.len();
        }
        let mut out = Vec::with_capacity(bytes + varint_bytes(count as u64));
        out.push(FORMAT);
        put_varint(&mut out, count as u64);
        for (name, cell) in cells {
            put_varint(&mut out, name.len() as u64);
            out.extend_from_slice(name);
            put_varint(&mut out, cell.len() as u64);
            out.extend_from_slice(cell);
        }
        out.into()
    }

    /// Reads a bundle.
    ///
    /// # Errors
    /// [`InvalidCell`] for bytes that [`Bundle::encode`] does not write. The cells are not checked.
    pub fn decode(copy: &[u8]) -> Result<Self, InvalidCell> {
        let cells = copy.strip_prefix(&[FORMAT]).ok_or(InvalidCell)?;
        postcard::from_bytes(cells).map(Self).map_err(|_| InvalidCell)
    }
}

/// The records that a copy has besides the header of its first key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scope {
    /// The names of single records.
    pub names: Vec<Bytes>,
    /// The headers of keys that are copied with all their cells. A name may also stand for a slice of them.
    pub whole: Vec<Bytes>,
}

impl Scope {
    /// Gives other keys their names under the rules of the bucket, which a request does not know.
    #[inline]
    pub fn rename(&mut self, together: &slipring_model::Together) {
        for name in self.names.iter_mut().filter(|_| !together.is_empty()) {
            if let Some(renamed) = together.rename(name) {
                *name = renamed.into();
            }
        }
    }
}

impl Scope {
    /// Whether the copy is the header alone.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.names.is_empty() && self.whole.is_empty()
    }

    /// The number of bytes that it takes in a message.
    #[must_use]
    pub fn weight(&self) -> usize {
        self.names.iter().chain(&self.whole).map(|name| name.len() + 4).sum()
    }
}

/// The digest of a copy: that of its cell, or of all cells in a bundle.
///
/// # Errors
/// [`InvalidCell`]: the bytes are no copy.
pub fn digest_of(copy: &[u8]) -> Result<u64, InvalidCell> {
    if let Some(plain) = PlainCell::of(copy) {
        return Ok(plain.digest());
    }
    if !Bundle::is(copy) {
        return Cell::decode(copy).map(|cell| cell.digest());
    }
    let (mut digests, mut cells) = (Vec::new(), Bundle::decode(copy)?.0);
    // Planted bug: replicas compare a copy of several cells without the first one, the header of the key.
    if planted("CompareFewer") {
        cells.pop_first();
    }
    for (key, cell) in cells {
        digests.extend_from_slice(&(key.len() as u64).to_le_bytes());
        digests.extend_from_slice(&key);
        digests.extend_from_slice(&Cell::decode(&cell)?.digest().to_le_bytes());
    }
    Ok(xxhash_rust::xxh3::xxh3_64(&digests))
}

/// Merges two copies of the same keys.
///
/// # Errors
/// [`InvalidCell`]: the bytes are no copies, or only one of them is a bundle.
pub fn merge_copies(ours: &[u8], theirs: &[u8]) -> Result<Bytes, InvalidCell> {
    merge_copies_above(ours, theirs, Floor::default())
}

/// As [`merge_copies`], if all replicas have `seen`.
pub fn merge_copies_above(ours: &[u8], theirs: &[u8], seen: Floor) -> Result<Bytes, InvalidCell> {
    if !Bundle::is(theirs) {
        return merge_cells(ours, theirs, seen);
    }
    let mut merged = Bundle::decode(ours)?;
    for (key, cell) in Bundle::decode(theirs)?.0 {
        let both = match merged.0.get(&key) {
            Some(ours) => merge_cells(ours, &cell, seen)?,
            None => cell,
        };
        merged.0.insert(key, both);
    }
    Ok(merged.encode())
}

fn merge_cells(ours: &[u8], theirs: &[u8], seen: Floor) -> Result<Bytes, InvalidCell> {
    let mut merged = Vec::new();
    Cell::decode(ours)?.merge_above(Cell::decode(theirs)?, seen).encode(&mut merged);
    Ok(merged.into())
}

#[cfg(test)]
mod tests {
    use slipring_model::{Actor, Dot, Timestamp};

    use super::*;
    use crate::Change;

    fn cell(counter: u64) -> Bytes {
        let dot = Dot { actor: Actor { assignment: counter, incarnation: 1 }, counter };
        let change = Change::Put { value: "v".into(), expires_at: None, seen: None };
        let mut bytes = Vec::new();
        Cell::default().changed(&change, dot, Timestamp(counter)).encode(&mut bytes);
        bytes.into()
    }

    fn bundle(cells: &[(&'static str, u64)]) -> Bytes {
        let cells = cells.iter().map(|(key, counter)| (Bytes::from_static(key.as_bytes()), cell(*counter)));
        Bundle(cells.collect()).encode()
    }

    #[test]
    fn bundles_merge_key_by_key_in_any_order() {
        let (one, other) = (bundle(&[("a", 1), ("b", 2)]), bundle(&[("b", 3), ("c", 4)]));
        let merged = merge_copies(&one, &other).expect("bundles");
        assert_eq!(merge_copies(&other, &one), Ok(merged.clone()));
        assert_eq!(merge_copies(&merged, &one), Ok(merged.clone()));
        let keys: Vec<Bytes> = Bundle::decode(&merged).expect("a bundle").0.into_keys().collect();
        assert_eq!(keys, ["a", "b", "c"]);
        assert_eq!(digest_of(&merged), digest_of(&merge_copies(&other, &one).expect("bundles")));
        assert_ne!(digest_of(&merged), digest_of(&one));
    }

    #[test]
    fn bundle_is_a_map_of_postcard() {
        let bytes = |length| Bytes::from(vec![7; length]);
        let bundle = Bundle((0..200).map(|length| (bytes(length), bytes(128 * length))).collect());
        assert!(
            bundle.encode() == postcard::serialize_with_flavor(&bundle.0, vec![FORMAT]).expect("plain data")
        );
    }

    #[test]
    fn cell_is_no_bundle_and_neither_is_garbage() {
        let (cell, bundle) = (cell(1), bundle(&[("a", 1)]));
        assert!(!Bundle::is(&cell) && Bundle::is(&bundle));
        assert_eq!(
            (merge_copies(&cell, &bundle), merge_copies(&bundle, &cell)),
            (Err(InvalidCell), Err(InvalidCell))
        );
        for end in 0..bundle.len() {
            assert_eq!(digest_of(bundle.get(..end).unwrap_or_default()), Err(InvalidCell), "{end}");
        }
        let bad = Bundle([(Bytes::from_static(b"a"), Bytes::from_static(b"no cell"))].into()).encode();
        assert_eq!(digest_of(&bad), Err(InvalidCell));
    }
}
