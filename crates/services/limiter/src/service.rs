//! The service, its requests and its responses.

use serde::{Deserialize, Serialize};
use slipring_service::{Access, Cells, Consistency, Context, RedisCommand, Service};

use crate::judge::{self, Verdict};
use crate::ledger::Ledger;
use crate::redis;
use crate::rule::Rule;

/// The rate limiter.
#[derive(Clone, Copy, Debug, Default)]
pub struct Limiter;

impl Limiter {
    /// The bucket for clients that name none.
    pub const OWN_BUCKET: &'static str = "limits";
}

/// The rate limiter as a static.
pub static LIMITER: Limiter = Limiter;

/// A request. Peers exchange it, so new variants must come at the end, and fields must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Counts requests if a rule allows all of them. Response: `Judged`, `TooManyWindows`.
    Take {
        /// The rule.
        rule: Rule,
        /// The number of requests. With 0 the response is the current state, and a negative number returns requests.
        count: i64,
    },
    /// Forgets all requests of the key. Response: `Reset`.
    Reset,
}

/// A response. Peers exchange it, so new variants must come at the end, and fields must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// The requests are allowed or refused.
    Judged(Verdict),
    /// The key has sliding windows of too many other lengths.
    TooManyWindows,
    /// The key has no requests any more.
    Reset,
}

impl Service for Limiter {
    type Request = Request;
    type Response = Response;

    const NAME: &'static str = "limiter";
    const BUCKET: Option<&'static str> = Some(Self::OWN_BUCKET);
    const NEEDS: Consistency = Consistency::Quorum;

    fn access(&self, request: &Request) -> Access {
        match request {
            Request::Take { count: 0, .. } => Access::Read,
            Request::Take { .. } | Request::Reset => Access::ReadModifyWrite,
        }
    }

    fn execute(&self, context: &Context, request: Request, cells: &mut Cells<'_>) -> Response {
        let Request::Take { rule, count } = request else {
            cells.remove();
            return Response::Reset;
        };
        let mut ledger = Ledger::open(cells, context.now_ms);
        let Some(verdict) = judge::take(&rule, count, &mut ledger) else { return Response::TooManyWindows };
        if verdict.is_allowed && count != 0 {
            ledger.store(cells);
        }
        Response::Judged(verdict)
    }

    fn redis_commands(&self) -> &'static [RedisCommand<Self>] {
        redis::COMMANDS
    }
}
