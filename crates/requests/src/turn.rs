//! Turns: requests that arrive together, in one read from a client or in one frame of a peer, run together.
//!
//! A turn collects reads and blind writes on the headers of keys. When it runs, they form groups by their replicas.
//! Nothing waits for a turn to fill: its owner runs it as soon as it has no more requests.
//!
//! Invariant: a request that the turn cannot take starts after all requests that the turn has taken before it.

use std::sync::Arc;

use bytes::Bytes;
use slipring_model::bucket::EngineKind;
use slipring_model::{
    BucketId, Error, ErrorKind, Moment, NodeId, Position, TraceContext, limits, record_name,
};
use slipring_service::{Access, Footprint, Service};
use slipring_tasks::let_others_run;
use slipring_wire::{Execute, ExecuteMany};
use smallvec::SmallVec;

use crate::call::{Call, CallOptions};
use crate::execution::Target;
use crate::forwarder::Forwarder;
use crate::grouping::can_share;
use crate::in_flight::{Nodes, Work};
use crate::operation::Recipient;
use crate::permission::check_caller;
use crate::requests::Requests;
use crate::shared_turn::Duty;
use crate::transaction::name_of;
use crate::{footprint, grouping};

/// A turn keeps the memory for so many requests.
const WORKS_KEPT: usize = 16;

/// Requests that start together. The owner must call [`Turn::run`] before it waits for their answers.
///
/// Writes to one key keep their order. A read and a write on one key do not, so the owner must wait between them.
pub struct Turn {
    requests: Arc<Requests>,
    works: Vec<Work>,
    /// Whether the last request since the turn ran was a blind write.
    follows_write: bool,
    /// Whether the turn has both reads and writes.
    is_mixed: bool,
}

impl Turn {
    /// An empty turn.
    #[must_use]
    pub fn new(requests: Arc<Requests>) -> Self {
        Self { requests, works: Vec::new(), follows_write: false, is_mixed: false }
    }

    /// As [`call`](crate::call()), but the request may wait until the turn runs.
    ///
    /// Returns `None` if the turn has taken the request. Only then it calls `recipient`, which gets the answer.
    pub fn call<S: Service, C: Recipient<S::Response>>(
        &mut self,
        service: &'static S,
        (bucket, key): (BucketId, Bytes),
        (request, options): (S::Request, CallOptions),
        recipient: impl FnOnce() -> C,
    ) -> Option<Call<S::Response>> {
        if !matches!(service.footprint(&request), Footprint::Header) {
            self.run();
            return Some(footprint::call(&self.requests, service, (bucket, key), request, options));
        }
        if let Err(error) = check_caller(service, (bucket, &key), &request) {
            return Some(Call::Ready(Err(error)));
        }
        let (view, key, access) = (self.requests.site.routing.load(), name_of(key), service.access(&request));
        let target = match Target::of(&view, bucket, Position::of(&key)) {
            Ok(target) => target,
            Err(error) => return Some(Call::Ready(Err(error))),
        };
        // A node with the only copy answers at once, unless several writes can share a write to the disk.
        let gains = target.place.alone().is_none()
            || access == Access::BlindWrite
                && target.bucket.bucket.policy.engine == EngineKind::Disk
                && (self.follows_write || self.requests.shared_turns.of(access).try_next());
        if !gains || !can_share(target, access) {
            self.run();
            self.follows_write = access == Access::BlindWrite;
            return Some(self.requests.call_at(target, service, (key, request), options));
        }
        if let Err(error) = self.requests.check(target, service, (&key, &request), &options) {
            return Some(Call::Ready(Err(error)));
        }
        let operation = self.requests.accept(target, service, (key, request), recipient());
        self.add(self.requests.work(target, operation, options, self.began()));
        self.follows_write = access == Access::BlindWrite;
        None
    }

    /// Announces the keys of the next calls, for those that this node answers at once. A group prefetches its own keys.
    pub fn prefetch<'k>(&self, bucket: BucketId, keys: impl Iterator<Item = &'k [u8]>) {
        let view = self.requests.site.routing.load();
        let is_alone =
            |at: &Position| view.place(bucket, *at).is_some_and(|(_, place)| place.alone().is_some());
        if let Some(known) = view.bucket(bucket).filter(|_| self.works.is_empty()) {
            let keys = keys.filter(|key| key.len() <= limits::KEY_BYTES_MAX && record_name::is_plain(key));
            let positions: SmallVec<[_; 32]> = keys.map(Position::of).take_while(is_alone).collect();
            known.bucket.prefetch(&positions);
        }
    }

    /// Coordinates a request that a peer has forwarded with the id `id`.
    pub fn coordinate_for(&mut self, from: NodeId, id: u64, execute: Execute, trace: Option<TraceContext>) {
        self.coordinate(&Forwarder::Single { node: from, id }, execute, trace);
    }

    /// Coordinates the writes that a peer has forwarded together with the id `id`.
    pub fn coordinate_many(&mut self, from: NodeId, id: u64, many: &ExecuteMany) {
        let ExecuteMany { bucket, epoch, deadline_ms, ref requests } = *many;
        let Some(rows) = requests.rows().filter(|rows| !rows.is_empty()) else {
            let error =
                Error::new(ErrorKind::Invalid, "a peer sent an invalid list of writes; nothing was done");
            return self.requests.site.peering.answer(from, id, error.into());
        };
        for (forwarder, [key, request]) in Forwarder::of_group(from, id, rows.len()).zip(rows) {
            // A hint can keep the key for long, so it must not hold the whole message.
            let (key, request) = (Bytes::copy_from_slice(key), requests.share(request));
            let (read_acks, write_acks, is_transaction) = (0, 0, false);
            let execute =
                Execute { bucket, epoch, read_acks, write_acks, deadline_ms, key, request, is_transaction };
            self.coordinate(&forwarder, execute, None);
        }
    }

    fn coordinate(&mut self, forwarder: &Forwarder, execute: Execute, trace: Option<TraceContext>) {
        let is_small = !execute.is_transaction && execute.request.len() <= limits::TURN_ITEM_BYTES_MAX;
        match self.requests.accept_forwarded(forwarder.clone(), execute, trace, self.began()) {
            Ok(work) if is_small && work.access != Access::ReadModifyWrite => self.add(work),
            Ok(work) => self.start_alone(work),
            Err(error) => forwarder.answer(Err(error), &self.requests.site.peering),
        }
    }

    /// The time at which the requests of this turn have arrived. A full turn does not pass it on to the next one.
    fn began(&self) -> Moment {
        self.works
            .first()
            .filter(|_| self.works.len() < limits::TURN_REQUESTS_MAX)
            .map_or_else(|| self.requests.site.now(), |first| first.began)
    }

    /// Starts all requests that wait. The turn is empty afterwards.
    #[inline]
    pub fn run(&mut self) {
        self.follows_write = false;
        if !self.works.is_empty() {
            self.start_all();
        }
    }

    /// Starts all requests that wait, together with those of other connections that are ready now.
    ///
    /// The requests may start after this returns. So the owner must wait for all their answers before its next call.
    pub async fn run_shared(&mut self) {
        let Some(first) = self.works.first().filter(|_| !self.is_mixed) else { return self.run() };
        let shared = self.requests.shared_turns.of(first.access);
        if shared.offer(&mut self.works) == Duty::Lead {
            let_others_run().await;
            grouping::start(&self.requests, shared.take().into_iter());
        }
        self.run();
    }

    fn add(&mut self, work: Work) {
        if work.read_acks.is_some() || work.write_acks.is_some() || work.trace.is_some() {
            return self.start_alone(work);
        }
        let fits = |first: &Work| first.can_precede(&work);
        // A peer may forward a read after a write to the same key without a wait.
        let conflicts = |other: &Work| other.access != work.access && other.position == work.position;
        let is_full = self.works.len() >= limits::TURN_REQUESTS_MAX;
        self.is_mixed |= self.works.first().is_some_and(|first| first.access != work.access);
        if is_full
            || !self.works.first().is_none_or(fits)
            || self.is_mixed && work.stays_here && self.works.iter().any(conflicts)
        {
            self.run();
        }
        self.works.push(work);
    }

    fn start_alone(&mut self, work: Work) {
        self.run();
        self.requests.submit(work, Nodes::new(), None);
    }

    fn start_all(&mut self) {
        self.is_mixed = false;
        grouping::start(&self.requests, self.works.drain(..));
        self.works.shrink_to(WORKS_KEPT);
    }
}
