//! The future of a function that other crates call.
//!
//! Each crate that awaits an `async fn` compiles it again, with every `async fn` that it awaits in turn. A function that
//! returns a box is compiled once, for the price of one allocation.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use sync_wrapper::SyncWrapper;

/// Like [`BoxFuture`], but also `Sync`. So a released `async fn` stays `Sync` if it awaits one.
#[must_use = "futures do nothing unless they are awaited"]
pub struct Boxed<'a, T>(SyncWrapper<BoxFuture<'a, T>>);

impl<'a, T> Boxed<'a, T> {
    /// Moves a future to the heap.
    pub fn new(future: impl Future<Output = T> + Send + 'a) -> Self {
        Self(SyncWrapper::new(Box::pin(future)))
    }
}

impl<T> Future for Boxed<'_, T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        self.0.get_mut().as_mut().poll(context)
    }
}
