//! PFADD: changes single registers, in the form that the string has.

use std::borrow::Cow;

use bytes::Bytes;

use super::header::{Header, INDEX_BITS, Invalid, REGISTERS};
use super::sparse::{self, Outcome};
use super::{dense, murmur};

/// Adds elements to a stored HyperLogLog, or to a new one. Returns the new string, or `None` if the string stays.
pub fn add(stored: Option<&[u8]>, elements: &[Bytes]) -> Result<Option<Vec<u8>>, Invalid> {
    let (mut header, body) = stored.map_or(Ok((Header::default(), sparse::EMPTY)), Header::split)?;
    let mut body = Cow::Borrowed(body);
    let mut is_changed = stored.is_none();
    for element in elements {
        let (index, rank) = register_of(element);
        if !header.is_dense {
            match sparse::raise(body.to_mut(), index, rank)? {
                Outcome::Unchanged => {}
                Outcome::Raised => is_changed = true,
                Outcome::NeedsDense => {
                    body = dense::encode(&sparse::ranks(&body)?).into();
                    header.is_dense = true;
                }
            }
        }
        if header.is_dense && dense::rank(&body, index) < rank {
            dense::set(body.to_mut(), index, rank);
            is_changed = true;
        }
    }
    Ok(is_changed.then(|| header.join(&body)))
}

/// The index is the low bits of the hash. The rank is the position of the first one among the other bits.
fn register_of(element: &[u8]) -> (usize, u8) {
    let hash = murmur::hash(element);
    let zeros = (hash >> INDEX_BITS).trailing_zeros().min(u64::BITS - INDEX_BITS);
    (hash as usize % REGISTERS, zeros as u8 + 1)
}
