//! The typed calls of a program on its entities.

use std::marker::PhantomData;

use super::{Entity, EntityRequest, EntityResponse, EntityService};
use crate::{Bucket, Builder, CallOptions, Error, ErrorKind, IntoBytes, Node};

/// A handle for all entities of one type, from [`Node::entities`]. Any node reaches any entity.
///
/// Both calls fail without effect with `Unavailable` if the shard has no leader, and with `Internal` if the entity panics or its
/// state cannot be decoded.
pub struct Entities<E> {
    bucket: Bucket,
    entity: PhantomData<fn() -> E>,
}

impl Builder {
    /// Runs the entities of a type, with their alarms. Every member of the cluster needs this call.
    #[must_use]
    pub fn entity<E: Entity>(self) -> Self {
        self.service(EntityService::<E>::get())
    }
}

impl Node {
    /// The entities of a type. Creates their bucket if it is missing.
    ///
    /// # Errors
    /// - `Invalid`: the node was built without [`Builder::entity`].
    /// - `Unavailable`: the bucket is missing, and the layout group has no majority.
    pub async fn entities<E: Entity>(&self) -> Result<Entities<E>, Error> {
        Ok(Entities { bucket: self.bucket_of(EntityService::<E>::get()).await?, entity: PhantomData })
    }
}

impl<E: Entity> Entities<E> {
    /// Calls [`Entity::read`] on the entity with this key.
    ///
    /// # Errors
    /// Those of both calls.
    pub async fn read(&self, key: impl IntoBytes, query: E::Query) -> Result<E::Answer, Error> {
        match self.bucket.call(EntityService::<E>::get(), key, EntityRequest::Read(query)).await? {
            EntityResponse::Answer(answer) => Ok(answer),
            EntityResponse::Reply(_) => Err(wrong_response()),
        }
    }

    /// Calls [`Entity::write`] on the entity with this key, and returns after the commit.
    ///
    /// # Errors
    /// Those of both calls, and:
    /// - `OutcomeUnknown`: the command may have taken effect.
    /// - `Invalid`: the state or a message is too large.
    /// - `Overloaded`: the outbox is full, because a queue takes no messages.
    pub async fn write(&self, key: impl IntoBytes, command: E::Command) -> Result<E::Reply, Error> {
        match self.bucket.call(EntityService::<E>::get(), key, EntityRequest::Write(command)).await? {
            EntityResponse::Reply(reply) => Ok(reply),
            EntityResponse::Answer(_) => Err(wrong_response()),
        }
    }

    /// The same entities with other options for each call, such as a deadline.
    #[must_use]
    pub fn with(&self, options: CallOptions) -> Self {
        Self { bucket: self.bucket.with(options), entity: PhantomData }
    }

    /// Their bucket, for scans, queries and transactions.
    #[must_use]
    pub fn bucket(&self) -> &Bucket {
        &self.bucket
    }
}

impl<E> Clone for Entities<E> {
    fn clone(&self) -> Self {
        Self { bucket: self.bucket.clone(), entity: PhantomData }
    }
}

impl<E> std::fmt::Debug for Entities<E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Entities").field("bucket", &self.bucket).finish()
    }
}

fn wrong_response() -> Error {
    Error::new(ErrorKind::Internal, "an entity gave a response of the wrong kind; please report this bug")
}
