//! Bundles: entries in a row, each after two bytes with its length.
//!
//! Source: c2sp.org/tlog-tiles.

use crate::tlog::text::Rejected;

/// The largest entry, in bytes.
pub const ENTRY_BYTES_MAX: usize = 65_535;

/// Appends an entry to a bundle.
///
/// # Errors
/// The entry is too large. The bundle is unchanged.
pub fn push(bundle: &mut Vec<u8>, entry: &[u8]) -> Result<(), Rejected> {
    let length = u16::try_from(entry.len()).map_err(|_| Rejected("an entry has at most 65,535 bytes"))?;
    bundle.extend_from_slice(&length.to_be_bytes());
    bundle.extend_from_slice(entry);
    Ok(())
}

/// The entries of a bundle. If the bundle is cut, the last item is an error.
pub fn entries(mut bundle: &[u8]) -> impl Iterator<Item = Result<&[u8], Rejected>> {
    std::iter::from_fn(move || {
        let rest = Some(std::mem::take(&mut bundle)).filter(|rest| !rest.is_empty())?;
        let split = rest
            .split_first_chunk()
            .and_then(|(length, rest)| rest.split_at_checked(u16::from_be_bytes(*length).into()));
        let Some((entry, rest)) = split else {
            return Some(Err(Rejected("the bundle ends within an entry")));
        };
        bundle = rest;
        Some(Ok(entry))
    })
}
