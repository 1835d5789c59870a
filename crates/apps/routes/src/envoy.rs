//! Envoy's rate limit service, `envoy.service.ratelimit.v3.RateLimitService`, on the rate limiter.
//!
//! A limit is a sliding window of its unit. Envoy itself decides about requests without an answer, with `failure_mode_deny`.

mod domain;
mod generated;

use std::sync::Arc;

use axum::Router;
use futures::future::join_all;
use slipring_http::Routes;
use slipring_http::grpc::{Deadline, Services, failed, invalid};
use slipring_model::{Error, Mutant, Parts, limits};
use slipring_node::Node;
use slipring_node::accounts::{self, Caller, KeyUse, Right, User, with_caller};
use tonic::{Request, Response, Status};

use crate::limiter::{Algorithm, Limiter, Question, Rule, decide};
use domain::length_ms;
use generated::v3::rate_limit_descriptor::RateLimitOverride;
use generated::v3::rate_limit_response::{Code, DescriptorStatus, RateLimit};
use generated::v3::rate_limit_service_server::{RateLimitService, RateLimitServiceServer};
use generated::v3::{RateLimitDescriptor, RateLimitRequest, RateLimitResponse};

pub use domain::Domain;

/// The most descriptors of one request.
const DESCRIPTORS_MAX: usize = 64;

/// The gRPC service, with the limits of these domains.
#[must_use]
pub fn routes(node: &Node, domains: Vec<Domain>) -> Routes {
    let service = RateLimitServiceServer::new(Limits { node: node.clone(), domains: domains.into() });
    let grpc = Services::described(generated::DESCRIPTORS).with(service);
    Routes { http: Router::new(), openapi: r#"{ "paths": {} }"#, grpc }
}

struct Limits {
    node: Node,
    domains: Arc<[Domain]>,
}

#[tonic::async_trait]
impl RateLimitService for Limits {
    async fn should_rate_limit(
        &self,
        request: Request<RateLimitRequest>,
    ) -> Result<Response<RateLimitResponse>, Status> {
        let deadline = Deadline::of(request.metadata())?;
        let request = request.into_inner();
        if !(1..=DESCRIPTORS_MAX).contains(&request.descriptors.len()) {
            return Err(invalid(format!("a request must have 1 to {DESCRIPTORS_MAX} descriptors")));
        }
        // No descriptor counts before all of them are known to be valid and allowed.
        let mut checks = Vec::new();
        for descriptor in &request.descriptors {
            checks.push(self.check(&request, descriptor, deadline).await?);
        }
        let (mut statuses, mut parts) = (Vec::new(), Parts::default());
        for result in join_all(checks.into_iter().map(|check| self.judge(check))).await {
            match result {
                Ok((status, has_counted)) => {
                    statuses.push(status);
                    if has_counted {
                        parts.note_done();
                    }
                }
                Err(error) => parts.note_error(error),
            }
        }
        parts.outcome("descriptors").map_err(failed)?;
        let is_over = statuses.iter().any(|status| status.code() == Code::OverLimit);
        let overall = if is_over { Code::OverLimit } else { Code::Ok };
        Ok(Response::new(RateLimitResponse { overall_code: overall.into(), statuses }))
    }
}

/// A descriptor that has a limit.
struct Check {
    question: Question,
    limit: RateLimit,
    /// Whether requests beyond the limit pass.
    is_shadow: bool,
    /// Whether this is the first descriptor of its request.
    is_first: bool,
}

impl Limits {
    /// Prepares the question for a descriptor. `None` if it has no limit.
    async fn check(
        &self,
        request: &RateLimitRequest,
        descriptor: &RateLimitDescriptor,
        deadline: Deadline,
    ) -> Result<Option<Check>, Status> {
        let Some((limit, is_shadow)) = self.limit(&request.domain, descriptor) else { return Ok(None) };
        let period_ms = length_ms(limit.unit()).ok_or_else(|| invalid("the unit of a limit is unknown"))?;
        let hits = descriptor.hits_addend.unwrap_or(request.hits_addend.max(1).into());
        let hits = i64::try_from(hits).map_err(|_| invalid("hits_addend must be below 2^63"))?;
        let question = Question {
            bucket: self.node.own_bucket::<Limiter>().await.map_err(failed)?,
            key: key(&request.domain, descriptor).into(),
            rule: Rule { count: limit.requests_per_unit.into(), period_ms, algorithm: Algorithm::Window },
            count: if descriptor.is_negative_hits { -hits } else { hits },
            fails_open: false,
            timeout: deadline.left(),
        };
        let is_first = request.descriptors.first() == Some(descriptor);
        if is_first || !Mutant::UncheckedGrpcBatch.is_planted() {
            let (right, used) =
                if hits == 0 { (Right::Read, KeyUse::READS) } else { (Right::Write, KeyUse::BOTH) };
            accounts::check(right, Some(question.bucket), &[(&question.key, used)], &[]).map_err(failed)?;
        }
        Ok(Some(Check { question, limit, is_shadow, is_first }))
    }

    /// The status of a descriptor, and whether its count has changed.
    async fn judge(&self, check: Option<Check>) -> Result<(DescriptorStatus, bool), Error> {
        let Some(Check { question, limit, is_shadow, is_first }) = check else {
            return Ok((DescriptorStatus { code: Code::Ok.into(), ..DescriptorStatus::default() }, false));
        };
        let counts = question.count != 0;
        let deciding = decide(&self.node, question);
        let decided = if Mutant::UncheckedGrpcBatch.is_planted() && !is_first {
            with_caller(Caller::of(&Arc::new(User::unrestricted())), deciding).await
        } else {
            deciding.await
        };
        let verdict = decided?.verdict;
        let code = if verdict.is_allowed || is_shadow { Code::Ok } else { Code::OverLimit };
        let reset = std::time::Duration::from_millis(verdict.reset_after_ms);
        let status = DescriptorStatus {
            code: code.into(),
            current_limit: Some(limit),
            limit_remaining: u32::try_from(verdict.remaining).unwrap_or(u32::MAX),
            duration_until_reset: reset.try_into().ok(),
        };
        Ok((status, counts && verdict.is_allowed))
    }

    /// The limit of a descriptor, and whether requests beyond it pass. `None` if it has none.
    fn limit(&self, domain: &str, descriptor: &RateLimitDescriptor) -> Option<(RateLimit, bool)> {
        if let Some(RateLimitOverride { requests_per_unit, unit }) = descriptor.limit {
            return Some((RateLimit { requests_per_unit, unit, name: String::new() }, false));
        }
        let domain = self.domains.iter().find(|known| known.name() == domain)?;
        let found = domain.find(&descriptor.entries)?;
        let limit = found.rate_limit.as_ref()?;
        let (requests_per_unit, unit, name) =
            (limit.requests_per_unit, limit.unit.into(), limit.name.clone());
        Some((RateLimit { requests_per_unit, unit, name }, found.shadow_mode))
    }
}

/// The key of a descriptor. Descriptors that are longer than a key share a count if they begin in the same way, so that no
/// client passes its limit with a long value.
fn key(domain: &str, descriptor: &RateLimitDescriptor) -> Vec<u8> {
    let entries: Vec<_> = descriptor.entries.iter().map(|entry| [&entry.key, &entry.value]).collect();
    let mut key = serde_json::to_vec(&("envoy", domain, entries)).expect("text is plain data");
    key.truncate(limits::KEY_BYTES_MAX);
    key
}
