//! Commits through Raft: the requests of one caller form one pipeline for each shard.

use slipring_model::limits;
use slipring_service::{Access, Found};
use smallvec::SmallVec;

use super::{Admitted, Committer, TransactionBody};
use crate::admission::Lookup;
use crate::labels::resolved_at;
use crate::operation::{Operation, Steps};
use crate::requests::Requests;
use crate::requests::pipeline::{Pipeline, ShardAddress};
use crate::requests::strong::{Conditions, ShardRequest, TtlStart};

#[derive(Default)]
pub(crate) struct RaftCommitter {
    pipelines: SmallVec<[(ShardAddress, Pipeline); 1]>,
    /// The length of the last pipeline. A new pipeline gets room for as many requests.
    usual_length: usize,
}

impl RaftCommitter {
    #[inline]
    pub(crate) fn start(&mut self, requests: &Requests) {
        while let Some((shard, pipeline)) = self.pipelines.pop() {
            self.usual_length = pipeline.len().min(limits::BATCH_REQUESTS_MAX);
            pipeline.submit(requests, shard);
        }
    }

    #[inline]
    fn push(
        &mut self,
        Admitted { requests, target, options, began }: Admitted<'_>,
        mut request: ShardRequest,
    ) {
        let bucket = &target.bucket.bucket;
        let mut shards = target.bucket.shards.unwrap_or(1);
        // Requests keep their order only within a pipeline. So all go by the shards that their caller has seen first, and the router
        // follows a split since then.
        if let Some(auto) = target.view.layout.auto_shards(bucket.id) {
            let earlier = self.pipelines.iter().find(|(address, _)| address.bucket == bucket.id);
            let splits = || auto.splits_after(resolved_at().unwrap_or(u64::MAX));
            shards = earlier.map_or_else(|| shards >> splits(), |(address, _)| address.of);
        }
        let shard = target.position.shard(shards);
        if shards > 1 {
            request.note_places(shard, shards);
        }
        let address = ShardAddress { bucket: bucket.id, shard, of: shards };
        let deadline = requests.params(target, Access::Read, options, began).deadline;
        request.set_options(options);
        if let Some((_, pipeline)) = self.pipelines.iter_mut().find(|(other, _)| *other == address) {
            return pipeline.push(request, deadline);
        }
        let mut pipeline = Pipeline::new(self.usual_length.max(1), deadline.since(began));
        pipeline.set_epoch(target.view.epoch());
        pipeline.push(request, deadline);
        self.pipelines.push((address, pipeline));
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
        let mut waiting = admitted.requests.accept(false);
        match lookup {
            Lookup::Header | Lookup::OnDemand if ttl_start_ms.is_none() => {
                let further_commands = operation.batch_length() - 1;
                if further_commands > 0 {
                    admitted.requests.metrics.coordinated.inc_by(further_commands as u64);
                    waiting.add_commands(further_commands);
                }
                operation.count_in_load(waiting);
                return self.push(admitted, ShardRequest::of(operation));
            }
            // The leader finds the cells.
            Lookup::Search | Lookup::Query => operation.set_found(Found::default()),
            _ => {}
        }
        let mut conditions = Conditions::default();
        conditions.ttl_starts.extend(ttl_start_ms.map(|time_ms| TtlStart { step: 0, time_ms }));
        self.push(
            admitted,
            ShardRequest::of_transaction(Steps::from_buf([operation]), conditions, None, waiting),
        );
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
        self.push(admitted, ShardRequest::of_transaction(body.steps, body.conditions, body.client, waiting));
    }
}
