//! Hashes, sets and sorted sets in quorum buckets: the cell of a member.
//!
//! A subkey is the kind, a marker and the member. The cell has the value of a field, the 8 bytes of a score, or nothing. A long member
//! is in its cell, before the value, and the subkey has two hashes of it.

use bytes::Bytes;
use slipring_model::{Error, ErrorKind};
use slipring_service::Kind;
use slipring_service::keyspace::{Intent, MemberChange, Subkey, damaged, score_of};

use crate::encoding::{fields, record};

const SHORT_BYTES_MAX: usize = 4000;
const SHORT: u8 = 0;
const LONG: u8 = 1;

/// The error for a command that would use a list or a stream.
#[must_use]
pub fn needs_order() -> Error {
    let message = "lists and streams need a strong bucket; nothing was done: run `slipring bucket convert NAME --preset strong`";
    Error::new(ErrorKind::Invalid, message)
}

pub(crate) fn subkey(kind: Kind, member: &[u8]) -> Subkey {
    if member.len() <= SHORT_BYTES_MAX {
        let mut subkey: Subkey = std::iter::repeat_n(SHORT, 2 + member.len()).collect();
        if let [first, _, rest @ ..] = subkey.as_mut_slice() {
            *first = kind as u8;
            rest.copy_from_slice(member);
        }
        return subkey;
    }
    // Files with the same SHA-1 digest are public, and someone may store both.
    let second = xxhash_rust::xxh3::xxh3_64(member).to_be_bytes();
    [&[kind as u8, LONG][..], &sha1_smol::Sha1::from(member).digest().bytes(), &second].concat().into()
}

/// Whether a subkey has only the hashes of its member.
#[must_use]
pub fn is_long_member(subkey: &[u8]) -> bool {
    matches!(subkey, [_, LONG, ..])
}

/// The subkey of a member, and the change of its cell. A value of `None` removes it.
pub(crate) fn cell(
    kind: Kind,
    member: &[u8],
    value: Option<&[u8]>,
    expires_at: Option<u64>,
) -> (Subkey, MemberChange) {
    let value = value.map(|value| match member.len() <= SHORT_BYTES_MAX {
        true => Bytes::copy_from_slice(value),
        false => record(&[member.len() as u64], &[member, value].concat()).into(),
    });
    (subkey(kind, member), MemberChange { value, expires_at, intent: Intent::overwrite() })
}

/// The member in a cell, and its value.
pub(crate) fn parts<'c>(subkey: &'c [u8], value: &'c [u8]) -> Result<(&'c [u8], &'c [u8]), Error> {
    if let [_, SHORT, member @ ..] = subkey {
        return Ok((member, value));
    }
    let ([length], rest) = fields(value)?;
    rest.split_at_checked(length as usize).ok_or_else(damaged)
}

/// The member in a cell, and its value, for people. A score becomes text. `None` if the bytes are cut, or belong to no member.
#[must_use]
pub fn shown_member(subkey: &[u8], value: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let (member, value) = parts(subkey, value).ok()?;
    let score = value
        .try_into()
        .ok()
        .filter(|_| subkey.first() == Some(&(Kind::SortedSet as u8)))
        .map(u64::from_be_bytes);
    Some((
        member.to_vec(),
        score.map_or_else(|| value.to_vec(), |score| score_of(score).to_string().into_bytes()),
    ))
}
