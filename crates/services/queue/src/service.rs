//! The service: the access, the cells and the size of each request.

use bytes::Bytes;
use slipring_service::{Access, BuiltIn, Cells, Consistency, Context, Footprint, Search, Service};

use crate::limits::BATCH_MAX;
use crate::queue::{self, delivery_subkey, subkey};
use crate::record;
use crate::request::{Request, Response};

/// The service for queues.
#[derive(Clone, Copy, Debug, Default)]
pub struct Queues;

impl Queues {
    /// The bucket for clients that name none.
    pub const OWN_BUCKET: &'static str = "queues";
}

/// The service for queues as a static.
pub static QUEUES: Queues = Queues;

impl Service for Queues {
    type Request = Request;
    type Response = Response;

    const NAME: &'static str = "queue";
    const BUCKET: Option<&'static str> = Some(Self::OWN_BUCKET);
    const NEEDS: Consistency = Consistency::Linearizable;
    const BUILT_IN: BuiltIn<Request, Response> = BuiltIn { shares: Some("kv"), ..BuiltIn::PLAIN };

    fn access(&self, request: &Request) -> Access {
        if matches!(request, Request::Stats) { Access::Read } else { Access::ReadModifyWrite }
    }

    fn consumes(&self, request: &Request) -> bool {
        !matches!(request, Request::Send(_) | Request::Deliver { .. })
    }

    fn lease_ms(&self, request: &Request) -> Option<u64> {
        let time_ms = match request {
            Request::Send(messages) => messages.iter().map(|message| message.delay_ms).max()?,
            Request::Receive { lease_ms, .. } | Request::Extend { lease_ms, .. } => *lease_ms,
            Request::Release { delay_ms, .. } => *delay_ms,
            _ => return None,
        };
        (time_ms > 0).then_some(time_ms)
    }

    fn footprint(&self, request: &Request) -> Footprint {
        let first = |is_dead, limit| Footprint::First(Search { from: record::start_of(is_dead), limit });
        match request {
            // A request beyond the limits is refused before it reads a cell.
            _ if request.check().is_err() => Footprint::Header,
            Request::Send(messages) => {
                Footprint::Subkeys(messages.iter().map(|message| subkey(&message.id)).collect())
            }
            Request::Acknowledge { receipts, .. }
            | Request::Extend { receipts, .. }
            | Request::Release { receipts, .. } => {
                Footprint::Subkeys(receipts.iter().map(|receipt| subkey(&receipt.id)).collect())
            }
            Request::Deliver { messages, .. } => {
                let both =
                    messages.iter().flat_map(|message| [subkey(&message.id), delivery_subkey(&message.id)]);
                Footprint::Subkeys(both.collect())
            }
            Request::Settle(ids) => Footprint::Subkeys(ids.iter().map(|id| delivery_subkey(id)).collect()),
            Request::Load(saved) => Footprint::Subkeys(saved.ids().map(subkey).collect()),
            Request::Receive { count, is_dead, .. } => first(*is_dead, *count),
            Request::Redrive { count } => first(true, *count),
            Request::Sweep => first(false, BATCH_MAX),
            Request::Stats | Request::Delete => Footprint::Header,
        }
    }

    fn execute(&self, context: &Context, request: Request, cells: &mut Cells<'_>) -> Response {
        queue::run(context.now_ms, request, cells).unwrap_or_else(|refusal| {
            cells.withdraw();
            Response::Refused(refusal)
        })
    }

    fn sort_key(&self, _subkey: &[u8], value: &[u8]) -> Option<Bytes> {
        record::sort_key(value)
    }

    fn response_bytes(&self, response: &Response) -> usize {
        match response {
            Response::Received { messages, .. } => messages.iter().map(|message| message.body.len()).sum(),
            _ => 0,
        }
    }
}
