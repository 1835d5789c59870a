//! The request batch of a peer: the requests that it has forwarded in one frame.
//!
//! Invariant: requests on one key start in the order in which the peer has sent them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use slipring_model::{Error, ErrorKind, Moment, NodeId, Position, TraceContext, limits};
use slipring_replica::too_late;
use slipring_service::Access;
use slipring_tasks::warn_limited;
use slipring_wire::{Execute, ExecuteMany, Reply};

use crate::batching::forming::Forming;
use crate::batching::list::{Kind, List, Lists};
use crate::batching::start::{self, can_share};
use crate::call::CallOptions;
use crate::failure::unknown_bucket;
use crate::in_flight::{Nodes, Origin, RequestParams};
use crate::operation::forwarder::Forwarder;
use crate::operation::services::Reader;
use crate::operation::transaction::QuorumTransaction;
use crate::requests::Requests;
use crate::target::Target;
use slipring_traces::Trace;

/// Forwarded requests that start together. The owner must call [`PeerBatch::run`] after the last one.
pub struct PeerBatch {
    requests: Arc<Requests>,
    batches: Forming,
}

/// One forwarded request on its way into a batch.
struct Joining<'a> {
    batch: &'a mut PeerBatch,
    target: Target<'a>,
    options: &'a CallOptions,
    began: Moment,
    trace: Option<TraceContext>,
    bytes: usize,
}

/// The content of a forwarded request.
#[derive(Clone, Copy)]
enum Payload {
    Request,
    Transaction,
}

impl PeerBatch {
    /// An empty batch.
    #[must_use]
    pub fn new(requests: Arc<Requests>) -> Self {
        Self { requests, batches: Forming::default() }
    }

    /// Coordinates a request that a peer has forwarded with the id `id`.
    pub fn coordinate(&mut self, from: NodeId, id: u64, execute: Execute, trace: Option<TraceContext>) {
        let forwarder = Forwarder::Single { node: from, id };
        if let Err(refusal) = self.accept_one(&forwarder, execute, trace) {
            self.requests.local.peering.answer(from, id, refusal);
        }
    }

    /// Coordinates the requests that a peer has forwarded together with the id `id`.
    pub fn coordinate_many(&mut self, from: NodeId, id: u64, many: &ExecuteMany) {
        if let Err(refusal) = self.accept_many(from, id, many, Payload::Request) {
            self.requests.local.peering.answer(from, id, refusal);
        }
    }

    /// As [`PeerBatch::coordinate_many`], where each request is a transaction.
    pub fn coordinate_transactions(&mut self, from: NodeId, id: u64, many: &ExecuteMany) {
        if let Err(refusal) = self.accept_many(from, id, many, Payload::Transaction) {
            self.requests.local.peering.answer(from, id, refusal);
        }
    }

    /// Starts all requests that wait.
    pub fn run(&mut self) {
        if self.batches.len() > 0 {
            start::start(&self.requests, &mut self.batches);
        }
    }

    fn accept_one(
        &mut self,
        forwarder: &Forwarder,
        execute: Execute,
        trace: Option<TraceContext>,
    ) -> Result<(), Reply> {
        let (requests, wish) = (Arc::clone(&self.requests), |acks: u8| (acks != 0).then_some(acks));
        requests.local.peering.check_may_serve()?;
        let (view, began) = (requests.local.view(), requests.local.now());
        let bucket = view.bucket(execute.bucket).ok_or_else(unknown_bucket)?;
        let reader = requests.services.reader(bucket.bucket.spec.service()).map_err(no_service)?;
        let target = Target::of(&view, execute.bucket, Position::of(&execute.key))?;
        let (read_acks, write_acks) = (wish(execute.read_acks), wish(execute.write_acks));
        let options = CallOptions {
            read_acks,
            write_acks,
            ..options(&requests, execute.deadline_ms, execute.deadline, began)?
        };
        let payload = if execute.is_transaction { Payload::Transaction } else { Payload::Request };
        let joining =
            Joining { batch: self, target, options: &options, began, trace, bytes: execute.request.len() };
        Ok(joining.accept(reader, payload, execute.key, execute.request, forwarder)?)
    }

    /// An error applies to all requests, and none of them has started.
    fn accept_many(
        &mut self,
        from: NodeId,
        id: u64,
        many: &ExecuteMany,
        payload: Payload,
    ) -> Result<(), Reply> {
        let requests = Arc::clone(&self.requests);
        let invalid =
            || Error::new(ErrorKind::Invalid, "a peer sent an invalid list of requests; nothing was done");
        let rows = many.requests.rows().filter(|rows| !rows.is_empty()).ok_or_else(invalid)?;
        requests.local.peering.check_may_serve()?;
        let (view, began) = (requests.local.view(), requests.local.now());
        let options = options(&requests, many.deadline_ms, many.deadline, began)?;
        let bucket = view.bucket(many.bucket).ok_or_else(unknown_bucket)?;
        let reader = requests.services.reader(bucket.bucket.spec.service()).map_err(no_service)?;
        self.batches.expect(rows.len());
        for (forwarder, [key, request]) in Forwarder::of_batch(from, id, rows.len()).zip(rows) {
            let target = Target::within(&view, bucket, Position::of(key));
            let joining =
                Joining { batch: self, target, options: &options, began, trace: None, bytes: request.len() };
            let key = many.requests.share(key);
            if let Err(error) = joining.accept(reader, payload, key, many.requests.share(request), &forwarder)
            {
                forwarder.refuse(error, &requests.local.peering);
            }
        }
        Ok(())
    }
}

impl Joining<'_> {
    /// Decodes the request into a batch, or starts it after the earlier requests.
    #[inline]
    fn accept(
        mut self,
        reader: &dyn Reader,
        payload: Payload,
        key: Bytes,
        request: Bytes,
        forwarder: &Forwarder,
    ) -> Result<(), Error> {
        let operation = match payload {
            Payload::Request => reader.read_into(&mut self, (key, request), forwarder.clone())?,
            Payload::Transaction => {
                let transaction =
                    self.batch.requests.services.read_transaction(reader, &request, forwarder)?;
                let params = self.params(Access::ReadModifyWrite).for_transaction(&transaction);
                if transaction.fits_batch()
                    && let Some(list) = self.join(params, Kind::of::<QuorumTransaction>())
                {
                    list.push(|| transaction);
                    return Ok(());
                }
                Some(Box::new(transaction) as _)
            }
        };
        if let Some(operation) = operation {
            let mut work = self.batch.requests.work(self.target, operation, *self.options, self.began);
            work.params.origin = Origin::Peer;
            work.trace = Trace::new(self.trace);
            self.batch.run();
            self.batch.requests.submit(work, Nodes::new(), None);
        }
        Ok(())
    }

    fn params(&self, access: Access) -> RequestParams {
        let params =
            self.batch.requests.params(self.target.bucket.bucket.id, access, self.options, self.began);
        RequestParams { origin: Origin::Peer, ..params }
    }

    #[inline]
    fn join(&mut self, params: RequestParams, kind: Kind) -> Option<&mut dyn List> {
        let Self { batch, target, options, .. } = self;
        let is_usual = self.bytes <= limits::TURN_ITEM_BYTES_MAX
            && options.read_acks.or(options.write_acks).is_none()
            && self.trace.is_none();
        if !is_usual || !can_share(*target, &params) {
            return None;
        }
        if batch.batches.len() >= limits::TURN_REQUESTS_MAX
            || batch.batches.conflicts(target.position, &params)
        {
            batch.run();
        }
        start::join(&batch.requests, &mut batch.batches, *target, params, kind)
    }
}

impl Lists for Joining<'_> {
    fn choose(&mut self, access: Access, kind: Kind) -> Option<&mut dyn List> {
        self.join(self.params(access), kind)
    }
}

/// The options of a forwarded request. It had `sent_ms` left when it was sent, and its `deadline` counts the time on its way too.
fn options(
    requests: &Requests,
    sent_ms: u32,
    deadline: Option<Moment>,
    now: Moment,
) -> Result<CallOptions, Error> {
    if deadline.is_some_and(|deadline| !requests.is_in_time(deadline)) {
        warn_limited!("a forwarded write has arrived after its deadline, and is refused");
        return Err(too_late());
    }
    let sent = Duration::from_millis(sent_ms.into());
    let left = deadline.map_or(sent, |deadline| deadline.since(now).min(sent));
    Ok(CallOptions { deadline: Some(left), stays_here: true, ..CallOptions::default() })
}

fn no_service(error: Error) -> Reply {
    Reply::NoService { message: error.message.into_owned() }
}
