//! A read on every key of a bucket. Source: the coverage queries of riak_core.
//!
//! The ring is divided into lanes that run at the same time. Each lane scans its keys, and reads them in request batches, as a
//! pipeline of a client does. It starts its next batch only when the program has asked for the responses of the previous one.
//!
//! Invariant: a key leaves its lane only with its response. So no failure skips or repeats a key.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use slipring_model::{BucketId, Error, ErrorKind, limits};
use slipring_requests::{Address, CallOptions, Turn};
use slipring_service::{Access, Service};
use slipring_tasks::Boxed;

use super::filter::KeyFilter;
use super::retries::Retries;
use super::scan::Scan;
use crate::events::current;
use crate::node::Node;

/// The number of parts of the ring that are read at the same time.
const LANES: u16 = 8;
/// The keys of the first batch of a lane, when the size of the responses is still unknown.
const FIRST_BATCH_KEYS: usize = 4;
/// The approximate bytes of responses for which later batches are sized.
const BATCH_BYTES: usize = 1024 * 1024;

/// The responses of a query on all partitions. It returns each key that exists throughout exactly once, in no particular order.
///
/// Dropping it ends the query.
pub struct CoverageQuery<S: Service> {
    lanes: FuturesUnordered<Boxed<'static, LaneStep<S>>>,
    responses: VecDeque<(Bytes, S::Response)>,
}

struct Lane<S: Service> {
    scan: Scan,
    service: &'static S,
    request: S::Request,
    /// The scanned keys without a response.
    keys: VecDeque<Bytes>,
    batch_keys: usize,
}

/// A lane after one batch. Its outcome has no responses only if the lane is finished.
struct LaneStep<S: Service> {
    lane: Lane<S>,
    outcome: Result<Vec<(Bytes, S::Response)>, Error>,
}

/// Prepares a query that runs a read on the keys of a bucket.
///
/// # Errors
/// `Invalid`: the request writes, the bucket belongs to another service, or the pattern is too long.
pub fn query<S: Service>(
    node: &Node,
    bucket: BucketId,
    options: CallOptions,
    service: &'static S,
    filter: &KeyFilter,
    request: S::Request,
) -> Result<CoverageQuery<S>, Error> {
    if service.access(&request) != Access::Read {
        let message = "a query on all partitions takes only requests with the access `Read`; nothing was done: scan the keys, \
                       and call the service for each";
        return Err(Error::new(ErrorKind::Invalid, message));
    }
    check_owner(node, bucket, S::NAME, S::BUILT_IN.shares)?;
    let lanes = FuturesUnordered::new();
    for slots in filter.slots(LANES) {
        let scan = Scan::of_slots(node, bucket, options, filter, vec![slots])?;
        let request = request.clone();
        lanes.push(
            Lane { scan, service, request, keys: VecDeque::new(), batch_keys: FIRST_BATCH_KEYS }.step(),
        );
    }
    Ok(CoverageQuery { lanes, responses: VecDeque::new() })
}

/// Each request checks this too, but a bucket without keys gets no request.
fn check_owner(node: &Node, bucket: BucketId, service: &str, shares: Option<&str>) -> Result<(), Error> {
    let view = node.running.local.view();
    let owner = current(&view, bucket)?.bucket.policy.service.as_str();
    if owner == service || shares == Some(owner) {
        return Ok(());
    }
    let message = format!("the bucket belongs to the service \"{owner}\"; query a bucket of \"{service}\"");
    Err(Error::new(ErrorKind::Invalid, message))
}

impl<S: Service> CoverageQuery<S> {
    /// Returns the next key with its response, or `None` when all keys have one. A cancelled call loses no response.
    ///
    /// # Errors
    /// `Unavailable`: a partition could not be read for 10 s, or for the `deadline` of the bucket's options. Also the errors of the
    /// request. Later calls try the same keys again, so the query never ends without them.
    pub async fn next(&mut self) -> Result<Option<(Bytes, S::Response)>, Error> {
        while self.responses.is_empty() {
            let Some(LaneStep { lane, outcome }) = self.lanes.next().await else { break };
            if !outcome.as_ref().is_ok_and(Vec::is_empty) {
                self.lanes.push(lane.step());
            }
            self.responses = outcome?.into();
        }
        Ok(self.responses.pop_front())
    }

    /// Combines all keys and their responses into one value.
    ///
    /// # Errors
    /// The first error of [`Self::next`].
    pub async fn fold<T>(
        mut self,
        initial: T,
        mut combine: impl FnMut(T, Bytes, S::Response) -> T,
    ) -> Result<T, Error> {
        let mut value = initial;
        while let Some((key, response)) = self.next().await? {
            value = combine(value, key, response);
        }
        Ok(value)
    }
}

impl<S: Service> Lane<S> {
    fn step(mut self) -> Boxed<'static, LaneStep<S>> {
        Boxed::new(async move {
            let outcome = self.next_responses().await;
            LaneStep { lane: self, outcome }
        })
    }

    async fn next_responses(&mut self) -> Result<Vec<(Bytes, S::Response)>, Error> {
        if self.keys.is_empty() {
            let Some(page) = self.scan.next_page().await? else { return Ok(Vec::new()) };
            self.keys = page.into();
        }
        let mut retries = Retries::new(&self.scan.options);
        loop {
            match self.read_batch().await {
                Ok(responses) => return Ok(responses),
                Err(error) => retries.pause(&self.scan.node, error).await?,
            }
        }
    }

    /// Runs the request on the first keys. It fails only if none of them gets a response.
    async fn read_batch(&mut self) -> Result<Vec<(Bytes, S::Response)>, Error> {
        let bucket = self.scan.pass_fence().await?;
        let keys: Vec<Bytes> = self.keys.drain(..self.batch_keys.min(self.keys.len())).collect();
        let mut turn = Turn::new(Arc::clone(&self.scan.node.running.requests));
        let mut deliveries = Vec::with_capacity(keys.len());
        {
            let arrival = &turn.arrival();
            for key in &keys {
                let address = Address { arrival, bucket, key, position: None, options: &self.scan.options };
                deliveries.push(turn.call(self.service, address, &self.request, Ok));
            }
        }
        turn.run();

        let mut responses = Vec::with_capacity(keys.len());
        let mut bytes = 0;
        let mut failure = None;
        for (key, delivery) in keys.into_iter().zip(deliveries) {
            match delivery.wait(turn.mailbox()).await {
                Ok(response) => {
                    bytes += postcard::serialized_size(&response)
                        .unwrap_or_else(|_| self.service.response_bytes(&response));
                    responses.push((key, response));
                }
                Err(error) => {
                    self.keys.push_front(key);
                    failure = Some(error);
                }
            }
        }
        // After a failure, a smaller batch may fit into the memory for requests.
        self.batch_keys = match failure {
            Some(_) => self.batch_keys.div_ceil(2),
            None => next_batch_keys(self.batch_keys, bytes / responses.len()),
        };
        match failure {
            Some(error) if responses.is_empty() => Err(error),
            _ => Ok(responses),
        }
    }
}

/// The size of the batch after one of `keys` keys, whose responses had `bytes_each` on average.
fn next_batch_keys(keys: usize, bytes_each: usize) -> usize {
    let fitting = BATCH_BYTES / bytes_each.max(1);
    fitting.min(keys * 4).clamp(1, limits::BATCH_REQUESTS_MAX)
}

impl<S: Service> std::fmt::Debug for CoverageQuery<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CoverageQuery").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_grow_only_while_responses_are_small() {
        assert_eq!([4, 16, 64].map(|keys| next_batch_keys(keys, 0)), [16, 64, limits::BATCH_REQUESTS_MAX]);
        assert_eq!(next_batch_keys(64, BATCH_BYTES / 2), 2);
        assert_eq!(next_batch_keys(64, 64 * BATCH_BYTES), 1);
    }
}
