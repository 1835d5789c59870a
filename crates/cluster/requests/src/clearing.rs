//! The clearing of keys that have expired, so that replicas may remove their cells.

use std::sync::Arc;

use bytes::Bytes;
use slipring_model::{BucketId, Error, Position, Quorum};
use slipring_service::{Access, Cells, Context, Service};
use tokio::sync::oneshot;

use crate::call::{Call, CallOptions, Pending};
use crate::operation::{Client, Typed};
use crate::requests::Requests;
use crate::target::Target;

/// Clears a key if it has no value. It runs on buckets of every service, but never on another node.
struct Clearing;

static CLEARING: Clearing = Clearing;

impl Service for Clearing {
    type Request = ();
    type Response = ();

    const NAME: &'static str = "clearing";

    fn access(&self, (): &()) -> Access {
        Access::ReadModifyWrite
    }

    fn execute(&self, _: &Context, (): (), cells: &mut Cells<'_>) {
        if cells.value().is_none() && cells.siblings().next().is_none() {
            cells.end();
        }
    }
}

/// Clears a key if a quorum has no value of it. `name` is that of its header. This node must have a copy.
///
/// # Errors
/// As any write.
pub async fn clear_ended(requests: &Arc<Requests>, bucket: BucketId, name: Bytes) -> Result<(), Error> {
    let call = {
        requests.local.peering.check_may_serve()?;
        let view = requests.local.view();
        let target = Target::of(&view, bucket, Position::of(&name))?;
        // One of these replicas has each acknowledged write, even if the bucket asks fewer for a read.
        let Quorum { n, r, w } = target.place.quorum;
        let read_acks = r.max(n + 1 - w.min(n));
        let (client, answer) = oneshot::channel();
        let operation = Box::new(Typed::new(&CLEARING, (name, ()), Client::Here(client), None));
        let options = CallOptions { read_acks: Some(read_acks), stays_here: true, ..CallOptions::default() };
        requests.coordinate(target, requests.work(target, operation, options, requests.local.now()));
        Call::Pending(Pending::new(answer))
    };
    call.await
}
