//! Brings a request to this node's copies of its keys in a quorum bucket, and stores its changes there.

use bytes::Bytes;
use slipring_model::{BucketId, Error, ErrorKind, Moment};
use slipring_replica::{CellAddress, Executed, Refusal, StampClock, View, Writer, damaged, transaction};
use slipring_service::{Access, Bundle, Cell, Cells, Context, Service};

use crate::failure::with_service;
use crate::local_node::LocalNode;
use crate::local_node::arrival::Arrival;
use crate::on_demand::TimeSlice;
use crate::operation::Operation;
use crate::operation::run::{CellRunner, ChangeMemory, Output};
use crate::operation::transaction::QuorumTransaction;
use crate::requests::Requests;
use crate::stand_ins;
use crate::target::Target;

const TOO_SHORT: &str = "the first cells of the key are too many or too large, or the replicas differ too much; nothing was done: search for fewer";

/// The error of a request that was not run, because its search had found too few cells. No other error of a request is a
/// `Conflict`, so the search knows it by its kind, also from another node.
fn too_short() -> Error {
    Error::new(ErrorKind::Conflict, TOO_SHORT)
}

/// The result of a request on this node's copies.
pub(crate) type Applied = Result<Executed<Result<(), Error>>, Refusal>;

/// The demands of a request on its change.
#[derive(Clone, Copy)]
pub(crate) struct Demands {
    /// Whether no other replica needs the change.
    pub(crate) is_alone: bool,
    /// Whether the request runs as a blind write.
    pub(crate) is_blind: bool,
    /// The acknowledgements that the request itself asks for.
    pub(crate) write_acks: Option<u8>,
    /// From this moment on, the change gets no timestamp.
    pub(crate) deadline: Moment,
}

impl Demands {
    /// The demands of a request that this node answers alone.
    #[inline]
    pub(crate) fn alone(deadline: Moment) -> Self {
        Self { is_alone: true, is_blind: false, write_acks: None, deadline }
    }
}

impl Requests {
    /// Whether a write may still begin. Otherwise its client may have written a newer value since, which the write would replace.
    #[inline]
    pub(crate) fn is_in_time(&self, deadline: Moment) -> bool {
        let is_in_time = self.local.peering.time.is_before(deadline);
        if !is_in_time {
            self.metrics.count_late();
        }
        is_in_time
    }

    #[inline(always)]
    pub(crate) fn runner<'r>(
        &'r self,
        view: &'r View,
        bucket: BucketId,
        changes: Option<&'r ChangeMemory<'r>>,
    ) -> CellRunner<'r> {
        CellRunner {
            peering: &self.local.peering,
            view,
            bucket,
            changes,
            responses: Some(&self.clients.memory),
        }
    }

    /// Runs a request or transaction on this node's copies, as a batch of one.
    pub(crate) fn execute_operation(
        &self,
        target: Target<'_>,
        demands: Demands,
        operation: &mut dyn Operation,
    ) -> Applied {
        let arrival = Arrival::at(&self.local);
        let pack = |_: &[u8], _: &[u8]| false;
        let executed = Writer::change_one(target.bucket.bucket.quorum(), |writer| {
            self.execute_with(writer, target, &arrival, operation, demands, TimeSlice::Extensible, pack)
        });
        self.note(&executed);
        executed
    }

    /// Runs a request on the only copy of a header, or a read that needs no other copy. Nothing waits, so the request can stay with its caller.
    #[inline(always)]
    pub(crate) fn execute_at_once<S: Service>(
        &self,
        target: Target<'_>,
        arrival: &Arrival,
        service: &'static S,
        name: &Bytes,
        request: &S::Request,
        output: &mut Output<S::Response>,
    ) -> Result<(), Refusal> {
        let view = target.view;
        let bucket = target.bucket.bucket.quorum();
        let mut context = LocalNode::context_at(arrival.agreed_ms(), &bucket.policy);
        if service.access(request) == Access::Read {
            let Some(assignment) = target.place.mine else { return Err(Refusal::Stale) };
            let actor = self.local.actor(target.bucket, assignment);
            self.local.stores.budget.serves();
            return bucket.inspect((target.position, name, actor), view.epoch(), |cell, random| {
                context.random = random;
                let cells = &mut Cells::new(cell, context.now_ms);
                self.runner(view, bucket.id, None).run(service, name, request, &context, cells, output)
            });
        }
        let demands = Demands::alone(arrival.now.after(self.local.timeouts.request));
        let clock = self.stamp_clock(arrival, demands.deadline);
        let address = self.address(target, name, &clock, demands)?;
        let changes = ChangeMemory::new(&self.clients);
        let executed = bucket.execute(&address, context, view.epoch(), |context, cells| {
            self.runner(view, bucket.id, Some(&changes)).run(service, name, request, context, cells, output)
        });
        self.note(&executed);
        Ok(executed?.response?)
    }

    /// Runs a request or transaction on this node's copies. The writer stores all its changes or none.
    ///
    /// `pack` gets the key and the cell for other replicas. If it returns `false`, the result contains the cell.
    #[expect(clippy::too_many_arguments, reason = "the values are unrelated")]
    pub(crate) fn execute_with(
        &self,
        writer: &mut Writer<'_>,
        target: Target<'_>,
        arrival: &Arrival,
        operation: &mut dyn Operation,
        demands: Demands,
        time_slice: TimeSlice,
        pack: impl FnOnce(&[u8], &[u8]) -> bool,
    ) -> Applied {
        let view = target.view;
        let bucket = target.bucket.bucket.quorum();
        let key = operation.key().clone();
        let clock = self.stamp_clock(arrival, demands.deadline);
        let address = self.address(target, &key, &clock, demands)?;
        let context = LocalNode::context_at(arrival.agreed_ms(), &bucket.policy);
        // The cell counts in the budget until the disk and all replicas have it.
        let track = |cell| self.clients.budget.track(cell);
        let Some(transaction) = operation.as_transaction() else {
            let changes = ChangeMemory::new(&self.clients);
            let run = |context: &Context, cells: &mut Cells<'_>| {
                let result = operation.run(&self.runner(view, bucket.id, Some(&changes)), context, cells);
                // Without a quorum read, this copy may lack acknowledged writes, which the deletion must remove too.
                if demands.is_blind && operation.is_deletion() {
                    cells.delete_by_clock();
                }
                result
            };
            let keep = |cell: &[u8]| (!pack(&key, cell)).then(|| track(Bytes::copy_from_slice(cell)));
            return writer.execute(&address, (context, view.epoch()), run, keep);
        };
        let mut executed = if transaction.on_demand.is_some() {
            self.execute_on_demand(writer, target, &address, context, transaction, time_slice)?
        } else {
            self.execute_steps(writer, target, &address, context, transaction)?
        };
        executed.cell = executed.cell.filter(|bundle| !pack(&key, bundle)).map(track);
        Ok(executed)
    }

    /// Runs a transaction whose requests name their cells.
    fn execute_steps(
        &self,
        writer: &mut Writer<'_>,
        Target { view, bucket, .. }: Target<'_>,
        address: &CellAddress<'_>,
        context: Context,
        transaction: &mut QuorumTransaction,
    ) -> Applied {
        let policy = &bucket.bucket.policy;
        // An error of the service itself names the service. One of the replica does not.
        let is_named = std::cell::Cell::new(false);
        let named = |error| if is_named.get() { error } else { with_service(error, &policy.service) };
        let is_all_or_none = transaction.is_all_or_none;
        let steps = transaction.steps.as_mut_slice();
        let changes = ChangeMemory::new(&self.clients);
        let run = |step: &mut dyn Operation, context: &Context, cells: &mut Cells<'_>| {
            step.run(&self.runner(view, bucket.bucket.id, Some(&changes)), context, cells)
                .inspect_err(|_| is_named.set(true))?;
            if step.is_too_short() { Err(too_short()) } else { Ok(()) }
        };
        let epoch = view.epoch();
        let query = steps.first().filter(|step| step.found().is_some()).and_then(|step| step.query());
        let executed = match (query, steps) {
            (Some((query, rules)), [step]) => {
                writer.execute_query(address, context, epoch, &query, rules, |queried| {
                    step.set_queried(queried);
                    step_of(step.as_mut(), &run)
                })
            }
            (_, steps) => {
                let steps = steps.iter_mut().map(|step| step_of(step.as_mut(), &run)).collect();
                writer.execute_steps(address, context, epoch, steps, is_all_or_none)
            }
        };
        if is_all_or_none && executed.as_ref().is_ok_and(|executed| !executed.is_changed) {
            // One of the requests has changed nothing, so the changes of the others were dropped.
            transaction.take_events();
        }
        match executed {
            Ok(executed) => {
                let response = executed.response.map_err(named);
                Ok(Executed { response, ..executed })
            }
            Err(Refusal::Failed(error)) => Err(Refusal::Failed(named(error))),
            Err(stale) => Err(stale),
        }
    }

    #[inline(always)]
    fn stamp_clock(&self, arrival: &Arrival, deadline: Moment) -> impl Fn() -> Option<u64> {
        move || self.is_in_time(deadline).then(|| arrival.wall_ms(&self.local))
    }

    #[inline(always)]
    fn address<'k>(
        &self,
        target @ Target { bucket, place, position, .. }: Target<'_>,
        key: &'k [u8],
        wall_ms: StampClock<'k>,
        Demands { is_alone, write_acks, .. }: Demands,
    ) -> Result<CellAddress<'k>, Error> {
        let local = &self.local;
        let assignment =
            place.mine.ok_or_else(|| Error::unavailable("this node holds no copy of the key"))?;
        local.stores.budget.serves();
        let others = local.room_of_others(&bucket.bucket.policy, || {
            stand_ins::widen(local, target, place.write_quorums(write_acks))
        });
        let actor = local.actor(bucket, assignment);
        Ok(CellAddress { position, key, actor, is_alone, others, wall_ms })
    }

    /// Notes that a change was stored or refused.
    #[inline(always)]
    pub(crate) fn note<R>(&self, executed: &Result<Executed<R>, Refusal>) {
        match executed {
            Ok(executed) if executed.is_changed => self.local.stores.syncer.mark_dirty(),
            Err(Refusal::Failed(error)) if error.kind == ErrorKind::Overloaded => {
                self.metrics.writes_refused.inc();
            }
            _ => {}
        }
    }

    /// Runs a read on a cell that a quorum has agreed on.
    pub(crate) fn execute_on(
        &self,
        target: Target<'_>,
        cell: Option<&[u8]>,
        operation: &mut dyn Operation,
    ) -> Result<(), Error> {
        // Only a repair reads several records without a transaction, and it needs none of them.
        let cell = cell.filter(|cell| !Bundle::is(cell));
        let cell = cell.map(Cell::decode).transpose().map_err(damaged)?.unwrap_or_default();
        let cell = if target.place.is_sloppy { cell.ordered_by_clock() } else { cell };
        self.execute_on_cell(target, &self.local.context(&target.bucket.bucket.policy), &cell, operation)
    }

    /// As [`Requests::execute_on`], for a decoded cell.
    pub(crate) fn execute_on_cell(
        &self,
        Target { view, bucket, .. }: Target<'_>,
        context: &Context,
        cell: &Cell<'_>,
        operation: &mut dyn Operation,
    ) -> Result<(), Error> {
        let runner = CellRunner { responses: None, ..self.runner(view, bucket.bucket.id, None) };
        operation.run(&runner, context, &mut Cells::new(cell, context.now_ms))
    }
}

pub(crate) fn step_of<'s>(
    step: &'s mut dyn Operation,
    run: &'s impl Fn(&mut dyn Operation, &Context, &mut Cells<'_>) -> Result<(), Error>,
) -> transaction::Step<'s> {
    transaction::Step {
        key: step.key().clone(),
        scope: step.scope(),
        run: Box::new(move |context, cells| run(step, context, cells)),
    }
}
