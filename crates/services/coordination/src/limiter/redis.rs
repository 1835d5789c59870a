//! The Redis command of the rate limiter, with the arguments and replies of the module redis-cell.

use std::borrow::Cow;

use slipring_service::redis_flags::{DENYOOM, FAST, READS_AND_UPDATES};
use slipring_service::{RedisCall, RedisCommand, RedisReply, RedisRequest};

use crate::limiter::judge::Verdict;
use crate::limiter::rule::{Algorithm, Rule};
use crate::limiter::service::{Limiter, Request, Response};

pub(crate) const COMMANDS: &[RedisCommand<Limiter>] = &[RedisCommand {
    name: "cl.throttle",
    arguments: "key max-burst count-per-period period [quantity]",
    summary: "Counts requests for a key if they are within a rate.",
    since: "4.0.0",
    flags: READS_AND_UPDATES | DENYOOM | FAST,
    run: throttle,
}];

fn throttle(call: &RedisCall<'_>) -> Result<RedisRequest<Limiter>, RedisReply> {
    if call.arguments.len() > 4 {
        return Err(error("ERR syntax error"));
    }
    let number = |at, least: i64, wrong| {
        let number = call.integer(at)?;
        if number >= least { Ok(number) } else { Err(error(wrong)) }
    };
    let burst = number(0, 0, "ERR max_burst must not be negative")?.unsigned_abs() + 1;
    let rule = Rule {
        count: number(1, 1, "ERR count_per_period must be above 0")?.unsigned_abs(),
        period_ms: number(2, 1, "ERR period must be above 0")?.unsigned_abs().saturating_mul(1_000),
        algorithm: Algorithm::Bucket { burst },
    };
    let has_quantity = call.arguments.len() > 3;
    let count = if has_quantity { number(3, 0, "ERR quantity must not be negative")? } else { 1 };
    Ok(RedisRequest::new(Request::Take { rule, count }, |response| match response {
        Response::Judged(verdict) => reply(verdict),
        _ => error("INTERNAL the application returned a response of the wrong kind; please report this bug"),
    }))
}

const fn error(text: &'static str) -> RedisReply {
    RedisReply::Error(Cow::Borrowed(text))
}

/// Whether the requests are refused, the most requests at once, those that remain, and two times in seconds.
fn reply(verdict: Verdict) -> RedisReply {
    let integer = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
    let seconds = |ms: u64| integer(ms.div_ceil(1_000));
    let numbers = [
        i64::from(!verdict.is_allowed),
        integer(verdict.limit),
        integer(verdict.remaining),
        verdict.retry_after_ms.map_or(-1, seconds),
        seconds(verdict.reset_after_ms),
    ];
    RedisReply::List(numbers.into_iter().map(RedisReply::Integer).collect())
}
