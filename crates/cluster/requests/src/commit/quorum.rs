//! Commits through quorums: requests with the same coordinator and replicas form a batch.
//!
//! Invariant: a request that joins no batch starts after all earlier requests of its caller.

use std::any::TypeId;
use std::sync::Arc;
use std::time::Duration;

use slipring_model::bucket::EngineKind;
use slipring_model::limits;
use slipring_service::{Access, Found};
use slipring_tasks::let_others_run;

use super::{Admitted, Committer, TransactionBody};
use crate::admission::Lookup;
use crate::batching::forming::Forming;
use crate::batching::list::{Kind, List};
use crate::batching::shared::{Duty, SharedBatch};
use crate::batching::start::{self, can_share};
use crate::operation::transaction::QuorumTransaction;
use crate::operation::{Operation, Steps};
use crate::params::RequestParams;
use crate::protocol::needs_strong;
use crate::requests::Requests;
use crate::search;
use crate::target::Target;

/// A request with a shorter timeout joins no batch, because a batch may end it some milliseconds early.
const TIMEOUT_MIN: Duration = Duration::from_millis(100);
/// The only copy runs at most this many transactions in a row, because each may be a script of some milliseconds.
const LOCAL_TRANSACTIONS_MAX: usize = 32;

#[derive(Default)]
pub(crate) struct QuorumCommitter {
    /// The batches of reads, and those of writes. They may contain requests of other callers.
    batches: [Forming; 2],
    /// Whether the caller has more than one request, or lets other callers add theirs.
    is_batching: bool,
    /// The type of the previous request, if that was a write to the only copy on disk.
    previous_write: Option<TypeId>,
    /// Whether the last such write has followed another one. The next one then likely begins a pipeline, and waits for its rest.
    was_pipelined: bool,
    /// See [`begin_sequence`](crate::begin_sequence).
    is_sequence: bool,
    /// The requests that have joined a batch since the caller's last [`prefetch_window`](crate::prefetch_window).
    pub(crate) joined: usize,
}

impl QuorumCommitter {
    pub(super) fn batching() -> Self {
        Self { is_batching: true, ..Self::default() }
    }

    pub(crate) fn begin_sequence(&mut self, requests: &Arc<Requests>) {
        if !self.is_sequence {
            self.start(requests);
            self.is_sequence = true;
        }
    }

    /// Whether a batch saves anything. For the only copy it can save only writes to the disk.
    #[inline(always)]
    pub(crate) fn gains_from_batch(&self, target: Target<'_>, shares_disk_write: bool) -> bool {
        let saves_write = || shares_disk_write && target.bucket.bucket.policy.engine == EngineKind::Disk;
        (target.place.alone().is_none() || saves_write()) && self.is_batching
    }

    /// Makes a request a member of a batch, and returns the list to which the caller must add it.
    #[inline]
    pub(crate) fn join(
        &mut self,
        admitted: Admitted<'_>,
        params: RequestParams,
        kind: Kind,
    ) -> Option<&mut dyn List> {
        let Admitted { requests, target, options, .. } = admitted;
        let shared = |is_read: bool| {
            let [reads, writes] = requests.shared_batches.here();
            if is_read { reads } else { writes }
        };
        let is_only_copy = target.place.alone().is_some();
        let was_pipelined = std::mem::replace(&mut self.was_pipelined, self.previous_write.is_some());
        let may_join = (!is_only_copy
            || self.previous_write.is_some()
            || was_pipelined && !params.is_transaction
            || params.is_sequence
            || shared(false).try_next())
            && can_share(target, &params)
            && options.deadline.is_none_or(|timeout| timeout >= TIMEOUT_MIN)
            && slipring_peering::traces::current().is_none();
        let previous = std::mem::replace(&mut self.previous_write, is_only_copy.then_some(kind.id));
        if !may_join {
            return None;
        }
        self.joined = self.joined.wrapping_add(1);
        // Each type has batches of its own, so the only copy would reorder writes of different types.
        if previous.is_some_and(|previous| previous != kind.id) {
            self.start_earlier(requests);
        }
        let batches = self.batches_for(&params);
        if batches.len() == 0 && !params.is_sequence {
            shared(params.is_read).lend(batches);
        }
        // Writes can wait for the disk. So the reads start as well, because some may be those of other callers.
        if batches.len() >= limits::BATCH_REQUESTS_MAX {
            self.start_earlier(requests);
        }
        start::join(requests, self.batches_for(&params), target, params, kind)
    }

    #[inline]
    fn batches_for(&mut self, params: &RequestParams) -> &mut Forming {
        let [reads, writes] = &mut self.batches;
        if params.is_read { reads } else { writes }
    }

    /// Starts all batches.
    #[inline(always)]
    pub(crate) fn start(&mut self, requests: &Arc<Requests>) {
        self.previous_write = None;
        self.is_sequence = false;
        self.start_earlier(requests);
    }

    /// Starts all batches before a request that has joined none.
    #[inline(always)]
    pub(crate) fn start_earlier(&mut self, requests: &Arc<Requests>) {
        for batches in &mut self.batches {
            if batches.len() > 0 {
                start::start(requests, batches);
            }
        }
    }

    #[inline]
    pub(crate) fn has_batches(&self) -> bool {
        self.batches.iter().any(|batches| batches.len() > 0)
    }

    /// Starts all batches together with those of other callers that are ready now.
    pub(crate) async fn start_shared(&mut self, requests: &Arc<Requests>) {
        let count = self.batches.iter().filter(|batches| batches.len() > 0).count();
        let mut queues = self.batches.iter_mut().zip(requests.shared_batches.here());
        // A caller with reads and writes would have to lead two shared batches.
        if let Some((batches, shared)) = queues.find(|(batches, _)| count == 1 && batches.len() > 0)
            && !self.is_sequence
            && shared.offer(batches) == Duty::Lead
        {
            let guard = StartOnDrop(requests, shared);
            let_others_run().await;
            std::mem::forget(guard);
            shared.end(batches);
        }
        self.start(requests);
    }

    /// Leaves the batches to other callers, who may wait for some of their requests.
    pub(crate) fn abandon(&mut self, requests: &Requests) {
        for (batches, shared) in self.batches.iter_mut().zip(requests.shared_batches.here()) {
            if batches.len() > 0 {
                shared.keep(batches);
            }
        }
    }

    /// `access` chooses the coordinator: any replica may coordinate a read.
    fn push_transaction(
        &mut self,
        admitted: Admitted<'_>,
        mut transaction: QuorumTransaction,
        access: Access,
    ) {
        let Admitted { requests, target, options, began } = admitted;
        let mut params = requests.params(target, access, options, began).for_transaction(&transaction);
        let is_only_copy = target.place.alone().is_some();
        params.is_sequence = self.is_sequence && is_only_copy;
        transaction._waiting = Some(requests.accept(requests.can_answer_now(target, params.access)));
        if !self.gains_from_batch(target, !params.is_read) || !transaction.fits_batch() {
            self.start(requests);
        } else if let Some(list) = self.join(admitted, params, Kind::of::<QuorumTransaction>()) {
            list.push(transaction);
            // A full batch starts at once, so that it takes no time from the timeout of the next request.
            if is_only_copy && self.batches_for(&params).len() >= LOCAL_TRANSACTIONS_MAX {
                self.start_earlier(requests);
            }
            return;
        }
        self.start_earlier(requests);
        requests.start_transaction(target, params, transaction);
    }
}

impl Committer for QuorumCommitter {
    /// All nodes count a TTL on the agreed time, so its start does not matter.
    fn add(
        &mut self,
        admitted: Admitted<'_>,
        mut operation: Box<dyn Operation>,
        lookup: Lookup,
        _: Option<u64>,
    ) {
        let Admitted { requests, target, options, began } = admitted;
        let mut access = operation.access();
        match lookup {
            Lookup::Search => {
                self.start(requests);
                let params = requests.params(target, access, options, began);
                return search::start(requests, operation, params, *options);
            }
            Lookup::Query => operation.set_found(Found::default()),
            Lookup::Header | Lookup::Named | Lookup::OnDemand => {}
        }
        if !operation.is_on_demand() {
            access = Access::ReadModifyWrite;
        }
        self.push_transaction(
            admitted,
            QuorumTransaction::new(Steps::inline([operation]), false, None),
            access,
        );
    }

    fn add_transaction(&mut self, admitted: Admitted<'_>, mut body: TransactionBody) {
        let checked = if body.client.is_some() || !body.conditions.is_empty() {
            Err(needs_strong(&admitted.target.bucket.bucket.name, "this transaction"))
        } else if let Some(error) = body.rejection.take().filter(|_| body.is_all_or_none) {
            Err(error)
        } else {
            body.check_keys(admitted.target, limits::TRANSACTION_REQUESTS_MAX)
        };
        if checked.is_err() || body.steps.is_empty() {
            return body.answer(admitted.requests, checked);
        }
        let transaction = QuorumTransaction::new(body.steps, body.is_all_or_none, None);
        self.push_transaction(admitted, transaction, Access::ReadModifyWrite);
    }
}

/// Starts shared batches if their first request is cancelled. Otherwise the others would wait for the next tick.
struct StartOnDrop<'a>(&'a Arc<Requests>, &'a SharedBatch);

impl Drop for StartOnDrop<'_> {
    fn drop(&mut self) {
        if tokio::runtime::Handle::try_current().is_ok() {
            start::start_abandoned(self.0, self.1);
        }
    }
}
