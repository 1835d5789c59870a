//! A shared pointer that hides the fields of its target from the compiler.
//!
//! For each future that holds an `Arc<T>`, the compiler visits every type that `T` contains, to prove `Send`. For a whole
//! node that takes longer than to compile the future. A trait object needs the proof once.

use std::borrow::Borrow;
use std::ops::Deref;
use std::sync::{Arc, Weak};

/// Like `Arc<T>`, at the price of one indirect call for each access.
pub struct Opaque<T>(Arc<dyn Borrow<T> + Send + Sync>);

/// Like `Weak<T>`.
pub struct WeakOpaque<T>(Weak<dyn Borrow<T> + Send + Sync>);

impl<T> WeakOpaque<T> {
    /// A pointer to the same target.
    #[must_use]
    pub fn of(strong: &Opaque<T>) -> Self {
        Self(Arc::downgrade(&strong.0))
    }

    /// `None` once the target is dropped.
    #[must_use]
    pub fn upgrade(&self) -> Option<Opaque<T>> {
        self.0.upgrade().map(Opaque)
    }
}

impl<T> Clone for WeakOpaque<T> {
    fn clone(&self) -> Self {
        Self(Weak::clone(&self.0))
    }
}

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
