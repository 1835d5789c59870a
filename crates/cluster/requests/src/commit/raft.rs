//! Commits through Raft: the requests of one caller form one pipeline for each shard.

use slipring_model::{Error, limits};
use slipring_service::Found;
use smallvec::SmallVec;

use super::{Admitted, Committer, TransactionBody};
use crate::admission::Lookup;
use crate::labels::resolved_at;
use crate::operation::{Operation, Steps};
use crate::requests::Requests;
use crate::requests::item::Item;
use crate::requests::item::batch::BatchItem;
use crate::requests::item::transaction::{Conditions, TransactionItem, TtlStart};
use crate::requests::pipeline::{Lender, Pipeline, ShardAddress};

/// An idle connection keeps this many pipelines for its next commands.
const PIPELINES_KEPT: usize = 16;

#[derive(Default)]
pub(crate) struct RaftCommitter {
    pipelines: SmallVec<Box<Pipeline>, 1>,
    /// Present once it has lent commands.
    lender: Option<Lender<Box<Pipeline>>>,
    /// Pipelines that have returned empty.
    #[expect(clippy::vec_box, reason = "a job carries the box")]
    spare: Vec<Box<Pipeline>>,
    /// The length of the last pipeline. A new pipeline gets room for as many requests.
    usual_length: usize,
}

impl RaftCommitter {
    #[inline]
    pub(crate) fn start(&mut self, requests: &Requests) {
        let has_several = self.pipelines.len() > 1;
        while let Some(mut pipeline) = self.pipelines.pop() {
            pipeline.set_last_of_several(has_several && self.pipelines.is_empty());
            self.usual_length = pipeline.len().min(limits::BATCH_REQUESTS_MAX);
            pipeline.lend_from(&mut self.lender);
            pipeline.submit(requests);
        }
    }

    #[inline]
    pub(crate) fn lender(&self) -> Option<&Lender<Box<Pipeline>>> {
        self.lender.as_ref()
    }

    /// Takes commands that return to their connection.
    #[inline]
    pub(crate) fn lend(&mut self, admitted: Admitted<'_>, mut batch: Box<BatchItem>) {
        let requests = admitted.requests;
        let mut waiting = requests.accept(false);
        let further_commands = batch.len() - 1;
        if further_commands > 0 {
            requests.metrics.coordinated.inc_by(further_commands as u64);
            waiting.add_commands(further_commands);
        }
        batch.waiting = Some(waiting);
        self.push(admitted, Item::Batch(batch));
    }

    /// Resumes a pipeline that has returned, or keeps it for later commands.
    #[inline]
    pub(crate) fn lend_again(
        &mut self,
        requests: &Requests,
        mut pipeline: Box<Pipeline>,
        may_run: Result<(), Error>,
    ) {
        if pipeline.is_empty() {
            if self.spare.len() < PIPELINES_KEPT && pipeline.is_small() {
                self.spare.push(pipeline);
            }
            return;
        }
        pipeline.lend_from(&mut self.lender);
        pipeline.begin_job(requests);
        match may_run {
            Ok(()) => pipeline.submit(requests),
            Err(error) => pipeline.answer(requests, Err(error)),
        }
    }

    #[inline]
    fn push(&mut self, Admitted { requests, target, options, began }: Admitted<'_>, mut request: Item) {
        let bucket = &target.bucket.bucket;
        let mut shards = target.bucket.shards.unwrap_or(1);
        // Requests keep their order only within a pipeline. So all go by the shards that their caller has seen first, and the router
        // follows a split since then.
        if let Some(auto) = target.view.layout.auto_shards(bucket.id) {
            let earlier = self
                .pipelines
                .iter()
                .map(|pipeline| pipeline.address())
                .find(|address| address.bucket == bucket.id);
            let splits = || auto.splits_after(resolved_at().unwrap_or(u64::MAX));
            shards = earlier.map_or_else(|| shards >> splits(), |address| address.of);
        }
        let shard = target.position.shard(shards);
        if shards > 1 {
            request.note_places(&bucket.policy.together, shard, shards);
        }
        let address = ShardAddress { bucket: bucket.id, shard, of: shards };
        let limit = requests.local.timeouts.request;
        let timeout = options.deadline.map_or(limit, |asked| asked.min(limit));
        let deadline = began.after(timeout);
        request.state_mut().set_options(options);
        if let Some(pipeline) = self.pipelines.iter_mut().find(|pipeline| pipeline.address() == address) {
            return pipeline.push(request, deadline);
        }
        let mut pipeline =
            self.spare.pop().unwrap_or_else(|| Pipeline::with_capacity(self.usual_length.max(1)));
        pipeline.begin(address, timeout, target.view.epoch());
        pipeline.follow_rules(&bucket.policy.together);
        pipeline.push(request, deadline);
        self.pipelines.push(pipeline);
    }
}

impl Committer for RaftCommitter {
    fn add(
        &mut self,
        admitted: Admitted<'_>,
        mut operation: Box<dyn Operation>,
        lookup: Lookup,
        ttl_start_ms: Option<u64>,
    ) {
        match lookup {
            Lookup::Header | Lookup::OnDemand if ttl_start_ms.is_none() => {
                operation.count_in_load(admitted.requests.accept(false));
                let single = TransactionItem::single(admitted.target.position, operation);
                return self.push(admitted, Item::Transaction(single));
            }
            // The leader finds the cells.
            Lookup::Search | Lookup::Query => operation.set_found(Found::default()),
            _ => {}
        }
        let waiting = admitted.requests.accept(false);
        let mut conditions = Conditions::default();
        conditions.ttl_starts.extend(ttl_start_ms.map(|time_ms| TtlStart { step: 0, time_ms }));
        let steps = Steps::inline([operation]);
        let transaction =
            TransactionItem::of_steps(admitted.target.position, steps, conditions, None, waiting);
        self.push(admitted, Item::Transaction(transaction));
    }

    fn add_transaction(&mut self, admitted: Admitted<'_>, mut body: TransactionBody) {
        let checked = match body.rejection.take() {
            // A shard runs all requests of a transaction or none.
            Some(error) => Err(error),
            None => body.check_keys(admitted.target, limits::COMMAND_ARGUMENTS_MAX),
        };
        if checked.is_err() || body.names().next().is_none() {
            return body.answer(admitted.requests, checked);
        }
        if body.is_all_or_none {
            body.conditions.groups = std::iter::once(0..body.steps.len()).collect();
        }
        let waiting = admitted.requests.accept(false);
        let TransactionBody { steps, conditions, client, .. } = body;
        let transaction =
            TransactionItem::of_steps(admitted.target.position, steps, conditions, client, waiting);
        self.push(admitted, Item::Transaction(transaction));
    }
}
