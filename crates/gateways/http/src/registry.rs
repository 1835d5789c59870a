//! A registry of addresses, where nodes find each other before they form a cluster.
//!
//! Each entry has a name and a time to live. The registry is in this node's memory only. The node itself never uses the
//! entries, so a false one harms only clients of the registry.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::{DefaultBodyLimit, Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json};
use axum::routing::{MethodRouter, get};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use slipring_discovery::{Book, Refusal};
use slipring_model::Moment;

use super::failure::Failure;
use super::json::JsonBody;
use super::parameters::Parameters;

/// The longest entry, in bytes.
const ENTRY_BYTES_MAX: usize = 1024;

/// The addresses, and the time from which their lifetimes count.
struct Registry {
    began: Instant,
    book: Mutex<Book>,
}

/// An address and its time to live.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    address: String,
    /// `{ minimum = 1000, maximum = 300_000 }`
    ttl_ms: u64,
}

#[derive(Serialize)]
struct AddressList {
    addresses: Vec<String>,
}

/// The address to remove.
#[derive(Deserialize)]
struct Removal {
    address: String,
}

impl Registry {
    fn now(&self) -> Moment {
        Moment::default().after(self.began.elapsed())
    }
}

/// The routes of a new, empty registry.
pub(super) fn routes<S: Clone + Send + Sync + 'static>() -> MethodRouter<S> {
    let registry = Arc::new(Registry { began: Instant::now(), book: Mutex::default() });
    get(list).put(keep).delete(remove).layer(DefaultBodyLimit::max(ENTRY_BYTES_MAX)).with_state(registry)
}

/// The addresses that are registered at this node under a name.
///
/// # Operation
/// - Tag: Registry
/// - 200: {"addresses": ["host:port"]}.
///
/// # Parameters of all methods
/// - Path `name`: `{ pattern = "^[a-z0-9._-]{1,64}$" }`
async fn list(State(registry): State<Arc<Registry>>, Path(name): Path<String>) -> Json<AddressList> {
    let addresses = registry.book.lock().get(registry.now(), &name).into_iter().map(str::to_owned).collect();
    Json(AddressList { addresses })
}

/// Registers an address under a name until its time to live ends.
///
/// # Operation
/// - Tag: Registry
/// - Body [`Entry`]
/// - 204: Registered.
/// - 400: The entry is invalid.
/// - 429: The registry is full.
async fn keep(
    State(registry): State<Arc<Registry>>,
    Path(name): Path<String>,
    JsonBody(body): JsonBody,
) -> Result<impl IntoResponse, Failure> {
    let entry: Entry = serde_json::from_slice(&body).map_err(|error| {
        Failure::invalid(format!("the body must be JSON with \"address\" and \"ttl_ms\": {error}"))
    })?;
    let life = Duration::from_millis(entry.ttl_ms);
    let kept = registry.book.lock().put(registry.now(), &name, &entry.address, life);
    kept.map_err(|refusal| match refusal {
        Refusal::Full => Failure::new(StatusCode::TOO_MANY_REQUESTS, "overloaded", refusal.to_string()),
        Refusal::Name | Refusal::Address | Refusal::Ttl => Failure::invalid(refusal.to_string()),
    })?;
    Ok(StatusCode::NO_CONTENT)
}

/// Removes an address.
///
/// # Operation
/// - Tag: Registry
/// - Required query `address`
/// - 204: Removed.
async fn remove(
    State(registry): State<Arc<Registry>>,
    Path(name): Path<String>,
    Parameters(removal): Parameters<Removal>,
) -> impl IntoResponse {
    registry.book.lock().remove(&name, &removal.address);
    StatusCode::NO_CONTENT
}
