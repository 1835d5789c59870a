//! Requests of any service, as JSON.

use slipring_node::{Internals, Node};
use tonic::{Request, Response, Status};

use super::call::Call;
use super::failure::{failed, wrong_response};
use super::{body, generated::v1};

const DEFAULT: &str = "default";

/// The service `slipring.v1.Services`.
pub(super) struct Services(pub(super) Node);

#[tonic::async_trait]
impl v1::ServicesService for Services {
    async fn call(&self, request: Request<v1::CallRequest>) -> Result<Response<v1::CallResponse>, Status> {
        let (metadata, _, message) = request.into_parts();
        let v1::CallRequest { service, bucket, key, request, options } = message;
        let bucket = if bucket.is_empty() { unnamed_bucket(&self.0, &service) } else { &bucket };
        Internals::of(&self.0).bucket_for(&service, bucket).await.map_err(failed)?;
        let call = Call::new(&self.0, &metadata, (bucket, key), options)?;
        let _held = body::hold_json(&request, Internals::of(&self.0).client_memory())?;
        let response = call.run_json(&self.0, &service, request.as_bytes()).await?;
        let response = String::from_utf8(response.into()).map_err(|_| wrong_response())?;
        let bytes = response.len();
        body::response(v1::CallResponse { response }, bytes, Internals::of(&self.0).client_memory())
    }
}

/// The bucket of a call that names none: the service's own, unless `default` belongs to the service.
fn unnamed_bucket(node: &Node, service: &str) -> &'static str {
    let has_default =
        node.layout().bucket_named(DEFAULT).is_some_and(|(_, entry)| entry.policy.service == service);
    Internals::of(node).own_bucket_name(service).filter(|_| !has_default).unwrap_or(DEFAULT)
}
