//! gRPC on the HTTP port: the services of `proto/slipring/v1`, health and reflection.
//!
//! Each method builds a request for an application, calls the node and replies. One table translates errors to
//! statuses. Reflection describes all services, so clients need no `.proto` files.

mod body;
mod buckets;
mod call;
mod channels;
mod cluster;
mod compression;
mod deadline;
mod failure;
mod filter;
mod generated;
mod health;
mod method_table;
mod services;
mod shapes;
mod watches;

use std::convert::Infallible;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use slipring_model::{BucketId, limits};
use slipring_node::{Internals, Node};
use tokio::sync::watch;
use tonic::server::NamedService;
use tonic::{Code, Status};
use tower::Service;

use crate::measured::measure_grpc;
use crate::watch_pages::WatchPages;
use crate::write_scope;

pub use body::response;
pub use call::Call;
pub use deadline::Deadline;
pub(crate) use failure::KIND;
pub use failure::{UNCHANGED, failed, invalid, refused, wrong_response};
pub(crate) use filter::{forbidden, is_grpc, overloaded, unauthenticated};
pub use generated::v1::Options;
use generated::{DESCRIPTORS, v1};
pub use method_table::MethodTable;

/// The most bytes of a message beside its value: the key, the context, the bucket's name and framing.
const BYTES_BESIDE_VALUE_MAX: usize = 64 * 1024;
/// The largest request message, in bytes.
pub const REQUEST_BYTES_MAX: usize = limits::VALUE_BYTES_MAX + BYTES_BESIDE_VALUE_MAX;
/// The largest response message, in bytes. Several concurrent values may exceed the limit of one value.
pub const RESPONSE_BYTES_MAX: usize = limits::FRAME_BYTES_MAX + BYTES_BESIDE_VALUE_MAX;

/// The gRPC services of an application. By default, it has none.
#[derive(Default)]
pub struct Services {
    router: Router,
    /// The full names of the services, such as `slipring.v1.Kv`.
    names: Vec<&'static str>,
    /// An encoded `FileDescriptorSet`.
    descriptors: &'static [u8],
}

impl Services {
    /// No services yet. `descriptors` is an encoded `FileDescriptorSet` with all that will be added, for reflection.
    #[must_use]
    pub fn described(descriptors: &'static [u8]) -> Self {
        Self { router: Router::new(), names: Vec::new(), descriptors }
    }

    /// Adds a service. The port refuses messages above [`REQUEST_BYTES_MAX`]; the service may set a lower limit.
    #[must_use]
    pub fn with<S>(mut self, service: S) -> Self
    where
        S: Service<Request, Error = Infallible> + NamedService + Clone + Send + Sync + 'static,
        S::Response: IntoResponse,
        S::Future: Send,
    {
        self.names.push(S::NAME);
        self.router = self.router.route_service(&path(&service), service);
        self
    }
}

/// The services of an application. `descriptors` is an encoded `FileDescriptorSet` with all of them.
#[must_use]
pub fn services_of(descriptors: &'static [u8], tables: Vec<MethodTable>) -> Services {
    let mut services = Services::described(descriptors);
    for table in tables {
        services.names.push(table.name);
        services.router = services.router.merge(table.into_router());
    }
    services
}

/// The services of this crate.
fn own(node: &Node, stopping: watch::Receiver<bool>) -> Services {
    let services = v1::ServicesService::into_table(services::Services(node.clone()))
        .request_bytes_max(REQUEST_BYTES_MAX)
        .response_bytes_max(RESPONSE_BYTES_MAX);
    let buckets = v1::BucketsService::into_table(buckets::Buckets(node.clone()))
        .request_bytes_max(BYTES_BESIDE_VALUE_MAX);
    let cluster = v1::ClusterService::into_table(cluster::Cluster(node.clone()))
        .request_bytes_max(BYTES_BESIDE_VALUE_MAX);
    let channels = v1::ChannelsService::into_table(channels::Channels(node.clone()))
        .request_bytes_max(REQUEST_BYTES_MAX);
    let watches =
        v1::WatchesService::into_table(watches::Watches(WatchPages { node: node.clone(), stopping }))
            .request_bytes_max(BYTES_BESIDE_VALUE_MAX);
    services_of(DESCRIPTORS, vec![services, buckets, channels, cluster, watches])
}

/// All gRPC routes. The health service reports `NOT_SERVING` once `stopping` holds `true`.
pub(crate) fn router(node: &Node, mut services: Vec<Services>, stopping: watch::Receiver<bool>) -> Router {
    services.push(own(node, stopping.clone()));
    let names = services.iter().flat_map(|services| services.names.iter().copied()).collect();
    let health = health::Health::new(node.clone(), names, stopping)
        .into_table()
        .request_bytes_max(BYTES_BESIDE_VALUE_MAX);
    let reflections = reflections(&services);
    let shapes = Arc::new(shapes::Shapes::of(services.iter().map(|services| services.descriptors)));
    let router = health.into_router();
    services
        .into_iter()
        .fold(router, |router, services| router.merge(services.router))
        .route_layer(from_fn_with_state((node.clone(), shapes), call))
        .merge(
            reflections.route_layer(from_fn(|request, next: Next| {
                filter::pass(request, |request| next.run(request))
            })),
        )
        .fallback(filter::no_such_service)
}

/// The steps before a method. They are one layer, because each layer clones all layers below it for each request.
async fn call(
    State((node, shapes)): State<(Node, Arc<shapes::Shapes>)>,
    request: Request,
    next: Next,
) -> Response {
    let measured = |request| measure_grpc(&node, request, |request| next.run(request));
    filter::pass(request, |request| {
        body::receive_whole((Internals::of(&node).client_memory(), &shapes), request, measured)
    })
    .await
}

/// Reflection in both versions that clients use.
///
/// It is a bidirectional stream, so its requests cannot be received whole. Its messages are small.
fn reflections(services: &[Services]) -> Router {
    let described = || {
        let builder = tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET);
        let all = services.iter().map(|services| services.descriptors);
        all.fold(builder, tonic_reflection::server::Builder::register_encoded_file_descriptor_set)
    };
    let stable = described().build_v1().expect("the generated descriptors are complete");
    let alpha = described().build_v1alpha().expect("the generated descriptors are complete");
    Router::new()
        .route_service(&path(&stable), stable.max_decoding_message_size(BYTES_BESIDE_VALUE_MAX))
        .route_service(&path(&alpha), alpha.max_decoding_message_size(BYTES_BESIDE_VALUE_MAX))
}

fn path<S: NamedService>(_service: &S) -> String {
    format!("/{}/{{*method}}", S::NAME)
}

/// The bucket with this name, or `default` if the name is empty.
///
/// # Errors
/// If there is none, or if the call writes, and its connection may not write to this bucket.
pub fn bucket_of(node: &Node, name: &str) -> Result<BucketId, Status> {
    let name = if name.is_empty() { "default" } else { name };
    let bucket = node.bucket_named(name).ok_or_else(|| no_such_bucket(name))?;
    crate::findings::note_bucket(bucket);
    if write_scope::excludes(node, bucket) { Err(invalid(write_scope::REFUSAL)) } else { Ok(bucket) }
}

fn no_such_bucket(name: &str) -> Status {
    let shown: String = name.chars().take(limits::BUCKET_NAME_BYTES_MAX).collect();
    refused(
        Code::NotFound,
        format!("there is no bucket \"{shown}\"; create it with slipring.v1.Buckets/Create"),
    )
}
