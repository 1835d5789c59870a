//! The way of a pipeline back to the connection that has lent it to a shard.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

/// Receives what one connection has lent.
pub(crate) struct Lender<T>(Arc<Mutex<Returns<T>>>);

struct Returns<T> {
    returned: Vec<T>,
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
        Self(Arc::new(Mutex::new(Returns { returned: Vec::new(), has_lost: false, waker: None })))
    }
}

impl<T> Lender<T> {
    #[inline]
    pub(crate) fn lend(&self) -> Loan<T> {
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
    #[inline]
    pub(crate) fn repay(mut self, thing: T) {
        self.end(|returns| returns.returned.push(thing));
    }

    #[inline]
    fn end(&mut self, note: impl FnOnce(&mut Returns<T>)) {
        let Some(shared) = self.0.take() else { return };
        let mut returns = shared.lock();
        note(&mut returns);
        let waker = returns.waker.take();
        drop(returns);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl<T> Drop for Loan<T> {
    #[inline]
    fn drop(&mut self) {
        self.end(|returns| returns.has_lost = true);
    }
}
