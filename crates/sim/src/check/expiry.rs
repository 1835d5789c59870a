//! Expiry: no client reads a value after its time, and all replicas drop its bytes soon after.
//!
//! This holds for every bucket, because each value has its own time. This rule also checks that no replica drops bytes too
//! early. That no client misses a value too early is part of [`no_lost_write`](super::no_lost_write).
//!
//! Source: Redis' expiry as seen by clients, with an absolute time in the value in place of each replica's clock.

use slipring_service::{Cell, Content, Sibling};

use crate::history::{Action, Operation};
use crate::violation::Violation;

use super::convergence::Copy;
use super::{Terms, by_key};

/// How long after its time a replica may hold the bytes of a value: many times the interval of sweeps, and the margin after
/// which values are dropped.
const SWEEP_MS: u64 = 2_000 + 2_000;
/// How long a node waits after a step forward of the agreed time before it drops values by that time.
const DROP_REST_MS: u64 = 10_000;

/// Checks a history: no client reads a value after its time.
///
/// # Errors
/// The first read that does.
pub fn check(operations: &[Operation], terms: &Terms) -> Result<(), Violation> {
    for operations in by_key(operations).values() {
        for read in operations {
            let Some((Some(seen), _)) = read.seen() else { continue };
            let ended_ms = read.end.as_ref().map_or(u64::MAX, |(at, _)| *at);
            let late_ms = terms.late_ms(read.start_ms, ended_ms);
            let is_over = |write: &&&Operation| match &write.action {
                Action::Set { value, expires_at: Some(at) } => value == seen && at + late_ms <= read.start_ms,
                _ => false,
            };
            if let Some(write) = operations.iter().find(is_over) {
                let story = format!("{}, after its time: {}", read.describe(), write.describe());
                return Err(Violation::new("expiry", story));
            }
        }
    }
    Ok(())
}

/// Checks the copies at `now_ms`: no value is held long after its time, and none was dropped before it. Times in records are
/// Unix times; the run began at `epoch_ms`.
///
/// # Errors
/// The first such value.
pub fn check_copies(copies: &[Copy], (epoch_ms, now_ms): (u64, u64), terms: &Terms) -> Result<(), Violation> {
    let late_ms = terms.late_ms(now_ms.saturating_sub(DROP_REST_MS + SWEEP_MS), now_ms);
    let limits = Limits { now_ms: epoch_ms + now_ms, late_ms, early_ms: terms.skew_ms };
    for copy in copies {
        for (key, record) in &copy.records {
            let cell = Cell::decode(record).map_err(|error| Violation::new("expiry", error.to_string()))?;
            let wrong = cell.siblings.iter().find_map(|sibling| wrong(sibling, &limits));
            if let Some(why) = wrong {
                let (key, bucket) = (String::from_utf8_lossy(key), copy.bucket);
                let story = format!("{bucket}/{key} on host {} at {now_ms} {why}: {cell:?}", copy.host);
                return Err(Violation::new("expiry", story));
            }
        }
    }
    Ok(())
}

/// How far from its time a value may be held or dropped, at a Unix time.
struct Limits {
    now_ms: u64,
    late_ms: u64,
    early_ms: u64,
}

fn wrong(sibling: &Sibling<'_>, limits: &Limits) -> Option<&'static str> {
    let Limits { now_ms, late_ms, early_ms } = limits;
    match (&sibling.content, sibling.expires_at) {
        (Content::Register(_), Some(at)) if at + SWEEP_MS + late_ms < *now_ms => {
            Some("is held after its time")
        }
        (Content::Expired, Some(at)) if at > now_ms + early_ms => Some("was dropped before its time"),
        (Content::Expired, None) => Some("was dropped though it lasts"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use slipring_model::{PartitionId, Timestamp};

    use super::*;
    use crate::check::samples::{acked, get, operation};
    use crate::history::BucketKind;

    #[test]
    fn expired_value_that_is_read_is_found_in_any_bucket() {
        let action = Action::Set { value: "a".to_owned(), expires_at: Some(100) };
        let is_kept = |start, skew_ms| {
            let mut history = [operation(action.clone(), 0, acked(10)), get(Some("a"), start, 120)];
            history.iter_mut().for_each(|operation| operation.bucket = BucketKind::Cache);
            check(&history, &Terms { skew_ms, ..Terms::default() }).is_ok()
        };
        assert!(is_kept(99, 0), "the read may have taken place before");
        assert!(!is_kept(100, 0) && !is_kept(109, 9));
        assert!(is_kept(109, 10));
        let history = [operation(action, 0, acked(10)), get(Some("a"), 109, 120)];
        assert!(check(&history, &Terms { skew_ms: 9, reading_error_ms: 1, ..Terms::default() }).is_ok());
    }

    #[test]
    fn clock_jump_back_excuses_lateness_unless_outvoted() {
        let action = Action::Set { value: "a".to_owned(), expires_at: Some(100) };
        let history = [operation(action, 0, acked(10)), get(Some("a"), 300, 320)];
        let is_excused = |from, to, jump_back_ms| {
            let mut terms = Terms { jump_back_ms, ..Terms::default() };
            terms.outvoted_by_few.add(from, to);
            check(&history, &terms).is_ok()
        };
        assert!(is_excused(310, 400, 201) && is_excused(0, 300, 201));
        assert!(!is_excused(310, 400, 200), "the clock was not so far behind");
        assert!(!is_excused(0, 299, 201) && !is_excused(321, 400, 201), "enough others answered");
    }

    fn is_right(content: Content<'static>, expires_at: Option<u64>, now_ms: u64) -> bool {
        let (dot, stamp) = (slipring_model::Dot::default(), Timestamp(1));
        let sibling = Sibling { dot, stamp, expires_at, content, baselines: Vec::new(), cleared: None };
        let mut record = Vec::new();
        Cell { siblings: [sibling].into_iter().collect(), context: [dot].into_iter().collect() }
            .encode(&mut record);
        let records = [(b"k".to_vec(), record)].into_iter().collect();
        let copy = Copy { host: 0, bucket: "fsync", partition: PartitionId(0), records };
        check_copies(&[copy], (0, now_ms), &Terms { skew_ms: 10, ..Terms::default() }).is_ok()
    }

    #[test]
    fn bytes_that_stay_long_after_expiry_are_found() {
        let register = || Content::Register(b"a".as_slice().into());
        assert!(is_right(register(), Some(100), 100 + SWEEP_MS + 10));
        assert!(!is_right(register(), Some(100), 101 + SWEEP_MS + 10));
        assert!(is_right(register(), None, u64::MAX / 2));
    }

    #[test]
    fn bytes_dropped_before_expiry_are_found() {
        assert!(is_right(Content::Expired, Some(100), 90));
        assert!(!is_right(Content::Expired, Some(100), 89));
        assert!(!is_right(Content::Expired, None, 100));
    }
}
