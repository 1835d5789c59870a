//! How a request runs, by the cells that it uses.

pub(crate) mod search;

use std::sync::Arc;

use bytes::Bytes;
use slipring_model::limits::SUBKEY_BYTES_MAX;
use slipring_model::{BucketId, Error, ErrorKind};
use slipring_replica::transaction::long_subkey;
use slipring_service::{Access, Footprint, Found, Query, Search, Service};
use slipring_wire::Compare;

use crate::call::{Call, CallOptions};
use crate::permission::check_caller;
use crate::requests::Requests;
use crate::transaction::{Transaction, name_of};

/// Runs one request of a service on a key of a bucket.
///
/// The answer is ready at once if this node alone can answer. Otherwise the request continues even if the call is dropped.
// Not inlined, so a crate reuses the copy that one of its dependencies has compiled for the same service.
#[inline(never)]
pub fn call<S: Service>(
    requests: &Arc<Requests>,
    service: &'static S,
    (bucket, key): (BucketId, Bytes),
    request: S::Request,
    options: CallOptions,
) -> Call<S::Response> {
    if let Err(error) = check_caller(service, (bucket, &key), &request) {
        return Call::Ready(Err(error));
    }
    requests.hot_keys.note(service, (bucket, &key), &request);
    let mut found = None;
    if let Some(query) = service.query(&request) {
        if let Err(error) = check_query(requests, &query, &service.footprint(&request)) {
            return Call::Ready(Err(error));
        }
        found = Some(Found::default());
    }
    match service.footprint(&request) {
        _ if found.is_some() => {}
        Footprint::Header if S::IS_ON_DEMAND && !requests.is_strong(bucket) => {}
        Footprint::Header => return requests.call(service, (bucket, name_of(key)), request, options),
        Footprint::First(search) if !requests.is_strong(bucket) => {
            return search::call(requests, service, (bucket, key), (request, search), options);
        }
        Footprint::First(search) => {
            if let Err(error) = search::check_limit(&search) {
                return Call::Ready(Err(error));
            }
            // The leader of the shard finds the cells.
            found = Some(Found::default());
        }
        Footprint::Subkeys(_) | Footprint::All | Footprint::Keys(_) => {}
    }
    let mut transaction = Transaction::new(Arc::clone(requests), bucket).with(options);
    transaction.is_free = S::IS_ON_DEMAND && service.access(&request) == Access::Read;
    let call = transaction.add_found(service, key, request, found);
    transaction.run();
    call
}

fn check_query(requests: &Requests, query: &Query, footprint: &Footprint) -> Result<(), Error> {
    if requests.local.routing.load().level < Compare::LEVEL {
        return Err(Error::new(
            ErrorKind::Invalid,
            "some members of the cluster run a release without queries; nothing was done: upgrade them",
        ));
    }
    if matches!(footprint, Footprint::First(_)) {
        return Err(Error::new(
            ErrorKind::Invalid,
            "a request cannot have both a search and a query; nothing was done",
        ));
    }
    if query.ranked.as_ref().is_some_and(|subkey| subkey.len() > SUBKEY_BYTES_MAX) {
        return Err(long_subkey());
    }
    search::check_limit(&Search { limit: query.limit, ..Search::default() })
}
