//! Counts one request of Envoy at all its limits.
//!
//! The counts are on different nodes, so no single step can change them all. A request with several limits first reads them.
//! Then it counts at the limit with the least room, and then at the others. If another request was faster, it returns its hits.
//!
//! Invariant: a refused request keeps no hits at a limit that had room for them. Costs always count.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use slipring_http::grpc::Deadline;
use slipring_model::{BucketId, Error, Parts, planted};
use slipring_node::accounts::{self, Caller, KeyUse, Right, User, with_caller};
use slipring_node::{CallOptions, Node};
use slipring_tasks::join_all;

use super::generated::v3::rate_limit_response::RateLimit;
use crate::limiter::{Algorithm, LIMITER, Limiter, Request, Rule, Verdict, verdict};

/// The caller of reads that the client has not asked for, so that it needs no permission for them.
static NODE_ITSELF: LazyLock<Caller> = LazyLock::new(|| Caller::of(&Arc::new(User::unrestricted())));

/// The count of one descriptor, and its latest state.
#[derive(Default)]
pub(super) struct Count {
    pub(super) key: Bytes,
    pub(super) limit: RateLimit,
    pub(super) period_ms: u64,
    pub(super) hits: Hits,
    /// Whether requests beyond the limit pass.
    pub(super) is_shadow: bool,
    /// Whether requests beyond the limit pass as long as another quota has room.
    pub(super) is_quota: bool,
    pub(super) is_over: bool,
    pub(super) remaining: u64,
    pub(super) reset_after_ms: u64,
    /// Whether the count has the hits of this request.
    pub(super) has_hits: bool,
}

/// The change of a count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hits {
    /// The hits of the whole request. A limit with room counts them only if the request passes.
    Requests(u64),
    /// The hits of one descriptor, which always count. 0 asks whether any room is left.
    Cost(u64),
    Returned(i64),
}

impl Default for Hits {
    fn default() -> Self {
        Self::Requests(1)
    }
}

/// One call of the limiter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Read,
    Count,
    Undo,
}

struct Calls<'c> {
    node: &'c Node,
    bucket: BucketId,
    deadline: Deadline,
    first_key: Bytes,
}

/// Counts a request, and updates the state of each count. Returns whether the request is refused.
pub(super) async fn run(node: &Node, mut counts: Vec<&mut Count>, deadline: Deadline) -> Result<bool, Error> {
    let Some(first_key) = counts.first().map(|count| count.key.clone()) else { return Ok(false) };
    let calls = Calls { node, bucket: node.own_bucket::<Limiter>().await?, deadline, first_key };
    // No descriptor counts before all of them are known to be allowed.
    for count in counts.iter().filter(|count| !calls.is_unchecked(count)) {
        let (right, used) = match count.hits {
            Hits::Cost(0) => (Right::Read, KeyUse::READS),
            _ => (Right::Write, KeyUse::BOTH),
        };
        accounts::check(right, Some(calls.bucket), &[(&count.key, used)], &[])?;
    }
    let mut parts = Parts::default();
    calls.count_all(&mut counts).await.err().into_iter().flatten().for_each(|error| parts.note_error(error));
    counts.iter().filter(|count| count.has_hits).for_each(|_| parts.note_done());
    parts.outcome("descriptors")?;
    Ok(is_refused(&counts))
}

/// Whether a limit is exceeded, or all quotas are.
fn is_refused(counts: &[&mut Count]) -> bool {
    let refuses = |count: &&mut Count| count.is_over && !count.is_shadow;
    let mut quotas = counts.iter().filter(|count| count.is_quota).peekable();
    counts.iter().any(|count| !count.is_quota && refuses(count))
        || quotas.peek().is_some() && quotas.all(refuses)
}

impl Calls<'_> {
    async fn count_all(&self, counts: &mut [&mut Count]) -> Result<(), Vec<Error>> {
        if counts.len() == 1 {
            return self.each(counts, |_| Some(Step::Count)).await;
        }
        let waits = |count: &Count| matches!(count.hits, Hits::Requests(_));
        self.each(counts, |count| Some(if waits(count) { Step::Read } else { Step::Count })).await?;
        // A single hit that does not fit changes nothing, so a flood of refused requests causes no writes.
        let is_due = |count: &Count| waits(count) && !(count.is_over && count.hits == Hits::Requests(1));
        if is_refused(counts) {
            return self.each(counts, |count| (is_due(count) && count.is_over).then_some(Step::Count)).await;
        }
        // Concurrent requests compete for the limit with the least room. Those that lose there have counted nowhere else.
        counts.sort_by_key(|count| (!waits(count) || count.is_shadow || count.is_quota, count.remaining));
        let count_due = |count: &Count| is_due(count).then_some(Step::Count);
        self.each(counts.get_mut(..1).unwrap_or_default(), count_due).await?;
        if !is_refused(counts) {
            self.each(counts.get_mut(1..).unwrap_or_default(), count_due).await?;
        }
        if is_refused(counts) {
            let is_spent = |count: &Count| waits(count) && count.has_hits && !count.is_over;
            self.each(counts, |count| is_spent(count).then_some(Step::Undo)).await?;
        }
        Ok(())
    }

    /// Takes a step at each count that has one, at the same time.
    async fn each(
        &self,
        counts: &mut [&mut Count],
        step_of: impl Fn(&Count) -> Option<Step>,
    ) -> Result<(), Vec<Error>> {
        let mut steps = Vec::new();
        for count in counts {
            steps.extend(step_of(count).map(|step| self.take(step, count)));
        }
        let errors: Vec<Error> = join_all(steps).await.into_iter().filter_map(Result::err).collect();
        if errors.is_empty() { Ok(()) } else { Err(errors) }
    }

    async fn take(&self, step: Step, count: &mut Count) -> Result<(), Error> {
        let (request, wanted) = count.request(step);
        let verdict = if step == Step::Read || self.is_unchecked(count) {
            with_caller(NODE_ITSELF.clone(), self.ask(&count.key, request)).await?
        } else {
            self.ask(&count.key, request).await?
        };
        (count.remaining, count.reset_after_ms) = (verdict.remaining, verdict.reset_after_ms);
        match request {
            Request::Take { count: 0, .. } => count.is_over = verdict.remaining < wanted.max(1),
            Request::Take { .. } => {
                (count.is_over, count.has_hits) =
                    (!verdict.is_allowed, verdict.is_allowed && step == Step::Count);
            }
            Request::Charge { .. } | Request::Reset => {
                (count.is_over, count.has_hits) = (!verdict.is_allowed, true)
            }
        }
        Ok(())
    }

    async fn ask(&self, key: &Bytes, request: Request) -> Result<Verdict, Error> {
        let options = CallOptions { deadline: self.deadline.left(), ..CallOptions::default() };
        verdict(self.node.call(&LIMITER, self.bucket, key.clone(), request, options).await?)
    }

    fn is_unchecked(&self, count: &Count) -> bool {
        // Planted bug: of several limits in one gRPC request, only the first needs a permission.
        planted("UncheckedGrpcBatch") && count.key != self.first_key
    }
}

impl Count {
    /// The request to the limiter, and the hits that must fit.
    fn request(&self, step: Step) -> (Request, u64) {
        let count = self.limit.requests_per_unit.into();
        let rule = Rule { count, period_ms: self.period_ms, algorithm: Algorithm::Window };
        let take = |count| Request::Take { rule, count };
        match (step, self.hits) {
            (_, Hits::Returned(hits)) => (take(-hits), 0),
            (Step::Read, Hits::Requests(hits)) | (_, Hits::Cost(hits @ 0)) => (take(0), hits),
            (Step::Undo, Hits::Requests(hits)) => (take(-signed(hits)), 0),
            (Step::Count, Hits::Requests(1)) => (take(1), 1),
            // Envoy may report a cost with the hits of a whole request, too.
            (_, Hits::Requests(cost) | Hits::Cost(cost)) => (Request::Charge { rule, cost }, cost),
        }
    }
}

fn signed(hits: u64) -> i64 {
    i64::try_from(hits).unwrap_or(i64::MAX)
}
