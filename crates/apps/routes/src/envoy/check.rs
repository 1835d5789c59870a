//! The limits that apply to the descriptors of one request.

use std::collections::BTreeSet;

use bytes::Bytes;
use slipring_http::grpc::invalid;
use slipring_model::limits;
use tonic::Status;

use super::counting::{Count, Hits};
use super::domain::{Descriptor, Domain, length_ms};
use super::generated::v3::rate_limit_descriptor::{Entry, RateLimitOverride};
use super::generated::v3::rate_limit_response::RateLimit;
use super::generated::v3::{RateLimitDescriptor, RateLimitRequest};
use super::metrics::Names;

/// The most descriptors of one request.
const DESCRIPTORS_MAX: usize = 64;
/// The name of limits that come with their request, in the metrics.
const OVERRIDE: &str = "(override)";

/// A descriptor of a request.
pub(super) struct Check {
    pub(super) names: Names,
    pub(super) kind: Kind,
}

/// The limit of a descriptor.
pub(super) enum Kind {
    /// No limit matches, or another one replaces it.
    NoLimit,
    Unlimited,
    Counted(Count),
}

impl Check {
    pub(super) fn count_mut(&mut self) -> Option<&mut Count> {
        if let Kind::Counted(count) = &mut self.kind { Some(count) } else { None }
    }
}

/// A check for each descriptor of a request, in their order.
pub(super) fn all(domains: &[Domain], request: &RateLimitRequest) -> Result<Vec<Check>, Status> {
    if request.domain.is_empty() {
        return Err(invalid("the domain is empty; set `domain` in the rate limit filter of Envoy"));
    }
    if !(1..=DESCRIPTORS_MAX).contains(&request.descriptors.len()) {
        return Err(invalid(format!("a request must have 1 to {DESCRIPTORS_MAX} descriptors")));
    }
    let domain = domains.iter().find(|known| known.name() == request.domain);
    // Without any file, the limits of requests are the only ones, so they apply in every domain.
    let takes_overrides = domain.is_some() || domains.is_empty();
    let path_of = |descriptor: &RateLimitDescriptor| {
        domain.filter(|_| descriptor.limit.is_none()).and_then(|domain| domain.find(&descriptor.entries))
    };
    let paths: Vec<_> = request.descriptors.iter().map(path_of).collect();
    let limits = paths.iter().flatten().filter_map(|path| path.last()?.rate_limit.as_ref());
    let replaced: BTreeSet<&str> = limits.flat_map(|limit| &limit.replaces).map(|one| &*one.name).collect();
    let check = |(descriptor, path): (&RateLimitDescriptor, &Option<Vec<&Descriptor>>)| {
        let mut names = Names { domain: domain.map_or("", Domain::name).to_owned(), ..Names::default() };
        let kind = match (descriptor.limit.filter(|_| takes_overrides), path) {
            (Some(RateLimitOverride { requests_per_unit, unit }), _) => {
                OVERRIDE.clone_into(&mut names.limit);
                let limit = RateLimit { requests_per_unit, unit, name: String::new() };
                Kind::Counted(count(request, (descriptor, &[]), limit)?)
            }
            (None, Some(path)) => {
                (names.limit, names.detailed) = names_of(path, &descriptor.entries);
                kind_in_file(request, (descriptor, path), &replaced)?
            }
            (None, None) => Kind::NoLimit,
        };
        Ok(Check { names, kind })
    };
    request.descriptors.iter().zip(&paths).map(check).collect()
}

/// A descriptor of a request, and the descriptor of the file for each of its entries.
type Matched<'m> = (&'m RateLimitDescriptor, &'m [&'m Descriptor]);

fn kind_in_file(
    request: &RateLimitRequest,
    matched: Matched<'_>,
    replaced: &BTreeSet<&str>,
) -> Result<Kind, Status> {
    let Some(limit) = matched.1.last().and_then(|last| last.rate_limit.as_ref()) else {
        return Ok(Kind::NoLimit);
    };
    let Some((unit, requests_per_unit)) = limit.rate else { return Ok(Kind::Unlimited) };
    if replaced.contains(limit.name.as_str()) {
        return Ok(Kind::NoLimit);
    }
    let limit = RateLimit { requests_per_unit, unit: unit.into(), name: limit.name.clone() };
    count(request, matched, limit).map(Kind::Counted)
}

fn count(request: &RateLimitRequest, matched: Matched<'_>, limit: RateLimit) -> Result<Count, Status> {
    let (descriptor, last) = (matched.0, matched.1.last());
    let period_ms = length_ms(limit.unit()).ok_or_else(|| invalid("the unit of a limit is unknown"))?;
    let number = descriptor.hits_addend.unwrap_or(request.hits_addend.max(1).into());
    let signed = i64::try_from(number).map_err(|_| invalid("hits_addend must be below 2^63"))?;
    let hits = match descriptor.hits_addend {
        _ if descriptor.is_negative_hits && number > 0 => Hits::Returned(signed),
        Some(_) => Hits::Cost(number),
        None => Hits::Requests(number),
    };
    Ok(Count {
        key: key(&request.domain, matched),
        limit,
        period_ms,
        hits,
        is_shadow: last.is_some_and(|last| last.shadow_mode.0),
        is_quota: last.is_some_and(|last| last.quota_mode.0),
        ..Count::default()
    })
}

/// The key of a descriptor. Descriptors that are longer than a key share a count if they begin in the same way, so that no
/// client passes its limit with a long value.
fn key(domain: &str, (descriptor, path): Matched<'_>) -> Bytes {
    let shared = |at: usize| path.get(at).and_then(|own| own.shared_value());
    let entries = descriptor.entries.iter().enumerate();
    let entries: Vec<_> =
        entries.map(|(at, entry)| [&entry.key, shared(at).unwrap_or(&entry.value)]).collect();
    let mut key = serde_json::to_vec(&("envoy", domain, entries)).expect("text is plain data");
    key.truncate(limits::KEY_BYTES_MAX);
    key.into()
}

/// The name of a limit in the metrics, and its name with those values of the request that the file asks for.
fn names_of(path: &[&Descriptor], entries: &[Entry]) -> (String, Option<String>) {
    let Some(last) = path.last() else { return Default::default() };
    let shows_value = |own: &Descriptor| last.detailed_metric.0 || own.value_to_metric.0;
    let name = |is_detailed: bool| {
        let parts = path.iter().zip(entries).map(|(own, entry)| {
            let is_shown = is_detailed && shows_value(own) && own.shared_value().is_none();
            let value = if is_shown { &entry.value } else { &own.value };
            if value.is_empty() { own.key.clone() } else { format!("{}_{value}", own.key) }
        });
        parts.collect::<Vec<_>>().join(".")
    };
    let own_name = last.rate_limit.as_ref().map(|limit| limit.name.clone()).filter(|name| !name.is_empty());
    (own_name.unwrap_or_else(|| name(false)), path.iter().any(|own| shows_value(own)).then(|| name(true)))
}
