//! The place of a request's key.

use std::borrow::Cow;

use bytes::Bytes;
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

    /// Looks up the place of a key. Also returns the name of its header, unless that is the key. `position` is that of an `Address`.
    #[inline(always)]
    pub(crate) fn of_key(
        view: &'v View,
        bucket: BucketId,
        key: &Bytes,
        position: Option<Position>,
    ) -> Result<(Option<Bytes>, Self), Error> {
        let bucket = view.bucket(bucket).ok_or_else(|| missing(view, bucket))?;
        let together = &bucket.bucket.policy.together;
        if let Some(position) = position.filter(|_| !together.matches(key)) {
            return Ok((None, Self::within(view, bucket, position)));
        }
        let name = together.name(key);
        let target = Self::within(view, bucket, Position::of(&name));
        Ok((if let Cow::Owned(name) = name { Some(name.into()) } else { None }, target))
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
