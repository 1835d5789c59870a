//! The header by which a command line learns whether it understands a node.
//!
//! A node serves the command line of each release with which it shares a protocol version, as it would serve its nodes.

use axum::http::HeaderValue;
use axum::response::Response;
pub use slipring_wire::PROTOCOL_VERSIONS;

/// The protocol versions of the node's release, such as `14-15`. The routes for health send it, so it needs no login.
pub const PROTOCOL_HEADER: &str = "slipring-protocol";

/// Whether the value of [`PROTOCOL_HEADER`] names a version that this release supports.
#[must_use]
pub fn shares_protocol(header: &HeaderValue) -> bool {
    let range = || {
        let (oldest, newest) = header.to_str().ok()?.split_once('-')?;
        Some((oldest.parse::<u8>().ok()?, newest.parse::<u8>().ok()?))
    };
    range().is_some_and(|(oldest, newest)| {
        oldest <= PROTOCOL_VERSIONS.newest && PROTOCOL_VERSIONS.oldest <= newest
    })
}

pub(super) async fn with_protocol(mut response: Response) -> Response {
    let range = format!("{}-{}", PROTOCOL_VERSIONS.oldest, PROTOCOL_VERSIONS.newest);
    response.headers_mut().insert(PROTOCOL_HEADER, range.try_into().expect("digits are valid in a header"));
    response
}
