//! One lock, for a program or a gateway.

use std::time::Duration;

use bytes::Bytes;
use slipring_coordination::lock::{Holding, LOCKS, Request, Response};
use slipring_model::{BucketId, Error};
use slipring_node::Node;

use crate::target::{Target, milliseconds, wrong_response};
use crate::waiting::{Attempt, Awaited, until_done};

/// A handle for one lock in a strong bucket. Dropping it releases nothing: a lease ends by its time or by [`Lock::release`].
///
/// Every method fails with `Invalid` if the bucket is not strong or a limit is exceeded, with `Unavailable` if the shard has no
/// leader, and with `OutcomeUnknown` if a change may have happened.
#[derive(Clone, Debug)]
pub struct Lock {
    target: Target,
    holder: String,
}

/// The lock on a key of a bucket.
#[must_use]
pub fn lock_at(node: &Node, bucket: BucketId, name: Bytes) -> Lock {
    Lock::on(Target::new(node, bucket, name))
}

impl Lock {
    pub(super) fn on(target: Target) -> Self {
        Self { target, holder: String::new() }
    }

    /// The same lock, with a description of its holder for people. It has at most 256 bytes.
    #[must_use]
    pub fn holder(self, holder: impl Into<String>) -> Self {
        Self { holder: holder.into(), ..self }
    }

    /// Takes the lock for `ttl`, and waits up to `wait` for it. Returns the fencing token, which is greater than all earlier ones.
    ///
    /// # Errors
    /// `Conflict` if the lock is still held after `wait`, and those of every method.
    pub async fn acquire(&self, ttl: Duration, wait: Duration) -> Result<u64, Error> {
        Ok(self.token_or_holding(ttl, wait).await??)
    }

    pub(super) async fn token_or_holding(
        &self,
        ttl: Duration,
        wait: Duration,
    ) -> Result<Result<u64, Holding>, Error> {
        let request = Request::Acquire { ttl_ms: milliseconds(ttl), holder: self.holder.clone() };
        // An invalid request must not wait in the line.
        request.check()?;
        let attempt = || async {
            match self.call(request.clone()).await? {
                Response::Acquired { token } => Ok(Attempt::Done(Ok(token))),
                Response::Held(holding) => {
                    let left = holding.left_ms.map(Duration::from_millis);
                    Ok(Attempt::Later(Err(holding), left))
                }
                _ => Err(wrong_response()),
            }
        };
        until_done((&self.target, Awaited::Lock), wait, attempt).await
    }

    /// Lets the lease of `token` end `ttl` from now. The token stays the same.
    ///
    /// # Errors
    /// `Conflict` if the lease has ended, and those of every method.
    pub async fn renew(&self, token: u64, ttl: Duration) -> Result<(), Error> {
        self.call(Request::Renew { token, ttl_ms: milliseconds(ttl) }).await.map(drop)
    }

    /// Frees the lock.
    ///
    /// # Errors
    /// `Conflict` if the lease of `token` has ended, and those of every method.
    pub async fn release(&self, token: u64) -> Result<(), Error> {
        self.call(Request::Release { token }).await.map(drop)
    }

    /// Returns the holder, or `None` if the lock is free.
    ///
    /// # Errors
    /// Those of every method.
    pub async fn inspect(&self) -> Result<Option<Holding>, Error> {
        match self.call(Request::Inspect).await? {
            Response::Held(holding) => Ok(Some(holding)),
            Response::Free => Ok(None),
            _ => Err(wrong_response()),
        }
    }

    async fn call(&self, request: Request) -> Result<Response, Error> {
        match self.target.call(&LOCKS, request).await? {
            Response::Refused(refusal) => Err(refusal.into()),
            response => Ok(response),
        }
    }
}
