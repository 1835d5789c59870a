//! The name of an open bucket, which follows the layout.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use slipring_model::BucketName;

/// The current name of a bucket. Clones share it.
#[derive(Clone)]
pub struct CurrentName(Arc<Mutex<BucketName>>);

impl CurrentName {
    pub(super) fn new(name: BucketName) -> Self {
        Self(Arc::new(Mutex::new(name)))
    }

    /// A copy of the name.
    #[must_use]
    pub fn get(&self) -> BucketName {
        self.0.lock().clone()
    }

    /// Adopts the name of a new layout.
    pub fn set(&self, name: &BucketName) {
        self.0.lock().clone_from(name);
    }
}

impl fmt::Display for CurrentName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().fmt(out)
    }
}
