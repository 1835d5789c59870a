//! The gRPC service `slipring.v1.Limits`.

mod generated;

use slipring_http::grpc::{Call, Deadline, Services, bucket_of, failed, invalid, services_of};
use slipring_model::BucketId;
use slipring_node::{Internals, Node};
use slipring_service::Service;
use tonic::{Request, Response, Status};

use super::{DecidedBy, Decision, LIMITER, Limiter, Question, Rate, Request as LimiterRequest, Rule, decide};
use generated::v1;

/// The service, with its descriptors.
pub(super) fn services(node: &Node) -> Services {
    services_of(generated::DESCRIPTORS, vec![v1::LimitsService::into_table(Limits(node.clone()))])
}

struct Limits(Node);

#[tonic::async_trait]
impl v1::LimitsService for Limits {
    async fn take(&self, request: Request<v1::TakeRequest>) -> Result<Response<v1::TakeResponse>, Status> {
        let deadline = Deadline::of(request.metadata())?;
        let asked = request.into_inner();
        let is_window = match v1::Algorithm::try_from(asked.algorithm) {
            Ok(algorithm) => algorithm == v1::Algorithm::Window,
            Err(_) => return Err(invalid(format!("this node does not know algorithm {}", asked.algorithm))),
        };
        let rate = Rate { count: asked.count, period_ms: asked.period_ms };
        let question = Question {
            bucket: self.bucket(&asked.bucket).await?,
            key: asked.key,
            rule: Rule::new(rate, asked.burst, is_window).map_err(invalid)?,
            count: asked.take.unwrap_or(1),
            fails_open: asked.fail_open,
            timeout: deadline.left(),
        };
        let Decision { verdict, decided_by, over_admission_max } =
            decide(&self.0, question).await.map_err(failed)?;
        let decided_by = match decided_by {
            DecidedBy::Quorum => v1::DecidedBy::Quorum,
            DecidedBy::OneReplica => v1::DecidedBy::OneReplica,
            DecidedBy::NoReplica => v1::DecidedBy::NoReplica,
        };
        Ok(Response::new(v1::TakeResponse {
            allowed: verdict.is_allowed,
            limit: verdict.limit,
            remaining: verdict.remaining,
            retry_after_ms: verdict.retry_after_ms,
            reset_after_ms: verdict.reset_after_ms,
            decided_by: decided_by.into(),
            over_admission_max,
        }))
    }

    async fn reset(&self, request: Request<v1::ResetRequest>) -> Result<Response<v1::ResetResponse>, Status> {
        let (metadata, _, v1::ResetRequest { bucket, key }) = request.into_parts();
        self.bucket(&bucket).await?;
        let name = if bucket.is_empty() { Limiter::OWN_BUCKET } else { &bucket };
        Call::new(&self.0, &metadata, (name, key), None)?
            .run(&self.0, &LIMITER, LimiterRequest::Reset)
            .await?;
        Ok(Response::new(v1::ResetResponse {}))
    }
}

impl Limits {
    async fn bucket(&self, name: &str) -> Result<BucketId, Status> {
        let name = if name.is_empty() { Limiter::OWN_BUCKET } else { name };
        Internals::of(&self.0).bucket_for(Limiter::NAME, name).await.map_err(failed)?;
        bucket_of(&self.0, name)
    }
}
