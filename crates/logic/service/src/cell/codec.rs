//! The encoding of a cell, on disk and between peers.
//!
//! `format, siblings, extra context`, numbers as LEB128. The context is written only as far as the dots of
//! the siblings do not imply it. The common cell, one value by one actor, therefore takes about twenty bytes.
//! Equal cells have equal bytes.

use std::borrow::Cow;
use std::fmt;

use slipring_model::{Actor, Dot, Timestamp, VersionVector};
use xxhash_rust::xxh3::xxh3_64;

use super::notes::Note;
use super::{Cell, Content, Kind, Sibling, Siblings};
use crate::Change;
use crate::varint::{encode_varint, take_varint};

pub(super) const FORMAT: u8 = 2;
const KIND: u8 = 0b11;
pub(super) const REGISTER: u8 = 0;
const SUM: u8 = 1;
const TOMBSTONE: u8 = 2;
const EXPIRED: u8 = 3;
pub(super) const HAS_EXPIRY: u8 = 0b100;
pub(super) const HAS_BASELINES: u8 = 0b1000;
pub(super) const HAS_CLEARED: u8 = 0b1_0000;
const TAG_MAX: u8 = 0b1_1111;
/// The versions of nearly all cells fit into this many bytes.
pub(super) const SKELETON_BYTES: usize = 128;

/// The bytes are not a cell of a known format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidCell;

impl fmt::Display for InvalidCell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the bytes are not a cell of a format this version knows")
    }
}

impl std::error::Error for InvalidCell {}

impl<'a> Cell<'a> {
    /// Reads a cell, borrowing values from `bytes`.
    ///
    /// # Errors
    /// [`InvalidCell`] for bytes that [`Cell::encode`] does not write.
    pub fn decode(mut bytes: &'a [u8]) -> Result<Self, InvalidCell> {
        let input = &mut bytes;
        if take_byte(input)? != FORMAT {
            return Err(InvalidCell);
        }
        let mut context = VersionVector::default();
        let siblings = match take_count(input)? {
            1 => Siblings::one(take_sibling(input)?),
            count => take_siblings(input, count)?,
        };
        siblings.iter().for_each(|sibling| context.add(sibling.dot));
        for _ in 0..take_count(input)? {
            context.add(take_dot(input)?);
        }
        if input.is_empty() { Ok(Self { siblings, context }) } else { Err(InvalidCell) }
    }

    /// Appends the bytes of this cell to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.encode_parts(out, true);
    }

    /// Appends the cell that `change` leaves, if the change puts a value in place of plain ones. Returns whether it does.
    ///
    /// The bytes are those of [`Cell::changed`], but no cell is built for them.
    #[inline]
    pub fn encode_overwritten(
        &self,
        change: &Change,
        (dot, stamp): (Dot, Timestamp),
        out: &mut Vec<u8>,
    ) -> bool {
        let is_plain = |sibling: &Sibling<'_>| {
            sibling.baselines.is_empty()
                && sibling.cleared.is_none()
                && !matches!(sibling.content, Content::Sum(_))
        };
        let Change::Put { value, expires_at, seen: None } = change else { return false };
        if !self.siblings.iter().all(is_plain) {
            return false;
        }
        put_register_head(out, dot, stamp, *expires_at, 0);
        put_number(out, value.len() as u64);
        out.extend_from_slice(value);
        self.put_context_beside(dot, out);
        true
    }

    /// As [`Cell::encode_overwritten`], for a member of a collection, or with `has_cells` for its header.
    pub fn encode_overwritten_as(
        &self,
        kind: Kind,
        has_cells: bool,
        change: &Change,
        dot: Dot,
        stamp: Timestamp,
        out: &mut Vec<u8>,
    ) -> bool {
        let (value, expires_at) = match change {
            Change::Put { value, expires_at, seen: None } => (value, expires_at),
            // The clearing that creates a key covers no write.
            Change::Clear { value: Some(value), expires_at } if has_cells && self.context.is_empty() => {
                (value, expires_at)
            }
            _ => return false,
        };
        let note = Note::Kind.of(kind as i64);
        let cleared = match &*self.siblings {
            _ if kind == Kind::String => return false,
            [] => None,
            [only] if !only.is_sum() && only.baselines == [note] => only.cleared.as_deref(),
            _ => return false,
        };
        let has_cleared = has_cells || cleared.is_some();
        let flags = HAS_BASELINES + if has_cleared { HAS_CLEARED } else { 0 };
        put_register_head(out, dot, stamp, *expires_at, flags);
        put_baselines(out, &[note]);
        if has_cleared {
            put_vector(out, cleared.unwrap_or(&VersionVector::default()));
        }
        put_number(out, value.len() as u64);
        out.extend_from_slice(value);
        self.put_context_beside(dot, out);
        true
    }

    /// Appends the part of the context that a single sibling with this dot does not imply.
    #[inline(always)]
    fn put_context_beside(&self, dot: Dot, out: &mut Vec<u8>) {
        let extra =
            || self.context.iter().filter(|seen| seen.actor != dot.actor || seen.counter > dot.counter);
        if extra().next().is_none() {
            return put_number(out, 0);
        }
        put_number(out, extra().count() as u64);
        extra().for_each(|dot| put_dot(out, dot));
    }

    /// A 64-bit digest of the cell's siblings and context.
    ///
    /// Dots identify writes permanently, so the contents are not hashed. An expired value keeps its digest.
    #[must_use]
    pub fn digest(&self) -> u64 {
        if self.siblings.iter().all(|sibling| sibling.dropped_at().is_none()) {
            return self.digest_of_versions();
        }
        let mut shared = self.clone();
        // Repair must bring back a value that was dropped before its renewal arrived.
        for (sibling, own) in shared.siblings.iter_mut().zip(self.siblings.iter()) {
            sibling.set_note(Note::Dropped, self.lacks_bytes(own).then_some(0));
        }
        shared.digest_of_versions()
    }

    fn digest_of_versions(&self) -> u64 {
        let mut short = Skeleton { bytes: [0; SKELETON_BYTES], length: 0 };
        self.encode_parts(&mut short, false);
        short.bytes.get(..short.length).map_or_else(|| self.long_digest(), xxh3_64)
    }

    #[cold]
    fn long_digest(&self) -> u64 {
        let mut skeleton = Vec::new();
        self.encode_parts(&mut skeleton, false);
        xxh3_64(&skeleton)
    }

    #[inline]
    fn encode_parts(&self, out: &mut impl Output, with_contents: bool) {
        out.push(FORMAT);
        put_number(out, self.siblings.len() as u64);
        for sibling in self.siblings.iter() {
            put_sibling(out, sibling, with_contents);
        }
        if let [only] = &*self.siblings
            && self.context.iter().all(|seen| seen == only.dot)
        {
            return put_number(out, 0);
        }
        let implies = |dot: Dot, seen: Dot| dot.actor == seen.actor && dot.counter >= seen.counter;
        let is_implied = |seen: Dot| self.siblings.iter().any(|sibling| implies(sibling.dot, seen));
        let extra = || self.context.iter().filter(|dot| !is_implied(*dot));
        put_number(out, extra().count() as u64);
        extra().for_each(|dot| put_dot(out, dot));
    }
}

/// A place for encoded bytes.
trait Output {
    fn extend_from_slice(&mut self, bytes: &[u8]);

    #[inline]
    fn push(&mut self, byte: u8) {
        self.extend_from_slice(&[byte]);
    }
}

impl Output for Vec<u8> {
    #[inline]
    fn extend_from_slice(&mut self, bytes: &[u8]) {
        Self::extend_from_slice(self, bytes);
    }

    #[inline]
    fn push(&mut self, byte: u8) {
        Self::push(self, byte);
    }
}

/// A cell without its contents, on the stack. Bytes that do not fit only count in the length.
struct Skeleton {
    bytes: [u8; SKELETON_BYTES],
    length: usize,
}

impl Output for Skeleton {
    #[inline]
    fn extend_from_slice(&mut self, bytes: &[u8]) {
        if let Some(place) = self.bytes.get_mut(self.length..self.length + bytes.len()) {
            place.copy_from_slice(bytes);
        }
        self.length += bytes.len();
    }
}

#[inline(always)]
fn put_sibling(out: &mut impl Output, sibling: &Sibling<'_>, with_contents: bool) {
    put_dot(out, sibling.dot);
    out.extend_from_slice(&sibling.stamp.0.to_le_bytes());
    let kind = match sibling.content {
        _ if !with_contents => REGISTER,
        Content::Register(_) => REGISTER,
        Content::Sum(_) => SUM,
        Content::Tombstone => TOMBSTONE,
        Content::Expired => EXPIRED,
    };
    let expiry = if sibling.expires_at.is_some() { HAS_EXPIRY } else { 0 };
    let baselines = if sibling.baselines.is_empty() { 0 } else { HAS_BASELINES };
    // The dot implies it, so it is no part of a digest.
    let cleared = sibling.cleared.as_ref().filter(|_| with_contents);
    out.push(kind + expiry + baselines + if cleared.is_some() { HAS_CLEARED } else { 0 });
    if let Some(at) = sibling.expires_at {
        put_number(out, at);
    }
    if !sibling.baselines.is_empty() {
        put_baselines(out, &sibling.baselines);
    }
    if let Some(cleared) = cleared {
        put_vector(out, cleared);
    }
    match &sibling.content {
        _ if !with_contents => {}
        Content::Register(value) => {
            put_number(out, value.len() as u64);
            out.extend_from_slice(value);
        }
        Content::Sum(sum) => put_number(out, zigzag(*sum)),
        Content::Tombstone | Content::Expired => {}
    }
}

/// Begins a cell whose only sibling is a register. `flags` announce the parts that follow the expiry.
#[inline(always)]
fn put_register_head(out: &mut Vec<u8>, dot: Dot, stamp: Timestamp, expires_at: Option<u64>, flags: u8) {
    out.extend_from_slice(&[FORMAT, 1]);
    put_dot(out, dot);
    out.extend_from_slice(&stamp.0.to_le_bytes());
    out.push(REGISTER + flags + if expires_at.is_some() { HAS_EXPIRY } else { 0 });
    if let Some(at) = expires_at {
        put_number(out, at);
    }
}

fn put_baselines(out: &mut impl Output, baselines: &[(Dot, i64)]) {
    put_number(out, baselines.len() as u64);
    for (dot, sum) in baselines {
        put_dot(out, *dot);
        put_number(out, zigzag(*sum));
    }
}

fn put_vector(out: &mut impl Output, vector: &VersionVector) {
    put_number(out, vector.len() as u64);
    for dot in vector.iter() {
        put_dot(out, dot);
    }
}

/// Reads siblings, which must be in the order of their dots.
#[cold]
fn take_siblings<'a>(input: &mut &'a [u8], count: usize) -> Result<Siblings<'a>, InvalidCell> {
    let siblings: Siblings<'a> = (0..count).map(|_| take_sibling(input)).collect::<Result<_, _>>()?;
    if siblings.is_sorted_by(|left, right| left.dot < right.dot) { Ok(siblings) } else { Err(InvalidCell) }
}

#[inline(always)]
fn take_sibling<'a>(input: &mut &'a [u8]) -> Result<Sibling<'a>, InvalidCell> {
    let dot = take_dot(input)?;
    let stamp = u64::from_le_bytes(take(input, 8)?.try_into().map_err(|_| InvalidCell)?);
    // A write on top of this cell could get no later stamp.
    if Timestamp(stamp) > Timestamp::LATEST {
        return Err(InvalidCell);
    }
    let tag = take_byte(input)?;
    if tag > TAG_MAX {
        return Err(InvalidCell);
    }
    let expires_at = if tag & HAS_EXPIRY == 0 { None } else { Some(take_number(input)?) };
    let mut baselines = Vec::new();
    if tag & HAS_BASELINES != 0 {
        // Most have only the note of their kind.
        baselines = Vec::with_capacity(1);
        for _ in 0..take_count(input)? {
            baselines.push((take_dot(input)?, unzigzag(take_number(input)?)));
        }
    }
    let mut cleared = None;
    if tag & HAS_CLEARED != 0 {
        let mut seen = VersionVector::default();
        for _ in 0..take_count(input)? {
            seen.add(take_dot(input)?);
        }
        cleared = Some(Box::new(seen));
    }
    let content = match tag & KIND {
        REGISTER => {
            let length = take_count(input)?;
            Content::Register(Cow::Borrowed(take(input, length)?))
        }
        SUM => Content::Sum(unzigzag(take_number(input)?)),
        TOMBSTONE => Content::Tombstone,
        _ => Content::Expired,
    };
    Ok(Sibling { dot, stamp: Timestamp(stamp), expires_at, content, baselines, cleared })
}

#[inline(always)]
fn put_dot(out: &mut impl Output, dot: Dot) {
    put_number(out, dot.actor.assignment);
    put_number(out, dot.actor.incarnation);
    put_number(out, dot.counter);
}

#[inline(always)]
pub(super) fn take_dot(input: &mut &[u8]) -> Result<Dot, InvalidCell> {
    let actor = Actor { assignment: take_number(input)?, incarnation: take_number(input)? };
    Ok(Dot { actor, counter: take_number(input)? })
}

#[inline(always)]
fn put_number(out: &mut impl Output, number: u64) {
    let low = number as u8;
    let middle = (number >> 7) as u8;
    let high = (number >> 14) as u8;
    match number {
        ..0x80 => out.push(low),
        0x80..0x4000 => out.extend_from_slice(&[low | 0x80, middle]),
        0x4000..0x20_0000 => out.extend_from_slice(&[low | 0x80, middle | 0x80, high]),
        _ => put_long_number(out, number),
    }
}

fn put_long_number(out: &mut impl Output, number: u64) {
    encode_varint(number, |byte| out.push(byte));
}

#[inline(always)]
pub(super) fn take_number(input: &mut &[u8]) -> Result<u64, InvalidCell> {
    take_varint(input).ok_or(InvalidCell)
}

/// Reads a count of items, each of which takes at least one byte of the remaining input.
#[inline(always)]
pub(super) fn take_count(input: &mut &[u8]) -> Result<usize, InvalidCell> {
    let count = usize::try_from(take_number(input)?).map_err(|_| InvalidCell)?;
    if count <= input.len() { Ok(count) } else { Err(InvalidCell) }
}

#[inline]
pub(super) fn take<'a>(input: &mut &'a [u8], length: usize) -> Result<&'a [u8], InvalidCell> {
    let (taken, rest) = input.split_at_checked(length).ok_or(InvalidCell)?;
    *input = rest;
    Ok(taken)
}

#[inline]
fn take_byte(input: &mut &[u8]) -> Result<u8, InvalidCell> {
    take(input, 1)?.first().copied().ok_or(InvalidCell)
}

fn zigzag(number: i64) -> u64 {
    (number << 1 ^ number >> 63) as u64
}

fn unzigzag(number: u64) -> i64 {
    (number >> 1) as i64 ^ -((number & 1) as i64)
}

impl<'a> Cell<'a> {
    /// Encodes a causal context for clients.
    #[must_use]
    pub fn encode_context(context: &VersionVector) -> Vec<u8> {
        let mut out = Vec::new();
        context.iter().for_each(|dot| put_dot(&mut out, dot));
        out
    }

    /// Reads a context that [`Cell::encode_context`] wrote.
    ///
    /// # Errors
    /// [`InvalidCell`] for all other bytes.
    pub fn decode_context(mut bytes: &'a [u8]) -> Result<VersionVector, InvalidCell> {
        let mut context = VersionVector::default();
        while !bytes.is_empty() {
            context.add(take_dot(&mut bytes)?);
        }
        Ok(context)
    }
}
