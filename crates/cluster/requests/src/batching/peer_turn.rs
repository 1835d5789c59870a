//! The turn of a peer: the requests that it has forwarded in one frame.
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
use crate::in_flight::{Nodes, Origin, Work};
use crate::operation::forwarder::Forwarder;
use crate::requests::Requests;
use crate::target::Target;
use slipring_traces::Trace;

/// Forwarded requests that start together. The owner must call [`PeerTurn::run`] after the last one.
pub struct PeerTurn {
    requests: Arc<Requests>,
    batches: Forming,
}

/// One forwarded request on its way into a batch.
struct Joining<'a> {
    turn: &'a mut PeerTurn,
    target: Target<'a>,
    options: &'a CallOptions,
    began: Moment,
    /// Whether the request is small, and has no acknowledgements and no trace of its own.
    is_usual: bool,
}

impl PeerTurn {
    /// An empty turn.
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
        if let Err(refusal) = self.accept_many((from, id), many) {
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
        let reader = requests.services.reader(&bucket.bucket.policy.service).map_err(no_service)?;
        let target = Target::of(&view, execute.bucket, Position::of(&execute.key))?;
        let (read_acks, write_acks) = (wish(execute.read_acks), wish(execute.write_acks));
        let options = CallOptions {
            read_acks,
            write_acks,
            ..options(&requests, execute.deadline_ms, execute.deadline, began)?
        };
        let is_usual = is_small(&execute.request) && read_acks.or(write_acks).is_none() && trace.is_none();
        let operation = if execute.is_transaction {
            Some(requests.services.read_transaction(reader, &execute.request, forwarder)?)
        } else {
            let joining = &mut Joining { turn: self, target, options: &options, began, is_usual };
            reader.read_into(joining, (execute.key, execute.request), forwarder.clone())?
        };
        if let Some(operation) = operation {
            self.start_alone(Work {
                trace: Trace::new(trace),
                ..requests.work(target, operation, options, began)
            });
        }
        Ok(())
    }

    /// An error applies to all requests, and none of them has started.
    fn accept_many(&mut self, (from, id): (NodeId, u64), many: &ExecuteMany) -> Result<(), Reply> {
        let requests = Arc::clone(&self.requests);
        let invalid =
            || Error::new(ErrorKind::Invalid, "a peer sent an invalid list of requests; nothing was done");
        let rows = many.requests.rows().filter(|rows| !rows.is_empty()).ok_or_else(invalid)?;
        requests.local.peering.check_may_serve()?;
        let (view, began) = (requests.local.view(), requests.local.now());
        let options = options(&requests, many.deadline_ms, many.deadline, began)?;
        let bucket = view.bucket(many.bucket).ok_or_else(unknown_bucket)?;
        let reader = requests.services.reader(&bucket.bucket.policy.service).map_err(no_service)?;
        self.batches.expect(rows.len());
        for (forwarder, [key, request]) in Forwarder::of_batch(from, id, rows.len()).zip(rows) {
            let target = Target::within(&view, bucket, Position::of(key));
            let joining =
                &mut Joining { turn: self, target, options: &options, began, is_usual: is_small(request) };
            let request: (Bytes, Bytes) = (many.requests.share(key), many.requests.share(request));
            match reader.read_into(joining, request, forwarder.clone()) {
                Ok(None) => {}
                Ok(Some(operation)) => self.start_alone(requests.work(target, operation, options, began)),
                Err(error) => forwarder.refuse(error, &requests.local.peering),
            }
        }
        Ok(())
    }

    fn start_alone(&mut self, mut work: Work) {
        work.terms.origin = Origin::Peer;
        self.run();
        self.requests.submit(work, Nodes::new(), None);
    }
}

impl Lists for Joining<'_> {
    fn choose(&mut self, access: Access, kind: Kind) -> Option<&mut dyn List> {
        let Self { turn, target, options, began, is_usual } = self;
        if !*is_usual || !can_share(*target, access) {
            return None;
        }
        let mut terms = turn.requests.terms(target.bucket.bucket.id, access, options, *began);
        terms.origin = Origin::Peer;
        if turn.batches.len() >= limits::TURN_REQUESTS_MAX || turn.batches.conflicts(target.position, &terms)
        {
            turn.run();
        }
        start::join(&turn.requests, &mut turn.batches, *target, (terms, kind))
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

fn is_small(request: &[u8]) -> bool {
    request.len() <= limits::TURN_ITEM_BYTES_MAX
}

fn no_service(error: Error) -> Reply {
    Reply::NoService { message: error.message.into_owned() }
}
