//! The request batch of a peer: the requests that it has forwarded in one frame.
//!
//! Invariant: requests on one key start in the order in which the peer has sent them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use slipring_model::{BucketId, Error, ErrorKind, Moment, NodeId, Position, TraceContext, limits};
use slipring_replica::too_late;
use slipring_service::Access;
use slipring_tasks::warn_limited;
use slipring_wire::{Execute, ExecuteMany, Reply};

use crate::batch::Batch;
use crate::batching::forming::Forming;
use crate::batching::list::{Kind, List, Lists};
use crate::batching::start::{self, can_share};
use crate::call::CallOptions;
use crate::failure::unknown_bucket;
use crate::operation::forwarder::Forwarder;
use crate::operation::transaction::QuorumTransaction;
use crate::params::{Origin, RequestParams};
use crate::requests::Requests;
use crate::target::Target;
use slipring_peering::traces::Trace;

/// Forwarded requests that start together. The owner must call [`PeerBatch::run`] after the last one.
pub struct PeerBatch {
    requests: Arc<Requests>,
    batches: Forming,
}

/// The fields of a message that apply to all its requests.
struct Envelope {
    bucket: BucketId,
    /// The sender's layout.
    epoch: u64,
    /// The time that the requests had left when they were sent.
    deadline_ms: u32,
    /// This one counts the time on their way too.
    deadline: Option<Moment>,
    options: CallOptions,
    is_transaction: bool,
    trace: Option<TraceContext>,
}

/// One forwarded request on its way into a batch.
struct Joining<'a> {
    peer: &'a mut PeerBatch,
    target: Target<'a>,
    options: &'a CallOptions,
    began: Moment,
    may_share: bool,
    /// Its batch, if it shares none.
    own: Option<Batch>,
}

impl PeerBatch {
    /// An empty batch.
    #[must_use]
    pub fn new(requests: Arc<Requests>) -> Self {
        Self { requests, batches: Forming::default() }
    }

    /// Coordinates a request that a peer has forwarded with the id `id`.
    pub fn coordinate(&mut self, from: NodeId, id: u64, execute: Execute, trace: Option<TraceContext>) {
        let Execute { bucket, epoch, deadline_ms, deadline, key, request, is_transaction, .. } = execute;
        let read_acks = Some(execute.read_acks).filter(|acks| *acks != 0);
        let write_acks = Some(execute.write_acks).filter(|acks| *acks != 0);
        let options = CallOptions { read_acks, write_acks, ..CallOptions::default() };
        let envelope = Envelope { bucket, epoch, deadline_ms, deadline, options, is_transaction, trace };
        if let Err(refusal) = self.accept(envelope, [(Forwarder::Single { node: from, id }, [key, request])])
        {
            self.requests.local.peering.answer(from, id, refusal);
        }
    }

    /// Coordinates the requests, or the transactions, that a peer has forwarded together with the id `id`.
    pub fn coordinate_many(&mut self, from: NodeId, id: u64, many: &ExecuteMany, is_transaction: bool) {
        let Some(rows) = many.requests.rows().filter(|rows| !rows.is_empty()) else {
            let message = "a peer sent an invalid list of requests; nothing was done";
            return self.requests.local.peering.answer(
                from,
                id,
                Error::new(ErrorKind::Invalid, message).into(),
            );
        };
        let ExecuteMany { bucket, epoch, deadline_ms, deadline, .. } = *many;
        let options = CallOptions::default();
        let envelope =
            Envelope { bucket, epoch, deadline_ms, deadline, options, is_transaction, trace: None };
        self.batches.expect(rows.len());
        let shared =
            rows.iter().map(|[key, request]| [many.requests.share(key), many.requests.share(request)]);
        if let Err(refusal) = self.accept(envelope, Forwarder::of_batch(from, id, rows.len()).zip(shared)) {
            self.requests.local.peering.answer(from, id, refusal);
        }
    }

    /// Starts all requests that wait.
    pub fn run(&mut self) {
        if self.batches.len() > 0 {
            start::start(&self.requests, &mut self.batches);
        }
    }

    /// Decodes rows of a key and a request. An error applies to all of them, and none has started.
    fn accept(
        &mut self,
        envelope: Envelope,
        rows: impl IntoIterator<Item = (Forwarder, [Bytes; 2])>,
    ) -> Result<(), Reply> {
        let requests = Arc::clone(&self.requests);
        requests.local.peering.check_may_serve()?;
        let view = requests.local.routing.load();
        let began = requests.local.now();
        if envelope.deadline.is_some_and(|deadline| !requests.is_in_time(deadline)) {
            warn_limited!("a forwarded write has arrived after its deadline, and is refused");
            return Err(too_late().into());
        }
        let sent = Duration::from_millis(envelope.deadline_ms.into());
        let left = envelope.deadline.map_or(sent, |deadline| deadline.since(began).min(sent));
        let options = &CallOptions { deadline: Some(left), stays_here: true, ..envelope.options };
        let bucket = view.bucket(envelope.bucket).ok_or_else(unknown_bucket)?;
        let reader = requests.services.reader(&bucket.bucket.policy.service).map_err(no_service)?;
        for (forwarder, [key, request]) in rows {
            let target = Target::within(&view, bucket, Position::of(&key));
            let may_share = request.len() <= limits::BATCH_ITEM_BYTES_MAX && envelope.trace.is_none();
            let mut joining = Joining { peer: self, target, options, began, may_share, own: None };
            let decoded = if envelope.is_transaction {
                let transaction = requests.services.read_transaction(reader, &request, &forwarder);
                transaction.map(|transaction| joining.add_transaction(transaction))
            } else {
                reader.read_into(&mut joining, key, request, forwarder.clone())
            };
            if let Err(error) = decoded {
                forwarder.refuse(error, &requests.local.peering);
            } else if let Some(mut own) = joining.own {
                own.trace = Trace::new(envelope.trace);
                // Under another layout, the peer may take this node for a replica.
                if target.place.is_sloppy
                    && target.place.mine.is_none()
                    && (target.place.held_since..=view.epoch()).contains(&envelope.epoch)
                {
                    own.params.origin = Origin::PeerWithoutReplicas;
                }
                self.run();
                requests.submit(own, &[], None);
            }
        }
        Ok(())
    }
}

impl Joining<'_> {
    fn add_transaction(&mut self, transaction: QuorumTransaction) {
        self.may_share &= transaction.fits_batch();
        let params = self.params(Access::ReadModifyWrite).for_transaction(&transaction);
        self.join(params, Kind::of::<QuorumTransaction>()).push(transaction);
    }

    fn params(&self, access: Access) -> RequestParams {
        let params = self.peer.requests.params(self.target, access, self.options, self.began);
        RequestParams { origin: Origin::Peer, ..params }
    }

    #[inline]
    fn join(&mut self, params: RequestParams, kind: Kind) -> &mut dyn List {
        let Self { peer, target, may_share, own, .. } = self;
        if *may_share && can_share(*target, &params) {
            if peer.batches.len() >= limits::BATCH_REQUESTS_MAX
                || peer.batches.conflicts(target.position, &params)
            {
                peer.run();
            }
            if let Some(list) = start::join(&peer.requests, &mut peer.batches, *target, params, kind) {
                return list;
            }
        }
        own.insert(Batch::new(params, target.position, (kind.list)(1))).operations.as_mut()
    }
}

impl Lists for Joining<'_> {
    fn choose(&mut self, access: Access, kind: Kind) -> &mut dyn List {
        self.join(self.params(access), kind)
    }
}

fn no_service(error: Error) -> Reply {
    Reply::NoService { message: error.message.into_owned() }
}
