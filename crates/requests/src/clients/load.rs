//! The number of requests that clients of this node wait for.
//!
//! A node that accepts more requests than it can answer in time works for clients that have given up. So it slows down clients
//! with pipelines before that.

use std::sync::Arc;

use slipring_model::limits::REQUESTS_UNSLOWED_MAX;

/// The waiting requests. Each has a clone of the reference, so the number of references counts them.
#[derive(Default)]
pub(crate) struct Load(Arc<()>);

/// A request that waits for its answer.
pub(crate) struct Waiting {
    _reference: Arc<()>,
}

impl Load {
    /// Counts a request until the returned value is dropped.
    pub(crate) fn add(&self) -> Waiting {
        Waiting { _reference: Arc::clone(&self.0) }
    }

    /// Whether a client that waits for answers should send no more requests until it has them.
    pub(crate) fn is_high(&self) -> bool {
        Arc::strong_count(&self.0) > REQUESTS_UNSLOWED_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_count_until_they_are_answered() {
        let load = Load::default();
        let mut waiting: Vec<_> = (1..REQUESTS_UNSLOWED_MAX).map(|_| load.add()).collect();
        assert!(!load.is_high());
        waiting.push(load.add());
        assert!(load.is_high());
        waiting.pop();
        assert!(!load.is_high());
    }
}
