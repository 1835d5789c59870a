//! Queries on the order of a key's cells: their number, the rank of one, and pages in either direction.

use std::cmp::Ordering;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{IntoBytes, Place};

/// Asks for a page of cells in the order of [`Service::sort_key`](crate::Service::sort_key), for their number, and for a rank. Cells
/// without a sort key are not in that order.
///
/// The request gets the answers from [`Cells::found`](crate::Cells::found), [`Cells::cursor`](crate::Cells::cursor),
/// [`Cells::count`](crate::Cells::count) and [`Cells::rank`](crate::Cells::rank). It may change the cells of the page and the ranked one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Query {
    /// The largest number of cells on the page, at most 10,000.
    pub limit: usize,
    /// Whether the order runs from the greatest sort key to the least. That also applies to the rank.
    pub is_reversed: bool,
    /// The page has no cell before this sort key.
    pub from: Option<Bytes>,
    /// The page begins after this cursor.
    pub after: Option<Cursor>,
    /// The number of further cells that are left out at its beginning.
    pub skip: usize,
    /// The subkey of the cell that is ranked.
    pub ranked: Option<Bytes>,
}

/// The end of a page. It stays valid while cells come and go, and on every node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor(#[doc(hidden)] pub Place);

impl Query {
    /// Asks for the first cells. With a limit of 0, it only counts.
    #[must_use]
    pub fn first(limit: usize) -> Self {
        Self { limit, ..Self::default() }
    }

    /// Asks for the last cells, the very last one first.
    #[must_use]
    pub fn last(limit: usize) -> Self {
        Self { is_reversed: true, ..Self::first(limit) }
    }

    /// Begins at a sort key.
    #[must_use]
    pub fn from(self, sort_key: impl IntoBytes) -> Self {
        Self { from: Some(sort_key.into_bytes()), ..self }
    }

    /// Begins after the cursor of an earlier page, if there is one.
    #[must_use]
    pub fn after(self, cursor: Option<Cursor>) -> Self {
        Self { after: cursor, ..self }
    }

    /// Leaves out the first cells. That takes no time.
    #[must_use]
    pub fn skip(self, skip: usize) -> Self {
        Self { skip, ..self }
    }

    /// Also asks for the rank of the cell with a subkey.
    #[must_use]
    pub fn rank_of(self, subkey: impl IntoBytes) -> Self {
        Self { ranked: Some(subkey.into_bytes()), ..self }
    }

    /// The answers for a key whose cells have these places, in any order.
    pub(crate) fn answer(&self, mut places: Vec<Place>) -> Queried {
        places.sort_unstable();
        if self.is_reversed {
            places.reverse();
        }
        let before = if self.is_reversed { Ordering::Greater } else { Ordering::Less };
        let is_passed = |place: &Place| {
            self.from.as_ref().is_some_and(|from| place.0.cmp(from) == before)
                || self.after.as_ref().is_some_and(|Cursor(last)| place.cmp(last) != before.reverse())
        };
        let first = places.partition_point(is_passed).saturating_add(self.skip);
        let rest = places.get(first..).unwrap_or_default();
        let (page, later) = rest.split_at(self.limit.min(rest.len()));
        Queried {
            subkeys: page.iter().map(|(_, subkey)| subkey.clone()).collect(),
            cursor: page.last().filter(|_| !later.is_empty()).cloned().map(Cursor),
            count: places.len(),
            rank: places.iter().position(|(_, subkey)| Some(subkey) == self.ranked.as_ref()),
        }
    }
}

/// The answers of a replica to a query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct Queried {
    /// The subkeys of the page, in its order.
    pub subkeys: Vec<Bytes>,
    /// Present if more cells follow.
    pub cursor: Option<Cursor>,
    /// The number of all cells in the order.
    pub count: usize,
    /// The number of cells before the ranked one.
    pub rank: Option<usize>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_pages_and_ranks_in_both_directions() {
        let place = |name: &'static str| (Bytes::from(name), Bytes::from(name));
        let cursor = |name| Some(Cursor(place(name)));
        let cases = [
            (Query::first(2).rank_of("c"), "ab", cursor("b"), Some(2)),
            (Query::last(2).rank_of("c"), "dc", cursor("c"), Some(1)),
            (Query::first(2).after(cursor("b")), "cd", None, None),
            (Query::last(9).after(cursor("c")), "ba", None, None),
            (Query::first(1).from("b").skip(1), "c", cursor("c"), None),
            (Query::last(9).from("b").rank_of("x"), "ba", None, None),
            (Query::first(9).skip(usize::MAX), "", None, None),
        ];
        for (query, page, cursor, rank) in cases {
            let subkeys = page.bytes().map(|name| Bytes::from(vec![name])).collect();
            let queried = query.answer(["c", "a", "d", "b"].map(place).into());
            assert_eq!(queried, Queried { subkeys, cursor, count: 4, rank }, "{query:?}");
        }
    }
}
