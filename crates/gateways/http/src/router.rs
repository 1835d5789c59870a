//! Every route of the port.

use std::sync::Arc;

use axum::Router;
use axum::extract::{DefaultBodyLimit, Request, State};
use axum::middleware::{Next, from_fn, from_fn_with_state, map_response};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post, put};
use slipring_model::limits;
use slipring_node::{Internals, Node};
use tokio::sync::watch::Receiver;

use super::handler::erased;
use super::measured::measure_http;
use super::openapi::{self, Description};
use super::routes::Routes;
use super::watch_pages::WatchPages;
use super::{
    access, buckets, channels, conversions, dashboard, decoded, error_format, explorer, grpc, key_usage,
    layout, memory, parameters, registry, release, services, settings, status, stops, tokens, upgrade, users,
    watch,
};

/// The routes in OpenAPI 3.1. `cargo xtask fix` derives the file from the handlers.
pub(super) const OPENAPI: &str = include_str!("openapi.json");

/// The routes of HTTP and gRPC. `added` are those of applications.
pub(super) fn router(node: &Node, added: Vec<Routes>, stopping: Receiver<bool>) -> Router {
    let description = Description::of([OPENAPI].into_iter().chain(added.iter().map(|routes| routes.openapi)));
    let (http, services): (Vec<_>, _) = added.into_iter().map(|routes| (routes.http, routes.grpc)).unzip();
    http_router(node.clone(), http, description, stopping.clone())
        .merge(grpc::router(node, services, stopping))
        .layer(from_fn_with_state(node.clone(), enter))
}

/// The steps of all requests. They are one layer, because each layer clones all layers below it for each request.
async fn enter(node: State<Node>, request: Request, next: Next) -> Response {
    error_format::unify(request, |request| access::identify(node, request, next)).await
}

/// The steps before a route that is no health check, also in one layer.
async fn run_route(
    State((node, description)): State<(Node, Arc<Description>)>,
    mut request: Request,
    next: Next,
) -> Response {
    DefaultBodyLimit::max(limits::VALUE_BYTES_MAX).apply(&mut request);
    let checked = |request| check_parameters(State(description), request, next);
    let measured = |request| measure_http(&node, request, checked);
    memory::hold(Internals::of(&node).client_memory(), request, measured).await
}

async fn check_parameters(
    State(description): State<Arc<Description>>,
    request: Request,
    next: Next,
) -> Response {
    match parameters::unknown(&description, &request) {
        Some(failure) => failure.into_response(),
        None => next.run(request).await,
    }
}

fn http_router(
    node: Node,
    added: Vec<Router<Node>>,
    description: Description,
    stopping: Receiver<bool>,
) -> Router {
    let pages = WatchPages { node: node.clone(), stopping };
    let description = Arc::new(description);
    // These routes need no memory for clients, so a node reports its health even if that memory is full.
    let health = Router::new()
        .route("/health", get(status::alive_in_dialect))
        .route("/healthz", get(status::alive))
        .route("/readyz", get(erased(status::ready)))
        .merge(
            Router::new()
                .route("/metrics", get(erased(status::metrics)))
                .route_layer(from_fn(access::check_cluster)),
        )
        .route_layer(from_fn_with_state(Arc::clone(&description), check_parameters))
        .route_layer(map_response(release::with_protocol));
    let cluster = Router::new()
        .route("/v1/authority", get(erased(tokens::authority)))
        .route("/v1/authority/replace", post(erased(tokens::replace_authority)))
        .route(
            "/v1/buckets/{bucket}/conversion",
            get(erased(conversions::show))
                .post(erased(conversions::begin))
                .delete(erased(conversions::cancel)),
        )
        .route("/v1/buckets/{bucket}/rename", post(erased(buckets::rename)))
        .route(
            "/v1/buckets",
            get(erased(buckets::list)).post(erased(buckets::create)).patch(erased(buckets::reserve)),
        )
        .route(
            "/v1/buckets/{bucket}",
            get(erased(buckets::show)).patch(erased(buckets::change)).delete(erased(buckets::delete)),
        )
        .route("/v1/cluster", get(erased(status::cluster)))
        .route("/v1/cluster/hot-keys", get(erased(key_usage::hot)))
        .route("/v1/cluster/key-counts", get(erased(key_usage::counts)))
        .route("/v1/cluster/large-keys/{bucket}", get(erased(key_usage::large)))
        .route("/v1/cluster/ok-to-stop", get(erased(stops::advise)))
        .route(
            "/v1/cluster/ok-to-stop/reservation",
            post(erased(stops::reserve)).delete(erased(stops::release)),
        )
        .route("/v1/cluster/rivals/{cluster}", delete(erased(status::dismiss)))
        .route("/v1/cluster/settings", get(erased(settings::list)).patch(erased(settings::change)))
        .route("/v1/cluster/upgrade", get(erased(upgrade::show)))
        .route("/v1/cluster/upgrade/finish", post(erased(upgrade::finish)))
        .route("/v1/join-tokens", get(erased(tokens::list)).post(erased(tokens::create)))
        .route("/v1/join-tokens/{token}", delete(erased(tokens::revoke)))
        .route("/v1/layout", get(erased(layout::show)))
        .route("/v1/layout/changes", post(erased(layout::commit)))
        .route("/v1/layout/moves", get(erased(layout::moves)))
        .route("/v1/layout/partitions/{bucket}", get(erased(layout::partitions)))
        .route("/v1/layout/plan", post(erased(layout::plan)))
        .route("/v1/layout/revert", post(erased(layout::revert)))
        .route("/v1/registry/{name}", registry::routes())
        .route_layer(from_fn(access::check_cluster));
    // The functions that these routes use check the caller.
    let own = Router::new()
        .route("/", get(erased(dashboard::page)))
        .route("/dashboard/{*key}", get(erased(dashboard::file)))
        .route("/explorer", get(erased(explorer::show)))
        .route("/v1/audit", get(erased(users::history)))
        .route("/v1/channels/{*key}", get(erased(channels::subscribe)).post(erased(channels::publish)))
        .route("/v1/services/{service}/{bucket}/{*key}", post(erased(services::call)))
        .route("/v1/tokens/{id}", delete(erased(users::revoke_token)))
        .route("/v1/users", get(erased(users::list)))
        .route("/v1/users/{name}", put(erased(users::set)).delete(erased(users::delete)))
        .route("/v1/users/{name}/keys", post(erased(users::create_access_key)))
        .route("/v1/users/{name}/tokens", post(erased(users::create_token)))
        .route("/v1/watch/{bucket}", get(watch::bucket).with_state(pages.clone()))
        .route("/v1/watch/{bucket}/{*key}", get(watch::keys).with_state(pages))
        .route("/openapi.json", get(openapi::show).with_state(Arc::clone(&description)))
        .merge(cluster)
        .route_layer(from_fn_with_state(Internals::of(&node).client_memory().clone(), decoded::hold_json));
    added
        .into_iter()
        .fold(own, Router::merge)
        .layer(from_fn_with_state((node.clone(), description), run_route))
        .merge(health)
        .with_state(node)
}

#[cfg(test)]
mod tests {
    #[test]
    fn openapi_document_lists_exactly_the_routes() {
        let document: serde_json::Value = serde_json::from_str(super::OPENAPI).expect("JSON");
        let described: Vec<String> = document["paths"].as_object().expect("paths").keys().cloned().collect();
        let source = include_str!("router.rs");
        let mut routed: Vec<String> = source
            .split(concat!(".route", "("))
            .skip(1)
            .filter_map(|rest| rest.split('"').nth(1))
            .map(|path| path.replace("{*", "{"))
            .collect();
        routed.sort();
        assert_eq!(described, routed);
    }
}
