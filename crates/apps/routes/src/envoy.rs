//! Envoy's rate limit service, `envoy.service.ratelimit.v3.RateLimitService`, on the rate limiter.
//!
//! A limit is a sliding window of its unit. Envoy itself decides about requests without an answer, with `failure_mode_deny`.
//!
//! Reading order: `domain` has the limits of a file, `check` finds those of a request, and `counting` asks the limiter.

mod check;
mod counting;
mod domain;
mod generated;
mod metrics;

use std::time::Duration;

use axum::Router;
use slipring_http::Routes;
use slipring_http::grpc::{Deadline, failed, services_of};
use slipring_node::Node;
use slipring_tasks::warn_limited;
use tonic::{Request, Response, Status};

use check::{Check, Kind};
use generated::v3::RateLimitService;
use generated::v3::rate_limit_response::{Code, DescriptorStatus};
use generated::v3::{RateLimitRequest, RateLimitResponse};
use metrics::{Decisions, Outcome};

pub use domain::{Domain, Domains};

/// The gRPC service, with the limits of these domains.
#[must_use]
pub fn routes(node: &Node, domains: impl Into<Domains>) -> Routes {
    let limits = Limits { node: node.clone(), domains: domains.into(), decisions: Decisions::of(node) };
    let grpc = services_of(generated::DESCRIPTORS, vec![limits.into_table()]);
    Routes { http: Router::new(), openapi: r#"{ "paths": {} }"#, grpc }
}

struct Limits {
    node: Node,
    domains: Domains,
    decisions: Decisions,
}

#[tonic::async_trait]
impl RateLimitService for Limits {
    async fn should_rate_limit(
        &self,
        request: Request<RateLimitRequest>,
    ) -> Result<Response<RateLimitResponse>, Status> {
        let response = self.answer(&request).await.inspect_err(|status| {
            self.decisions.count_failure();
            warn_limited!(reason = status.message(), "a request of Envoy gets no decision");
        });
        response.map(Response::new)
    }
}

impl Limits {
    async fn answer(&self, request: &Request<RateLimitRequest>) -> Result<RateLimitResponse, Status> {
        let deadline = Deadline::of(request.metadata())?;
        let mut checks = check::all(&self.domains.current(), request.get_ref())?;
        let counts = checks.iter_mut().filter_map(Check::count_mut).collect();
        let is_over = counting::run(&self.node, counts, deadline).await.map_err(failed)?;
        let statuses = checks.into_iter().map(|check| self.report(check)).collect();
        let overall = if is_over { Code::OverLimit } else { Code::Ok };
        Ok(RateLimitResponse { overall_code: overall.into(), statuses })
    }

    /// Counts the decision on a descriptor, and returns its status.
    fn report(&self, Check { names, kind }: Check) -> DescriptorStatus {
        let mut status = DescriptorStatus { code: Code::Ok.into(), ..DescriptorStatus::default() };
        let outcome = match kind {
            Kind::NoLimit => Outcome::NoLimit,
            Kind::Unlimited => {
                status.limit_remaining = u32::MAX;
                Outcome::Unlimited
            }
            Kind::Counted(count) => {
                status.limit_remaining = u32::try_from(count.remaining).unwrap_or(u32::MAX);
                status.duration_until_reset = Duration::from_millis(count.reset_after_ms).try_into().ok();
                status.current_limit = Some(count.limit);
                match (count.is_over, count.is_shadow) {
                    (false, _) => Outcome::Within,
                    (true, true) => Outcome::Shadowed,
                    (true, false) => Outcome::Over,
                }
            }
        };
        if outcome == Outcome::Over {
            status.set_code(Code::OverLimit);
            warn_limited!(domain = names.domain, limit = names.limit, "a request of Envoy is over its limit");
        }
        self.decisions.count(&names, outcome);
        status
    }
}
