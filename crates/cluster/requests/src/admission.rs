//! The checks of a request before it starts, alone or in a transaction. A request that fails them has had no effect.

use std::borrow::Cow;

use bytes::Bytes;
use slipring_model::{Error, ErrorKind, Position, limits, record_name};
use slipring_replica::transaction::long_subkey;
use slipring_service::{Consistency, Footprint, Query, Service};
use slipring_wire::Compare;

use crate::acks::check_acks;
use crate::call::CallOptions;
use crate::requests::Requests;
use crate::requests::strong::{SHARD_CLOCK_LEVEL, needs_strong};
use crate::target::Target;

/// How a request finds its records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lookup {
    /// It uses only the header of its key.
    Header,
    /// It names further cells or keys.
    Named,
    /// It reads them while it runs.
    OnDemand,
    /// It needs the first cells of its key.
    Search,
    /// It needs ranks or counts of all cells.
    Query,
}

/// Whether a service needs a strong bucket. Its requests then need no code for quorums.
pub(crate) const fn runs_only_in_shards<S: Service>() -> bool {
    matches!(S::NEEDS, Consistency::Linearizable) && S::INDEXER.is_none()
}

/// The name of the header of a key.
#[inline]
pub(crate) fn name_of(key: Bytes) -> Bytes {
    if let Cow::Owned(name) = record_name::of_key(&key) {
        return name.into();
    }
    key
}

/// Checks a request on the key whose header has this name.
#[inline(always)]
pub(crate) fn admit<S: Service>(
    requests: &Requests,
    target: Target<'_>,
    service: &S,
    name: &Bytes,
    request: &S::Request,
    options: &CallOptions,
) -> Result<Lookup, Error> {
    let spec = &target.bucket.bucket.spec;
    if name.len() > limits::KEY_BYTES_MAX {
        check_key(&record_name::key_of(name))?;
    }
    if runs_only_in_shards::<S>() && !spec.is_strong() {
        return Err(needs_strong(&target.bucket.bucket.name, &format!("the service \"{}\"", S::NAME)));
    }
    let is_guest = || (S::INDEXER.is_some() || spec.is_strong()) && S::SHARES == Some(spec.service());
    if spec.service() != S::NAME && !is_guest() {
        return Err(other_service(spec.service(), S::NAME));
    }
    // Most requests set no acknowledgements, so they skip this look at the layout.
    if options.read_acks.is_some() || options.write_acks.is_some() {
        let replicas = target.view.replicas(target.bucket.bucket.id);
        check_acks(options, service.access(request), (replicas, target.place))?;
    }
    let has_own_clock = || spec.is_strong() && target.view.level >= SHARD_CLOCK_LEVEL;
    if service.names_time(request) && !has_own_clock() {
        requests.local.peering.time.check_agreed()?;
    }
    match (service.footprint(request), service.query(request)) {
        (Footprint::Header, None) if S::IS_ON_DEMAND => Ok(Lookup::OnDemand),
        (Footprint::Header, None) => Ok(Lookup::Header),
        (footprint, query) => check_footprint(target, footprint, query),
    }
}

fn check_footprint(target: Target<'_>, footprint: Footprint, query: Option<Query>) -> Result<Lookup, Error> {
    let is_long = |subkey: &Bytes| subkey.len() > limits::SUBKEY_BYTES_MAX;
    match footprint {
        Footprint::Subkeys(subkeys) if subkeys.iter().any(is_long) => return Err(long_subkey()),
        Footprint::First(_) if query.is_some() => {
            let message = "a request cannot have both a search and a query; nothing was done";
            return Err(Error::new(ErrorKind::Invalid, message));
        }
        Footprint::First(search) => return check_limit(search.limit).map(|()| Lookup::Search),
        Footprint::Keys(others) => {
            for other in others {
                check_key(&other)?;
                check_places(target, [target.position, Position::of(&name_of(other))])?;
            }
        }
        Footprint::Header | Footprint::Subkeys(_) | Footprint::All => {}
    }
    let Some(query) = query else { return Ok(Lookup::Named) };
    if target.view.level < Compare::LEVEL {
        let message =
            "some members of the cluster run a release without queries; nothing was done: upgrade them";
        return Err(Error::new(ErrorKind::Invalid, message));
    }
    if query.ranked.as_ref().is_some_and(is_long) {
        return Err(long_subkey());
    }
    check_limit(query.limit).map(|()| Lookup::Query)
}

fn check_limit(limit: usize) -> Result<(), Error> {
    if limit > limits::SEARCH_CELLS_MAX {
        let message = format!("a search finds at most {} cells; nothing was done", limits::SEARCH_CELLS_MAX);
        return Err(Error::new(ErrorKind::Invalid, message));
    }
    Ok(())
}

/// Checks that keys are in one slot, or in one shard of a strong bucket.
pub(crate) fn check_places(
    target: Target<'_>,
    positions: impl IntoIterator<Item = Position>,
) -> Result<(), Error> {
    let shards = target.bucket.bucket.spec.shards();
    let place = |position: Position| shards.map_or(position.slot().0, |shards| position.shard(shards).into());
    let mut places = positions.into_iter().map(place);
    let first = places.next();
    if places.all(|place| Some(place) == first) {
        return Ok(());
    }
    let message = match shards {
        None => "the keys of a transaction must have the same hash tag, such as {user}; nothing was done",
        Some(_) => {
            "the keys of the transaction are in different shards; nothing was done: give them the same hash tag, such \
             as {user}, or use a bucket with one shard"
        }
    };
    Err(Error::new(ErrorKind::Invalid, message))
}

/// Checks the length of a key.
pub(crate) fn check_key(key: &[u8]) -> Result<(), Error> {
    if key.len() > limits::KEY_BYTES_MAX {
        return Err(Error::new(ErrorKind::Invalid, "the key is longer than 4096 bytes"));
    }
    Ok(())
}

#[cold]
fn other_service(owner: &str, asked: &str) -> Error {
    let message = format!(
        "the bucket belongs to the service \"{owner}\" and not to \"{asked}\"; select a bucket of \"{asked}\""
    );
    Error::new(ErrorKind::Invalid, message)
}
