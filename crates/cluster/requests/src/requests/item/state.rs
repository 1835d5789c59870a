//! What a pipeline knows of an item of either kind: its place, and the outcome of its last run.

use slipring_clients::Held;
use slipring_model::{Error, Position};
use slipring_peering::traces::Trace;

use crate::call::CallOptions;
use crate::operation::events::Events;

#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub(crate) struct ItemState {
    /// That of its first key.
    pub(crate) position: Position,
    pub(crate) is_read: bool,
    /// Whether its client accepts a read of any replica.
    pub(crate) accepts_stale: bool,
    pub(crate) is_forwarded: bool,
    /// Whether its node must run it as a transaction across shards.
    pub(crate) spans_shards: bool,
    /// Whether a split has put it into another shard than the first item of its pipeline.
    pub(crate) is_elsewhere: bool,
    /// The error of its last run.
    pub(crate) failure: Option<Error>,
    /// The events of requests that find their own keys.
    pub(crate) events: Events,
    pub(crate) trace: Option<Box<Trace>>,
    /// The memory of a large item of a peer. The ports count the items of this node.
    pub(crate) held: Option<Held>,
}

impl ItemState {
    /// Notes the options and the trace of its client.
    #[inline]
    pub(crate) fn set_options(&mut self, options: &CallOptions) {
        self.trace = Trace::new(slipring_peering::traces::current());
        self.accepts_stale = options.read_acks == Some(1) && self.is_read;
    }
}
