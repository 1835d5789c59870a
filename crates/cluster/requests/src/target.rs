//! The place of a request's key.

use slipring_model::{BucketId, Error, ErrorKind, Position};
use slipring_replica::{BucketView, Place, View, switching};

/// The key that a request runs on, with its place in one view.
#[derive(Clone, Copy)]
pub(crate) struct Target<'v> {
    pub(crate) view: &'v View,
    pub(crate) bucket: &'v BucketView,
    pub(crate) place: &'v Place,
    pub(crate) position: Position,
}

impl<'v> Target<'v> {
    /// Looks up the place of a key.
    ///
    /// # Errors
    /// `Invalid`: there is no such bucket.
    #[inline(always)]
    pub(crate) fn of(view: &'v View, bucket: BucketId, position: Position) -> Result<Self, Error> {
        let Some((bucket, place)) = view.place(bucket, position) else {
            return Err(missing(view, bucket));
        };
        Ok(Self { view, bucket, place, position })
    }

    /// The target of a key in a bucket of `view`.
    #[inline]
    pub(crate) fn within(view: &'v View, bucket: &'v BucketView, position: Position) -> Self {
        let place = bucket.places.get(position.partition(view.bits).index());
        Self { view, bucket, place: place.expect("a bucket has a place for every position"), position }
    }

    /// The target of another key of the same bucket.
    #[inline]
    pub(crate) fn at(self, position: Position) -> Self {
        Self::within(self.view, self.bucket, position)
    }
}

#[cold]
fn missing(view: &View, bucket: BucketId) -> Error {
    if view.layout.conversions().current_id(bucket) != bucket {
        return switching();
    }
    Error::new(ErrorKind::Invalid, "there is no such bucket; create it first")
}
