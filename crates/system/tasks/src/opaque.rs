//! A shared pointer that hides the fields of its target from the compiler.
//!
//! For each future that holds an `Arc<T>`, the compiler visits every type that `T` contains, to prove `Send`. For a whole
//! node that takes longer than to compile the future. A trait object needs the proof once.

use std::borrow::Borrow;
use std::ops::Deref;
use std::sync::Arc;

/// Like `Arc<T>`, at the price of one indirect call for each access.
pub struct Opaque<T>(Arc<dyn Borrow<T> + Send + Sync>);

impl<T: Send + Sync + 'static> From<Arc<T>> for Opaque<T> {
    fn from(target: Arc<T>) -> Self {
        Self(target)
    }
}

impl<T> Clone for Opaque<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Deref for Opaque<T> {
    type Target = T;

    fn deref(&self) -> &T {
        (*self.0).borrow()
    }
}
