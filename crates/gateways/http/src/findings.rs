//! Carries the bucket and the error of a request from its handler to the code that measures it.

use std::cell::Cell;

use slipring_model::{BucketId, Error};
use slipring_node::ErrorClass;

/// What the handler of a request has found, for the figures of its bucket.
#[derive(Clone, Copy, Default)]
pub(crate) struct Findings {
    pub(crate) bucket: Option<BucketId>,
    pub(crate) error: Option<ErrorClass>,
}

tokio::task_local! {
    static FINDINGS: Cell<Findings>;
}

/// Notes the bucket in whose figures the current request counts.
pub fn note_bucket(bucket: BucketId) {
    // The body of a stream runs after the measurement.
    let _ = FINDINGS.try_with(|found| found.set(Findings { bucket: Some(bucket), ..found.get() }));
}

/// Notes the error that the client of the current request receives.
pub(crate) fn note_error(error: &Error) {
    let _ =
        FINDINGS.try_with(|found| found.set(Findings { error: Some(ErrorClass::of(error)), ..found.get() }));
}

/// Runs a handler, and also returns what it has noted.
pub(crate) async fn collect<R>(handle: impl Future<Output = R>) -> (R, Findings) {
    FINDINGS.scope(Cell::default(), async { (handle.await, FINDINGS.with(Cell::get)) }).await
}
