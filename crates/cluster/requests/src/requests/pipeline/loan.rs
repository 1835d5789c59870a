//! The way of a pipeline back to the connection that has lent it to a shard.
//!
//! A connection with pipelines in several shards is woken once, by the last one.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

/// Receives what one connection has lent.
pub(crate) struct Lender<T>(Arc<Mutex<Returns<T>>>);

struct Returns<T> {
    returned: Vec<T>,
    /// The number of loans that have not ended.
    outstanding: usize,
    /// Whether a loan was dropped, as happens when the node stops.
    has_lost: bool,
    waker: Option<Waker>,
}

/// The duty to return one thing.
pub(crate) struct Loan<T>(Option<Arc<Mutex<Returns<T>>>>);

/// A loan will never return.
pub(crate) struct Lost;

impl<T> Default for Lender<T> {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(Returns {
            returned: Vec::new(),
            outstanding: 0,
            has_lost: false,
            waker: None,
        })))
    }
}

impl<T> Lender<T> {
    #[inline]
    pub(crate) fn lend(&self) -> Loan<T> {
        self.0.lock().outstanding += 1;
        Loan(Some(Arc::clone(&self.0)))
    }

    #[inline]
    pub(crate) fn try_take(&self) -> Option<T> {
        self.0.lock().returned.pop()
    }

    #[inline]
    pub(crate) fn poll_take(&self, context: &Context<'_>) -> Poll<Result<T, Lost>> {
        let mut returns = self.0.lock();
        match returns.returned.pop() {
            Some(returned) => Poll::Ready(Ok(returned)),
            None if returns.has_lost => Poll::Ready(Err(Lost)),
            None => {
                returns.waker = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl<T> Loan<T> {
    /// With `is_urgent`, the lender does not wait for its other loans.
    #[inline]
    pub(crate) fn repay(mut self, thing: T, is_urgent: bool) {
        self.end(is_urgent, |returns| returns.returned.push(thing));
    }

    #[inline]
    fn end(&mut self, is_urgent: bool, note: impl FnOnce(&mut Returns<T>)) {
        let Some(shared) = self.0.take() else { return };
        let mut returns = shared.lock();
        note(&mut returns);
        returns.outstanding -= 1;
        let is_due = is_urgent || returns.outstanding == 0;
        let waker = returns.waker.take_if(|_| is_due);
        drop(returns);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl<T> Drop for Loan<T> {
    #[inline]
    fn drop(&mut self) {
        self.end(true, |returns| returns.has_lost = true);
    }
}
