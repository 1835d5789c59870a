//! The standard health service. It reports the same state as `/readyz`.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{BoxStream, StreamExt, unfold};
use slipring_node::Node;
use tokio::sync::watch;
use tonic::{Code, Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse, health_server};

use super::failure::refused;
use super::method_table::MethodTable;

/// The interval between two checks for a client that watches.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// The service `grpc.health.v1.Health`.
#[derive(Clone)]
pub(super) struct Health {
    node: Node,
    services: Arc<[&'static str]>,
    stopping: watch::Receiver<bool>,
}

impl Health {
    /// The health of the node, and of the services with these names.
    pub(super) fn new(node: Node, services: Arc<[&'static str]>, stopping: watch::Receiver<bool>) -> Self {
        Self { node, services, stopping }
    }

    pub(super) fn into_table(self) -> MethodTable {
        let service = Arc::new(self);
        let mut table = MethodTable::new(health_server::SERVICE_NAME);
        table.unary("Check", &service, |health, request| health_server::Health::check(health, request));
        table.streaming("Watch", &service, |health, request| health_server::Health::watch(health, request));
        table
    }

    fn now(&self, service: &str) -> ServingStatus {
        // The empty name means the whole node.
        if !service.is_empty() && !self.services.contains(&service) {
            ServingStatus::ServiceUnknown
        } else if *self.stopping.borrow() || self.node.is_ready().is_err() {
            ServingStatus::NotServing
        } else {
            ServingStatus::Serving
        }
    }

    /// Waits until the status differs from `last`. Returns `None` after the last status of a stopped node.
    async fn change(&mut self, service: &str, last: Option<ServingStatus>) -> Option<ServingStatus> {
        loop {
            let now = self.now(service);
            if Some(now) != last {
                return Some(now);
            }
            let is_over = tokio::select! {
                // A dropped sender means the same as `true`.
                _ = self.stopping.wait_for(|is_stopping| *is_stopping) => true,
                () = tokio::time::sleep(LOOK_INTERVAL) => false,
            };
            if is_over {
                return Some(self.now(service)).filter(|end| Some(*end) != last);
            }
        }
    }
}

#[tonic::async_trait]
impl health_server::Health for Health {
    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        match self.now(&request.into_inner().service) {
            ServingStatus::ServiceUnknown => Err(refused(
                Code::NotFound,
                "there is no such service; leave the name empty to check the node",
            )),
            status => Ok(Response::new(HealthCheckResponse { status: status.into() })),
        }
    }

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let begin = (self.clone(), request.into_inner().service, None);
        let statuses = unfold(begin, |(mut health, service, last)| async move {
            let status = health.change(&service, last).await?;
            Some((Ok(HealthCheckResponse { status: status.into() }), (health, service, Some(status))))
        });
        Ok(Response::new(statuses.boxed()))
    }
}
