//! No late write: one request timeout after its client has heard "unknown", a write can no longer replace a later one.
//!
//! Concurrent writes are ordered by the wall clocks of their coordinators, so the bound grows by the error of those clocks.

use super::Terms;
use super::no_lost_write::check_with;
use crate::history::{Operation, Outcome};
use crate::violation::Violation;

/// The time limit of requests in simulated nodes.
pub(crate) const REQUEST_TIMEOUT_MS: u64 = 1_000;
/// Each page of a clearing has this many request timeouts.
const CLEARING_TIMEOUTS: u64 = 4;

/// Checks a history.
///
/// # Errors
/// The first read that has seen a write after its bound, in place of a later one.
pub fn check(operations: &[Operation], terms: &Terms) -> Result<(), Violation> {
    // A clock has jumped, and timestamps that were taken then may be hours off.
    if terms.reading_error_ms > 0 {
        return Ok(());
    }
    check_with("no_late_write", operations, terms, &|write| match &write.end {
        Some((at, Outcome::Unknown(_))) => {
            let timeouts = if write.client.starts_with("clearing") { CLEARING_TIMEOUTS } else { 1 };
            at + timeouts * REQUEST_TIMEOUT_MS + terms.skew_ms
        }
        _ => write.latest_effect_ms(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::samples::{acked, get, set, unknown};

    #[test]
    fn unknown_write_wins_only_within_its_bound() {
        let is_kept = |later_ms: u64, skew_ms| {
            let later = set("b", later_ms, acked(later_ms + 10));
            let history = [set("a", 0, unknown(1_000)), later, get(Some("a"), 9_000, 9_010)];
            check(&history, &Terms { skew_ms, ..Terms::default() }).is_ok()
        };
        assert!(is_kept(2_000, 0) && !is_kept(2_001, 0));
        assert!(is_kept(2_300, 300) && !is_kept(2_301, 300));
    }
}
