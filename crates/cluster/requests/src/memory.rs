//! The buckets and the running requests in the memory budget of the node.
//!
//! Invariant: a response counts before the change of its request is stored. So a lack of memory rejects a request without effect.

use std::cell::Cell;

use slipring_clients::Reservation;
use slipring_model::{BucketId, Error, ErrorKind, limits};
use slipring_replica::{Bucket, View};
use slipring_service::{Cells, Context};

use crate::operation::Operation;
use crate::requests::Requests;

/// A written value is copied into its record, and into the batch for the store.
const COPIES_OF_VALUE: usize = 2;

/// The memory of written values. A short command, such as `APPEND`, can write a large one.
pub(crate) struct ChangeMemory<'r> {
    reservation: Reservation<'r>,
    bytes: Cell<usize>,
}

impl ChangeMemory<'_> {
    /// Adds the changes of one request, or withdraws them.
    #[inline(always)]
    pub(crate) fn add(&self, cells: &mut Cells<'_>) -> Result<(), Error> {
        // Beyond this limit, a transaction fails, or has replaced its own changes.
        self.bytes.set(limits::TRANSACTION_BYTES_MAX.min(self.bytes.get() + cells.written_bytes()));
        self.reservation.resize(COPIES_OF_VALUE * self.bytes.get()).inspect_err(|_| cells.withdraw())
    }
}

impl Requests {
    /// Runs an operation whose response may have to wait. After an error it changes nothing.
    #[inline]
    pub(crate) fn run_counted(
        &self,
        target: (&View, BucketId),
        operation: &mut dyn Operation,
        context: &Context,
        cells: &mut Cells<'_>,
        changes: &ChangeMemory<'_>,
    ) -> Result<(), Error> {
        self.guard(operation.service(), cells, |cells| Self::run(target, operation, context, cells))?;
        changes.add(cells)?;
        operation.hold_response(&self.clients.memory).inspect_err(|_| cells.withdraw())
    }

    /// The memory for the changes of one request or transaction. The caller keeps it until they are stored.
    #[inline]
    pub(crate) fn change_memory(&self) -> ChangeMemory<'_> {
        ChangeMemory {
            reservation: Reservation::new(Some(self.clients.budget.execution())),
            bytes: Cell::new(0),
        }
    }

    /// Brings the buckets of a view into the budget, and updates their size there.
    pub(crate) fn count_buckets(&self, view: &View) {
        let budget = &self.clients.budget;
        let mut bytes = 0;
        for known in view.buckets() {
            known.bucket.count_requests_in(budget.execution());
            bytes += known.bucket.fixed_bytes();
        }
        // A larger node may have created the buckets. Requests still need some room, not least to delete a bucket.
        self.buckets_memory.lock().set(bytes.min(budget.buckets().bytes_max()));
    }

    /// Checks that the budget of this node has room for one more bucket.
    ///
    /// # Errors
    /// `Overloaded`: it has none.
    pub fn check_room_for_bucket(&self) -> Result<(), Error> {
        let pool = self.clients.budget.buckets();
        if pool.bytes() + Bucket::empty_bytes(self.local.view().bits) <= pool.bytes_max() {
            return Ok(());
        }
        let message = "the memory budget of this node has no room for another bucket; nothing was done: delete a bucket, or \
                       give the node more memory";
        Err(Error::new(ErrorKind::Overloaded, message))
    }
}

/// Keeps the summaries of all buckets within their common limit. Those of the bucket `in_use` go last.
///
/// Returns whether they were over the limit.
pub(crate) fn limit_summaries(view: &View, in_use: Option<&Bucket>) -> bool {
    let all = view.buckets().map(|known| &*known.bucket);
    let others = all.filter(|bucket| in_use.is_none_or(|in_use| in_use.id != bucket.id));
    Bucket::share_room_for_summaries(others.chain(in_use))
}
