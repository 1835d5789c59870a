//! Ranges in the arguments of commands: of indices, of scores, and of members.

use std::ops::Range;

use bytes::Bytes;
use slipring_formats::double;
use slipring_model::Error;

use crate::call::Call;
use crate::fault::Done;
use crate::sorted_set::SortedSet;

/// The order in which a range of a sorted set is given.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum By {
    Rank,
    Score,
    Member,
}

/// A range of a sorted set. Each bound says whether it is included.
pub(super) enum Interval {
    Ranks(i64, i64),
    Scores([(f64, bool); 2]),
    Members([Bound; 2]),
}

pub(super) enum Bound {
    Least,
    Greatest,
    At(Bytes, bool),
}

/// The ranks from one index to another, both included. Negative ones count from the end.
pub(super) fn ranks(first: i64, last: i64, len: usize) -> Range<usize> {
    let absolute = |index: i64| if index < 0 { index.saturating_add(len as i64) } else { index };
    let (first, last) = (absolute(first).max(0), absolute(last).min(len as i64 - 1));
    if first > last { 0..0 } else { first as usize..last as usize + 1 }
}

impl Interval {
    /// Reads the words with the lower and the upper bound.
    pub(super) fn read(call: &Call<'_>, by: By, low: usize, high: usize) -> Done<Self> {
        Ok(match by {
            By::Rank => Self::Ranks(call.integer(low)?, call.integer(high)?),
            By::Score => Self::Scores([score(call.word(low))?, score(call.word(high))?]),
            By::Member => Self::Members([member(call.word(low))?, member(call.word(high))?]),
        })
    }

    pub(super) fn ranks(&self, set: &SortedSet<'_>) -> Result<Range<usize>, Error> {
        let (start, end) = match self {
            Self::Ranks(first, last) => return Ok(ranks(*first, *last, set.len())),
            Self::Scores([(low, has_low), (high, has_high)]) => {
                (set.rank_of_score(*low, !has_low)?, set.rank_of_score(*high, *has_high)?)
            }
            Self::Members([low, high]) => {
                // Such a range has a meaning only if all scores are equal.
                let mut common = 0.0;
                set.each(0..1, false, |_, score| {
                    common = score;
                    Ok(false)
                })?;
                let rank = |bound: &Bound, is_high| match bound {
                    Bound::Least => Ok(0),
                    Bound::Greatest => Ok(set.len()),
                    Bound::At(member, is_included) => set.rank(common, member, *is_included == is_high),
                };
                (rank(low, false)?, rank(high, true)?)
            }
        };
        Ok(start..end.max(start))
    }
}

fn score(word: &[u8]) -> Done<(f64, bool)> {
    let number = word.strip_prefix(b"(");
    let score = double::parse_bound(number.unwrap_or(word)).ok_or("ERR min or max is not a float")?;
    Ok((score, number.is_none()))
}

fn member(word: &Bytes) -> Done<Bound> {
    match &word[..] {
        b"-" => Ok(Bound::Least),
        b"+" => Ok(Bound::Greatest),
        [bracket @ (b'[' | b'('), ..] => Ok(Bound::At(word.slice(1..), *bracket == b'[')),
        _ => Err("ERR min or max not valid string range item".into()),
    }
}
