//! The checks of a request before it starts, alone or in a transaction. A request that fails them has had no effect.

use std::borrow::Cow;

use bytes::Bytes;
use slipring_model::{Error, ErrorKind, Together, limits, record_name};
use slipring_replica::transaction::long_subkey;
use slipring_service::{Access, Footprint, Query, Service};

use crate::acks::{check_acks, check_majority};
use crate::call::CallOptions;
use crate::operation::run::contain;
use crate::protocol::Protocol;
use crate::requests::Requests;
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

/// The name of the header of a key.
#[inline]
pub(crate) fn name_of(together: &Together, key: Bytes) -> Bytes {
    if let Cow::Owned(name) = together.name(&key) {
        return name.into();
    }
    key
}

/// Checks a request on the key whose header has this name.
#[inline(always)]
pub(crate) fn admit<S: Service>(
    requests: &Requests,
    target: Target<'_>,
    protocol: Protocol,
    service: &S,
    name: &Bytes,
    request: &S::Request,
    options: &CallOptions,
) -> Result<Lookup, Error> {
    requests.check_open()?;
    if name.len() > limits::KEY_BYTES_MAX {
        check_key(&record_name::key_of(name))?;
    }
    protocol.check_service::<S>(target.bucket)?;
    check_options(target, options, || service.access(request))?;
    if contain(S::NAME, || service.names_time(request))? && !protocol.has_own_clock() {
        requests.local.peering.time.check_agreed()?;
    }
    match contain(S::NAME, || (service.footprint(request), service.query(request)))? {
        (Footprint::Header, None) if S::BUILT_IN.on_demand.is_some() => Ok(Lookup::OnDemand),
        (Footprint::Header, None) => Ok(Lookup::Header),
        (footprint, query) => check_footprint(target, protocol, footprint, query),
    }
}

/// Checks the acknowledgements that a client asks for.
#[inline(always)]
pub(crate) fn check_options(
    target: Target<'_>,
    options: &CallOptions,
    access: impl FnOnce() -> Access,
) -> Result<(), Error> {
    // Most requests set none, so they skip this look at the layout.
    if options.read_acks.is_none() && options.write_acks.is_none() {
        return Ok(());
    }
    let access = access();
    check_acks(options, access, (target.view.replicas(target.bucket.bucket.id), target.place))?;
    if target.bucket.shards.is_some() { check_majority(options, access, target.place) } else { Ok(()) }
}

fn check_footprint(
    target: Target<'_>,
    protocol: Protocol,
    footprint: Footprint,
    query: Option<Query>,
) -> Result<Lookup, Error> {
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
                protocol
                    .check_places([target.position, target.bucket.bucket.policy.together.position(&other)])?;
            }
        }
        Footprint::Header | Footprint::Subkeys(_) | Footprint::All => {}
    }
    let Some(query) = query else { return Ok(Lookup::Named) };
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

/// Checks the length of a key.
pub(crate) fn check_key(key: &[u8]) -> Result<(), Error> {
    if key.len() > limits::KEY_BYTES_MAX {
        return Err(Error::new(ErrorKind::Invalid, "the key is longer than 4096 bytes"));
    }
    Ok(())
}
