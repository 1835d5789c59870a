//! The permission of a client for a request of a service.

use bytes::Bytes;
use slipring_accounts::{KeyUse, Right, check, has_caller};
use slipring_model::{BucketId, Error, planted};
use slipring_service::{Access, Footprint, Service};

use crate::operation::run::contain;

/// Checks whether the caller of the current request may make this request.
#[inline(always)]
pub(crate) fn check_caller<S: Service>(
    service: &S,
    bucket: BucketId,
    key: &Bytes,
    request: &S::Request,
) -> Result<(), Error> {
    contain(S::NAME, || check_rights(bucket, key, service.access(request), || service.footprint(request)))?
}

/// As [`check_caller`], for any request.
#[inline(always)]
pub(crate) fn check_rights(
    bucket: BucketId,
    key: &Bytes,
    access: Access,
    footprint: impl FnOnce() -> Footprint,
) -> Result<(), Error> {
    // Planted bug: a request of a service over HTTP or gRPC needs no permission.
    if !has_caller() || planted("UncheckedServiceCall") {
        return Ok(());
    }
    check_keys(bucket, key, access, footprint())
}

fn check_keys(bucket: BucketId, key: &Bytes, access: Access, footprint: Footprint) -> Result<(), Error> {
    let (right, used) = match access {
        Access::Read => (Right::Read, KeyUse::READS),
        Access::BlindWrite => (Right::Write, KeyUse::WRITES),
        Access::ReadModifyWrite => (Right::Write, KeyUse::BOTH),
    };
    let others = match footprint {
        Footprint::Keys(keys) => keys,
        _ => Vec::new(),
    };
    let keys: Vec<_> = std::iter::once(key).chain(&others).map(|key| (key.as_ref(), used)).collect();
    check(right, Some(bucket), &keys, &[])
}
