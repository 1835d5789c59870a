//! The service: runs each request on the key of its lock.
//!
//! Invariant: a token is the revision of the write that acquired the lock, so tokens rise although a free lock stores nothing.

use slipring_service::{Access, BuiltIn, Cells, Consistency, Context, Service};

use crate::lock::request::{Refusal, Request, Response};
use crate::lock::value;

/// The service for locks.
#[derive(Clone, Copy, Debug, Default)]
pub struct Locks;

impl Locks {
    /// The bucket for clients that name none.
    pub const OWN_BUCKET: &'static str = "locks";
}

/// The service for locks as a static.
pub static LOCKS: Locks = Locks;

impl Service for Locks {
    type Request = Request;
    type Response = Response;

    const NAME: &'static str = "lock";
    const BUCKET: Option<&'static str> = Some(Self::OWN_BUCKET);
    const NEEDS: Consistency = Consistency::Linearizable;
    const BUILT_IN: BuiltIn<Request, Response> = BuiltIn { shares: Some("kv"), ..BuiltIn::PLAIN };

    fn access(&self, request: &Request) -> Access {
        match request {
            Request::Inspect => Access::Read,
            Request::Acquire { .. } | Request::Renew { .. } | Request::Release { .. } => {
                Access::ReadModifyWrite
            }
        }
    }

    fn consumes(&self, request: &Request) -> bool {
        // The holder may be the worker that frees the space.
        matches!(request, Request::Renew { .. })
    }

    fn execute(&self, context: &Context, request: Request, cells: &mut Cells<'_>) -> Response {
        run(context.now_ms, request, cells).unwrap_or_else(Response::Refused)
    }
}

fn run(now_ms: u64, request: Request, cells: &mut Cells<'_>) -> Result<Response, Refusal> {
    request.check()?;
    let stored = cells.value();
    let of_token = |token| {
        let is_own = |bytes: &&[u8]| value::decode(bytes).is_some_and(|(own, _)| own == token);
        stored.as_ref().map(|value| &*value.bytes).filter(is_own).ok_or(Refusal::Lost { token })
    };
    Ok(match (request, &stored) {
        (Request::Acquire { .. } | Request::Inspect, Some(value)) => {
            Response::Held(value::holding(value, now_ms))
        }
        (Request::Inspect, None) => Response::Free,
        (Request::Acquire { ttl_ms, holder }, None) => {
            let token = cells.next_revision();
            cells.put_lock(value::encode(token, &holder), now_ms.saturating_add(ttl_ms));
            Response::Acquired { token }
        }
        (Request::Renew { token, ttl_ms }, _) => {
            cells.put_lock(of_token(token)?.to_vec(), now_ms.saturating_add(ttl_ms));
            Response::Done
        }
        (Request::Release { token }, _) => {
            of_token(token)?;
            cells.remove();
            Response::Done
        }
    })
}
