//! The built-in applications. They use only the interfaces that any author of a service has.

mod backups;
pub mod blobs;
mod body;
pub mod collections;
mod compatibility;
mod diagnosis;
pub mod envoy;
pub mod federation;
pub mod kv;
pub mod limiter;
pub mod lock;
pub mod logs;
pub mod names;
pub mod queue;
pub mod regions;
mod replies;
mod rewinds;
mod target;
mod transfers;
pub mod txn;
mod waiting;

pub use compatibility::Dialect;
pub use kv::{KV, Kv};
pub use limiter::{LIMITER, Limiter};
use slipring_http::Routes;
use slipring_node::{Builder, Node};
pub use waiting::WAIT_MAX;

/// Adds all built-in applications to a node.
///
/// The compiler makes the code that runs them here, and so with the optimisations that their requests need.
#[must_use]
pub fn install(builder: Builder) -> Builder {
    let builder = slipring_logs::install(slipring_federation::install(builder));
    builder.service(&KV).service(&LIMITER).built_in(&lock::LOCKS).built_in(&queue::QUEUES).built_in(&txn::TXN)
}

/// The routes of all built-in applications, for the HTTP port of `node`. `domains` are the limits for Envoy.
#[must_use]
pub fn routes(node: &Node, domains: impl Into<envoy::Domains>) -> Vec<Routes> {
    routes_in(Dialect::Slipring, node, domains.into())
}

/// As [`routes`], with `/kv` and `/cache` in the dialect of another system.
#[must_use]
pub fn routes_in(dialect: Dialect, node: &Node, domains: envoy::Domains) -> Vec<Routes> {
    vec![
        kv::routes(node),
        collections::http::routes(),
        limiter::routes(node),
        lock::routes(node),
        queue::routes(node),
        envoy::routes(node, domains),
        compatibility::routes(node, dialect),
        txn::routes(node),
        names::routes(node),
        logs::routes(node),
        federation::routes(),
        diagnosis::routes(node),
        backups::routes(),
        rewinds::routes(),
        transfers::routes(),
        blobs::routes(),
    ]
}

#[cfg(test)]
mod tests {
    /// The OpenAPI documents, and the sources with their routes.
    const ROUTES: [(&str, &str); 15] = [
        (include_str!("rewinds/openapi.json"), include_str!("rewinds.rs")),
        (include_str!("collections/http/openapi.json"), include_str!("collections/http.rs")),
        (include_str!("transfers/openapi.json"), include_str!("transfers.rs")),
        (include_str!("backups/openapi.json"), include_str!("backups.rs")),
        (include_str!("blobs/openapi.json"), include_str!("blobs.rs")),
        (include_str!("diagnosis/openapi.json"), include_str!("diagnosis.rs")),
        (include_str!("names/http/openapi.json"), include_str!("names/http.rs")),
        (include_str!("federation/openapi.json"), include_str!("federation.rs")),
        (include_str!("logs/http/openapi.json"), include_str!("logs/http.rs")),
        (include_str!("kv/http/openapi.json"), include_str!("kv/http.rs")),
        (include_str!("txn/http/openapi.json"), include_str!("txn/http.rs")),
        (include_str!("limiter/http/openapi.json"), include_str!("limiter/http.rs")),
        (include_str!("lock/http/openapi.json"), include_str!("lock/http.rs")),
        (include_str!("queue/http/openapi.json"), include_str!("queue/http.rs")),
        (include_str!("compatibility/openapi.json"), include_str!("compatibility.rs")),
    ];

    #[test]
    fn openapi_documents_list_exactly_the_routes() {
        for (document, source) in ROUTES {
            let document: serde_json::Value = serde_json::from_str(document).expect("JSON");
            let described = document["paths"].as_object().expect("paths").keys();
            let routed = source.split(".route(").skip(1).filter_map(|text| text.split('"').nth(1));
            let routed: Vec<String> = routed.map(|path| path.replace("{*", "{")).collect();
            assert!(!routed.is_empty() && described.eq(routed.iter()), "{routed:?}");
        }
    }
}
