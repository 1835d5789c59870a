//! The changed records in one entry of a shard's log. Each change has the next revision of the shard.
//!
//! A change is a byte of flags, the expiry times before and after it if there are any (8 bytes each), the length of the name (2),
//! the name, and, unless the record is removed, its length (4) and its bytes. Numbers are little-endian. A change has all that
//! the counts of a bucket need, so a follower stores it without a read.
//!
//! A blank is only its byte of flags. It keeps the revision of a change that a later one of the entry replaces.

use std::ops::Range;

use super::live::Counts;

const WAS_LIVE: u8 = 1;
const HAD_END: u8 = 2;
const IS_LIVE: u8 = 4;
const HAS_END: u8 = 8;
const HAS_RECORD: u8 = 16;
pub(super) const BLANK: u8 = 32;

/// One changed record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Changed<'b> {
    /// The name of the record.
    pub name: &'b [u8],
    /// Its new bytes; `None` if it is removed.
    pub record: Option<&'b [u8]>,
    pub(super) was: Counts,
    pub(super) is: Counts,
    pub(super) is_blank: bool,
}

impl<'b> Changed<'b> {
    /// Whether the record had a value or has one. Other changes only give space back.
    #[must_use]
    pub fn is_visible(&self) -> bool {
        self.was.is_live || self.is.is_live
    }

    /// Whether it only keeps a revision.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        self.is_blank
    }

    /// Whether the record has a value after the change.
    #[must_use]
    pub fn has_value(&self) -> bool {
        self.is.is_live
    }

    /// Appends the change, and returns the place of its name. The record comes last.
    pub(super) fn encode(&self, bytes: &mut Vec<u8>) -> Range<usize> {
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        bytes.push(
            flag(self.was.is_live, WAS_LIVE)
                | flag(self.was.end.is_some(), HAD_END)
                | flag(self.is.is_live, IS_LIVE)
                | flag(self.is.end.is_some(), HAS_END)
                | flag(self.record.is_some(), HAS_RECORD),
        );
        for end in self.was.end.into_iter().chain(self.is.end) {
            bytes.extend_from_slice(&end.to_le_bytes());
        }
        bytes.extend_from_slice(&u16::try_from(self.name.len()).expect("names are short").to_le_bytes());
        let name = bytes.len()..bytes.len() + self.name.len();
        bytes.extend_from_slice(self.name);
        if let Some(record) = self.record {
            bytes.extend_from_slice(&u32::try_from(record.len()).expect("records are small").to_le_bytes());
            bytes.extend_from_slice(record);
        }
        name
    }

    /// Reads the change at the begin of `bytes`, and moves past it.
    pub(super) fn take(bytes: &mut &'b [u8]) -> Option<Self> {
        let [flags] = array(bytes)?;
        if flags == BLANK {
            let nothing = Counts::default();
            return Some(Self { name: &[], record: None, was: nothing, is: nothing, is_blank: true });
        }
        let mut counts = |live, end| {
            let end = if flags & end == 0 { None } else { Some(u64::from_le_bytes(array(bytes)?)) };
            Some(Counts { is_live: flags & live != 0, end, ..Counts::default() })
        };
        let (was, is) = (counts(WAS_LIVE, HAD_END)?, counts(IS_LIVE, HAS_END)?);
        let length = u16::from_le_bytes(array(bytes)?);
        let name = bytes.split_off(..usize::from(length))?;
        let mut record = None;
        if flags & HAS_RECORD != 0 {
            let length = u32::from_le_bytes(array(bytes)?);
            record = Some(bytes.split_off(..length as usize)?);
        }
        Some(Self { name, record, was, is, is_blank: false })
    }
}

/// The changes of an entry, in their order.
pub fn each(mut bytes: &[u8]) -> impl Iterator<Item = Changed<'_>> {
    std::iter::from_fn(move || Changed::take(&mut bytes))
}

/// The changes of an entry that ends at the revision `last`, each with its own revision.
pub fn with_revisions(bytes: &[u8], last: u64) -> impl Iterator<Item = (Changed<'_>, u64)> {
    let first = (last + 1).saturating_sub(each(bytes).count() as u64);
    each(bytes).zip(first..)
}

/// The same changes with blanks for those that begin at some offsets, unless the counts need them.
pub(super) fn blanked(all: &[u8], mut offsets: Vec<usize>) -> Vec<u8> {
    offsets.sort_unstable();
    let (mut bytes, mut done) = (Vec::new(), 0);
    for offset in offsets {
        let mut rest = all.split_at(offset).1;
        if Changed::take(&mut rest).is_some_and(|change| change.was == change.is) {
            bytes.extend_from_slice(all.get(done..offset).expect("a change is replaced once"));
            bytes.push(BLANK);
            done = all.len() - rest.len();
        }
    }
    bytes.extend_from_slice(all.split_at(done).1);
    bytes
}

fn array<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_keep_their_stored_form() {
        let (absent, ending) =
            (Counts::default(), Counts { is_live: true, end: Some(258), ..Counts::default() });
        let all = [
            Changed { name: b"k", record: Some(b"cell"), was: absent, is: ending, is_blank: false },
            Changed { name: b"", record: None, was: ending, is: absent, is_blank: false },
        ];
        let mut bytes = Vec::new();
        all.iter().for_each(|change| _ = change.encode(&mut bytes));
        assert_eq!(bytes, b"\x1c\x02\x01\0\0\0\0\0\0\x01\0k\x04\0\0\0cell\x03\x02\x01\0\0\0\0\0\0\0\0");
        assert_eq!(each(&bytes).collect::<Vec<_>>(), all);
        assert_eq!(each(&bytes[..bytes.len() - 1]).count(), 1);
    }

    #[test]
    fn blanks_keep_the_revisions_and_the_counts() {
        let (absent, live) = (Counts::default(), Counts { is_live: true, ..Counts::default() });
        let change =
            |record, was| Changed { name: b"k", record: Some(record), was, is: live, is_blank: false };
        let (mut bytes, mut offsets) = (Vec::new(), Vec::new());
        for change in [change(b"1", absent), change(b"2", live), change(b"3", live), change(b"4", live)] {
            offsets.push(bytes.len());
            change.encode(&mut bytes);
        }
        offsets.pop();
        let bytes = blanked(&bytes, offsets);
        let records: Vec<_> = each(&bytes).map(|change| change.record).collect();
        assert_eq!(records, [Some(&b"1"[..]), None, None, Some(b"4")]);
        assert!(each(&bytes).all(|change| change.is_blank != change.is_visible()));
    }
}
