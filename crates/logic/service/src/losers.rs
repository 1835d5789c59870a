//! The values that lose against a concurrent write. No reader of a bucket with `latest` sees them, and the next write drops them.

use slipring_model::Dot;

use crate::cell::{Cell, Content, Sibling};
use crate::order::{Rules, Union, value_of};

impl<'a> Cell<'a> {
    /// The values that do not win, unless the winner is the same, or is a score that they were not meant to replace.
    pub fn losers(&self) -> impl Iterator<Item = &Sibling<'a>> {
        let winner = self.base().filter(|_| self.siblings.len() > 1);
        let differs = move |sibling: &Sibling<'_>| {
            sibling.is_candidate()
                && winner.is_some_and(|winner| {
                    let is_other = winner.content != sibling.content || winner.kind() != sibling.kind();
                    is_other && !sibling.yields_to(winner)
                })
        };
        self.siblings
            .iter()
            .filter(move |sibling| matches!(sibling.content, Content::Register(_)) && differs(sibling))
    }

    /// As [`Cell::losers`], without those that the service merges into the value.
    pub fn discarded<'c>(
        &'c self,
        rules: &'c dyn Rules,
    ) -> impl Iterator<Item = (&'c Sibling<'a>, &'c [u8])> {
        let parts = Union::of(self, 0, rules).map(|union| union.parts).unwrap_or_default();
        let merged: Vec<Dot> = parts.iter().map(|part| part.dot).collect();
        self.losers().filter_map(move |loser| match &loser.content {
            Content::Register(bytes) if !merged.contains(&loser.dot) => Some((loser, &**bytes)),
            _ => None,
        })
    }

    /// As [`Cell::hidden_increments`], also under a value that the service merges.
    #[must_use]
    pub fn discarded_increments(&self, rules: &dyn Rules) -> Option<(&Sibling<'_>, Vec<u8>)> {
        let increments = self.increments()?;
        if value_of(self, 0, Some(rules)) == self.value(0) {
            self.hidden_increments()
        } else {
            Some(increments)
        }
    }

    /// Whether the key is deleted or expired, and only losers keep its cell from the purge.
    #[must_use]
    pub fn has_only_losers(&self, rules: Option<&dyn Rules>) -> bool {
        self.losers().next().is_some() && value_of(self, 0, rules).is_none()
    }
}

impl Sibling<'_> {
    /// Whether a command for hashes, sets or sorted sets has written it.
    #[must_use]
    pub fn is_of_collection(&self) -> bool {
        self.has_kind()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use slipring_model::{Actor, Timestamp};

    use super::*;
    use crate::Change;

    /// Merges values that begin with a plus.
    struct Pluses;

    impl Rules for Pluses {
        fn merged(&self, one: &[u8], other: &[u8]) -> Option<Vec<u8>> {
            (one.starts_with(b"+") && other.starts_with(b"+")).then(|| one.max(other).to_vec())
        }

        fn sort_key_of(&self, _: &[u8], _: &[u8]) -> Option<Bytes> {
            None
        }
    }

    /// The discarded ones among concurrent values, of which the last is the latest. A minus deletes.
    fn discarded(values: &'static str) -> (String, bool) {
        let change = |value: &'static str| match value {
            "-" => Change::Remove { seen: None },
            _ => Change::Put { value: value.into(), expires_at: None, seen: None },
        };
        let changes: Vec<Change> = values.split(' ').map(change).collect();
        let cell = (1..).zip(&changes).fold(Cell::default(), |cell, (assignment, change)| {
            let dot = Dot { actor: Actor { assignment, incarnation: 1 }, counter: 1 };
            cell.merge(Cell::default().changed(change, dot, Timestamp(assignment)))
        });
        assert_eq!(cell.parts().into_iter().fold(Cell::default(), Cell::merge), cell);
        assert_eq!(cell.parts().len(), changes.len());
        let lost: Vec<_> = cell.discarded(&Pluses).map(|(_, bytes)| String::from_utf8_lossy(bytes)).collect();
        (lost.join(" "), cell.has_only_losers(Some(&Pluses)))
    }

    #[test]
    fn only_values_that_no_reader_sees_are_discarded() {
        let cases = [
            ("a", "", false),
            ("a b c", "a b", false),
            ("a a", "", false),
            ("- a", "", false),
            ("a -", "a", true),
            ("+a +b", "", false),
            ("+a -", "", false),
            ("+a b", "+a", false),
            ("+a +b c", "+a +b", false),
            ("+a b +c", "b", false),
            ("a +b +c", "a", false),
            ("+a +b c -", "+a +b c", true),
        ];
        for (values, lost, has_only_losers) in cases {
            assert_eq!(discarded(values), (lost.to_owned(), has_only_losers), "{values}");
        }
    }
}
