//! The replica's side of reads and writes: it serves this node's copies of keys to a coordinator.

use std::sync::Arc;

use slipring_model::{BucketId, Error, ErrorKind, NodeId, Position, TraceContext, limits, planted};
use slipring_peering::is_question;
use slipring_replica::{BucketView, Refusal, View, Waiter, transaction};
use slipring_wire::{CopyRequest, Digest, Fetch, Reply, Store};

use crate::failure::{outdated, unknown_bucket};
use crate::local_node::LocalNode;
use crate::stand_ins;

/// This node's copies, for coordinators on other nodes.
pub struct Copies {
    pub(crate) local: LocalNode,
}

/// The name of the span for a request.
fn name(request: &CopyRequest) -> &'static str {
    match request {
        CopyRequest::Store(_) | CopyRequest::Overwrite(_) => "store copy",
        CopyRequest::Fetch(_) => "read copy",
        CopyRequest::Digest(_) => "compare copy",
    }
}

impl Copies {
    /// Creates the copies of a node.
    #[must_use]
    pub fn new(local: LocalNode) -> Self {
        Self { local }
    }

    /// Answers a coordinator, at once or when the disk has stored the cell. This node may lack a copy of the key
    /// because the request comes from a newer layout. If so, the request waits until this node uses that layout.
    pub fn serve(self: &Arc<Self>, from: NodeId, id: u64, request: CopyRequest, trace: Option<TraceContext>) {
        if let Err(error) = self.local.peering.check_may_serve() {
            return self.local.peering.answer(from, id, error.into());
        }
        let (bucket, epoch, key) = match &request {
            CopyRequest::Store(store) | CopyRequest::Overwrite(store) => {
                (store.bucket, store.epoch, &store.key)
            }
            CopyRequest::Fetch(fetch) => (fetch.bucket, fetch.epoch, &fetch.key),
            CopyRequest::Digest(digest) => (digest.bucket, digest.epoch, &digest.key),
        };
        let position = Position::of(key);
        if must_wait(&self.local, bucket, epoch, position) {
            return self.serve_later((from, id), request, trace, epoch);
        }
        // Hints and exchanges come as questions. If they counted as clients, two nodes would slow each other's repair down.
        if !is_question(id) {
            self.local.stores.budget.serves();
        }
        let _span = self.local.traces.begin(trace, name(&request));
        let view = self.local.routing.load();
        let reply = match stand_ins::target_of(&view, bucket, position).filter(|_| !is_question(id)) {
            Some(target) => stand_ins::serve(&self.local, target, &request, Waiter::Request { from, id }),
            None => self.serve_as_replica(from, id, request),
        };
        match reply {
            Ok(Some(reply)) => self.local.peering.answer(from, id, reply),
            Ok(None) => {}
            Err(refusal) => self.local.peering.answer(from, id, refused(&self.local, refusal)),
        }
    }

    fn serve_as_replica(
        &self,
        from: NodeId,
        id: u64,
        request: CopyRequest,
    ) -> Result<Option<Reply>, Refusal> {
        match request {
            CopyRequest::Store(store) => self.store((from, id), &store, false),
            CopyRequest::Overwrite(store) => self.store((from, id), &store, true),
            CopyRequest::Fetch(Fetch { bucket, epoch, key, more }) => {
                let read = |bucket: &BucketView, at| {
                    transaction::copy(bucket.bucket.quorum(), at, &key, &more).map(Reply::Cell)
                };
                self.read(bucket, epoch, &key, read).map(Some)
            }
            CopyRequest::Digest(Digest { bucket, epoch, key, more }) => {
                let read = |bucket: &BucketView, at| {
                    transaction::digest(bucket.bucket.quorum(), at, &key, &more).map(Reply::Digest)
                };
                self.read(bucket, epoch, &key, read).map(Some)
            }
        }
    }

    fn serve_later(
        self: &Arc<Self>,
        (from, id): (NodeId, u64),
        request: CopyRequest,
        trace: Option<TraceContext>,
        epoch: u64,
    ) {
        let copies = Arc::clone(self);
        self.local.peering.tasks.spawn("request of a newer layout", async move {
            match copies.local.routing.at_least(epoch, copies.local.timeouts.request).await {
                true => copies.serve(from, id, request, trace),
                false => copies.local.peering.answer(from, id, unknown_layout().into()),
            }
        });
    }

    /// Merges a cell. Returns no reply if the reply must wait for the disk.
    fn store(
        &self,
        (from, id): (NodeId, u64),
        Store { bucket, epoch, key, cell }: &Store,
        is_overwrite: bool,
    ) -> Result<Option<Reply>, Refusal> {
        let view = self.local.view();
        let position = Position::of(key);
        let (bucket, place) = view.place(*bucket, position).ok_or_else(unknown_bucket)?;
        if place.mine.is_none() {
            return Err(Refusal::Stale);
        }
        if key.len() > limits::RECORD_NAME_BYTES_MAX {
            return Err(Error::new(ErrorKind::Invalid, "the key is longer than 4096 bytes").into());
        }
        // Planted bug: a replica acknowledges a cell that it does not store.
        if !planted("AckBeforeStored") {
            let winning = bucket.bucket.quorum().merge_and_look(position, key, cell, *epoch);
            let winning = winning.inspect_err(|_| self.local.stores.note_refusal())?;
            self.local.stores.syncer.mark_dirty();
            // Planted bug: a replica that holds a later value than a write acknowledges that write without reporting it.
            if let Some(cell) = winning.filter(|_| is_overwrite && !planted("IgnoreOvertaken")) {
                return Ok(Some(Reply::Overtaken { cell }));
            }
        }
        let must_wait = self.local.stores.must_wait(&bucket.bucket, || Waiter::Request { from, id });
        Ok((!must_wait).then_some(Reply::Stored))
    }

    /// Reads a cell. The result counts only if the layout of the request is still valid for the partition after the
    /// read.
    fn read<R>(
        &self,
        bucket: BucketId,
        epoch: u64,
        key: &[u8],
        read: impl FnOnce(&BucketView, Position) -> Result<R, Error>,
    ) -> Result<R, Refusal> {
        let position = Position::of(key);
        let reply = read(held(&self.local, &self.local.routing.load(), bucket, position)?, position)?;
        check_fence(&self.local.routing.load(), bucket, position, epoch).map(|()| reply)
    }
}

/// The bucket, if this node holds a copy of the position that can be read.
pub(crate) fn held<'v>(
    local: &LocalNode,
    view: &'v View,
    bucket: BucketId,
    position: Position,
) -> Result<&'v BucketView, Refusal> {
    let (known, place) = view.place(bucket, position).ok_or_else(unknown_bucket)?;
    if place.mine.is_none() {
        return Err(Refusal::Stale);
    }
    if known.bucket.quorum().is_closed(position.partition(view.bits)) {
        let message = "this node is still removing an earlier copy of the partition; try again";
        return Err(Error::unavailable(message).into());
    }
    if local.is_outdated(known, place) {
        return Err(outdated().into());
    }
    Ok(known)
}

/// Refuses a read under the layout `epoch` if its partition has changed since. `now` must be a view from after the read.
pub(crate) fn check_fence(
    now: &View,
    bucket: BucketId,
    position: Position,
    epoch: u64,
) -> Result<(), Refusal> {
    // Planted bug: a replica answers requests that were made under an older layout.
    let is_stale =
        now.place(bucket, position).is_none_or(|(_, place)| epoch < place.since && !planted("IgnoreFence"));
    if is_stale { Err(Refusal::Stale) } else { Ok(()) }
}

/// Whether a request from the layout `epoch` must wait until this node uses that layout. It must if this node has no
/// copy in its current layout.
pub(crate) fn must_wait(local: &LocalNode, bucket: BucketId, epoch: u64, position: Position) -> bool {
    let view = local.routing.load();
    let is_held = || view.place(bucket, position).is_some_and(|(_, place)| place.mine.is_some());
    epoch > view.epoch() && !is_held()
}

/// Waits for the layout `epoch` if [`must_wait`] says so.
pub(crate) async fn wait_for_copy(
    local: &LocalNode,
    bucket: BucketId,
    epoch: u64,
    position: Position,
) -> Result<(), Error> {
    if must_wait(local, bucket, epoch, position)
        && !local.routing.at_least(epoch, local.timeouts.request).await
    {
        return Err(unknown_layout());
    }
    Ok(())
}

/// The reply to a coordinator if this node's copy refuses a request.
pub(crate) fn refused(local: &LocalNode, refusal: Refusal) -> Reply {
    match refusal {
        Refusal::Stale => Reply::Stale { epoch: local.view().epoch_to_wait_for() },
        Refusal::Failed(error) => error.into(),
    }
}

pub(crate) fn unknown_layout() -> Error {
    Error::unavailable("this node does not know that layout yet")
}
