//! The federation for programs, and over HTTP.

#[cfg(feature = "http")]
mod http;

#[cfg(feature = "http")]
pub use http::routes;
pub use slipring_federation::{
    ClusterStatus, Federation, FederationStatus, Lag, RemoteNode, check_region, federation_of,
    start_federated,
};
