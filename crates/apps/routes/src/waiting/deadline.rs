//! How the deadline of a gRPC call shortens a wait.

use std::time::Duration;

use slipring_http::grpc::Deadline;

use super::WAIT_MAX;

/// The end of a gRPC deadline that is kept for the last attempt and its response.
const DEADLINE_RESERVE: Duration = Duration::from_millis(500);

/// The wait of a gRPC call. It ends before the deadline, so that the client gets the result of the last attempt.
pub(crate) fn before(deadline: Deadline, wait_ms: u64) -> Duration {
    let wait = Duration::from_millis(wait_ms);
    // A wait beyond the limit is an error with any deadline.
    let left = deadline.left().filter(|_| wait <= WAIT_MAX);
    left.map_or(wait, |left| wait.min(left - DEADLINE_RESERVE.min(left / 2)))
}
