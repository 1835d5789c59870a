//! No lost write: a read never sees a value that is older than a write acknowledged before the read began.
//!
//! One write explains each read: the write of the value that it saw. If it saw none, a deletion or an expired value explains
//! it. That write must not have been over, in real time, before the newest acknowledged write began. Wrong clocks excuse only
//! the time at which a value expires. A deletion that is undone is a lost write, and so is a value that is gone too early.
//!
//! Source: Lamport, "On Interprocess Communication" (1986), regular registers, for many writers as in Shao et
//! al. (2011); Dynamo (SOSP 2007), 4.5, for `r + w > n`.

use crate::history::{Action, Operation};
use crate::violation::Violation;

use super::{Terms, by_key};

/// Checks a history.
///
/// # Errors
/// The first read that has missed a write.
pub fn check(operations: &[Operation], terms: &Terms) -> Result<(), Violation> {
    check_with("no_lost_write", operations, terms, &Operation::latest_effect_ms)
}

/// Returns the last moment at which a write can have taken effect.
type LatestEffect<'f> = &'f dyn Fn(&Operation) -> u64;

/// Checks a history under the name of a rule.
pub(super) fn check_with(
    rule: &'static str,
    operations: &[Operation],
    terms: &Terms,
    latest_ms: LatestEffect<'_>,
) -> Result<(), Violation> {
    for operations in by_key(operations).values() {
        let is_write = |operation: &&&Operation| {
            operation.may_have_written() && !matches!(operation.action, Action::Add(_))
        };
        let writes: Vec<&Operation> = operations.iter().filter(is_write).copied().collect();
        for read in operations.iter().filter(|read| terms.must_be_fresh(read)) {
            if let Some(story) = missed(read, &writes, terms.skew_ms, latest_ms) {
                return Err(Violation::new(rule, story));
            }
        }
    }
    Ok(())
}

/// The write that a read has missed, if any.
fn missed(
    read: &Operation,
    writes: &[&Operation],
    skew_ms: u64,
    latest_ms: LatestEffect<'_>,
) -> Option<String> {
    let (seen, at) = read.seen()?;
    let explains = |write: &Operation| match (&write.action, seen) {
        (action, Some(seen)) => action.value() == Some(seen),
        (Action::Set { expires_at: Some(expires_at), .. }, None) => *expires_at <= at + skew_ms,
        (Action::Delete, None) => true,
        _ => false,
    };
    let explanations = || writes.iter().filter(|write| write.start_ms <= at && explains(write));
    let is_before = |write: &&&Operation| write.acked_at().is_some_and(|acked| acked < read.start_ms);
    let newest = writes.iter().filter(is_before).max_by_key(|write| write.start_ms)?;
    let is_new_enough = |write: &&Operation| latest_ms(write) >= newest.start_ms;
    if explanations().any(is_new_enough) {
        return None;
    }
    Some(format!("{}, but before it {}", read.describe(), newest.describe()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::check::samples::{acked, get, operation, set, unknown};
    use crate::history::{BucketKind, Outcome};

    fn is_kept(operations: &[Operation]) -> bool {
        check(operations, &Terms::default()).is_ok()
    }

    fn delete(start_ms: u64, end: Option<(u64, Outcome)>) -> Operation {
        operation(Action::Delete, start_ms, end)
    }

    #[test]
    fn lost_acknowledged_write_is_found() {
        let write = set("a", 0, acked(10));
        assert!(is_kept(&[write.clone(), get(Some("a"), 20, 30)]));
        assert!(!is_kept(&[write.clone(), get(None, 20, 30)]));
        assert!(is_kept(&[write, get(None, 5, 30)]), "the read began before the acknowledgement");
    }

    #[test]
    fn older_value_is_found_unless_it_may_be_concurrent() {
        let newest = set("b", 20, acked(30));
        let seen = |older: Operation| is_kept(&[older, newest.clone(), get(Some("a"), 40, 50)]);
        assert!(!seen(set("a", 0, acked(10))));
        assert!(seen(set("a", 0, acked(25))));
        assert!(seen(set("a", 0, unknown(10))));
        assert!(seen(set("a", 0, None)));
    }

    #[test]
    fn wrong_clocks_excuse_no_older_value() {
        let history = [set("a", 0, acked(10)), set("b", 20, acked(30)), get(Some("a"), 40, 50)];
        for skew_ms in [0, 10, 7_200_000] {
            assert!(check(&history, &Terms { skew_ms, ..Terms::default() }).is_err());
        }
    }

    #[test]
    fn wrong_clocks_excuse_early_expiry_by_their_error() {
        let mortal = Action::Set { value: "a".to_owned(), expires_at: Some(100) };
        let history = [operation(mortal, 0, acked(10)), get(None, 50, 60)];
        assert!(check(&history, &Terms { skew_ms: 39, ..Terms::default() }).is_err());
        assert!(check(&history, &Terms { skew_ms: 40, ..Terms::default() }).is_ok());
    }

    #[test]
    fn undone_deletion_is_found() {
        let history = [set("a", 0, acked(10)), delete(20, acked(30))];
        assert!(is_kept(&[&history[..], &[get(None, 40, 50)]].concat()));
        assert!(!is_kept(&[&history[..], &[get(Some("a"), 40, 50)]].concat()));
    }

    #[test]
    fn deletion_that_finds_no_value_counts_as_a_read() {
        let nothing = delete(20, Some((30, Outcome::NothingThere)));
        assert!(!is_kept(&[set("a", 0, acked(10)), nothing]));
    }

    #[test]
    fn expired_value_may_be_missing_only_after_its_time() {
        let action = Action::Set { value: "a".to_owned(), expires_at: Some(100) };
        let mortal = operation(action, 0, acked(10));
        assert!(is_kept(&[mortal.clone(), get(Some("a"), 99, 120)]));
        assert!(is_kept(&[mortal.clone(), get(None, 99, 120)]));
        assert!(!is_kept(&[mortal, get(None, 50, 60)]));
    }

    #[test]
    fn rule_depends_on_the_promise_of_the_bucket() {
        let mut history = [set("a", 0, acked(10)), get(None, 20, 30)];
        history.iter_mut().for_each(|operation| operation.bucket = BucketKind::Buffered);
        let with = |hosts_that_lost_power| Terms { hosts_that_lost_power, ..Terms::default() };
        assert!(check(&history, &with(0)).is_err());
        assert!(check(&history, &with(1)).is_ok());
        history[1].is_final = true;
        assert!(check(&history, &with(1)).is_err());
        assert!(check(&history, &with(2)).is_ok());
        let lossy = |bucket| Terms { lossy: BTreeSet::from([bucket]), ..Terms::default() };
        assert!(check(&history, &lossy(BucketKind::Buffered)).is_ok());
        assert!(check(&history, &lossy(BucketKind::Fsync)).is_err(), "another one is");
    }
}
