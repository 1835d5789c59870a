//! The service, its requests and its responses.

use serde::{Deserialize, Serialize};
use slipring_service::{Access, BuiltIn, Cells, Consistency, Context, RedisCommand, Service};

use crate::limiter::judge::{self, Verdict};
use crate::limiter::ledger::Ledger;
use crate::limiter::redis;
use crate::limiter::rule::Rule;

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
    /// Counts a cost, even if the rule does not allow it. Response: `Judged`, `TooManyWindows`.
    ///
    /// In a window, a cost that does not fit counts until the current period of the calendar ends, such as the current hour.
    Charge {
        /// The rule.
        rule: Rule,
        /// The cost, as a number of requests.
        cost: u64,
    },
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
    const READS_SIBLINGS: bool = true;
    const BUILT_IN: BuiltIn<Request, Response> = BuiltIn::PLAIN;

    fn access(&self, request: &Request) -> Access {
        match request {
            Request::Take { count: 0, .. } | Request::Charge { cost: 0, .. } => Access::Read,
            Request::Take { .. } | Request::Charge { .. } | Request::Reset => Access::ReadModifyWrite,
        }
    }

    fn execute(&self, context: &Context, request: Request, cells: &mut Cells<'_>) -> Response {
        let mut ledger = Ledger::open(cells, context.now_ms);
        let interval = ledger.interval();
        let verdict = match request {
            Request::Take { rule, count } => judge::take(&rule, count, &mut ledger),
            Request::Charge { rule, cost } => judge::charge(&rule, cost, &mut ledger),
            Request::Reset => {
                cells.remove();
                return Response::Reset;
            }
        };
        let Some(verdict) = verdict else { return Response::TooManyWindows };
        // A refusal stores a faster rate too, or tokens would still return at the earlier one.
        let has_changed =
            verdict.is_allowed || matches!(request, Request::Charge { .. }) || ledger.interval() < interval;
        if has_changed && self.access(&request) != Access::Read {
            ledger.store(cells);
        }
        Response::Judged(verdict)
    }

    fn redis_commands(&self) -> &'static [RedisCommand<Self>] {
        redis::COMMANDS
    }
}
