//! The service: the access, the keys and the size of each request.

use bytes::Bytes;
use slipring_formats::hyperloglog::Registers;
use slipring_formats::rdb;
use slipring_model::{Error, limits};
use slipring_service::{Access, BuiltIn, Cells, Context, Footprint, KeyEvent, Lookup, RedisCommand, Service};

use crate::bits::BitOperation;
use crate::payload::InvalidPayload;
use crate::request::{Condition, Expiry, PAST, Precondition, Request, Response};
use crate::{events, execute, forwarded, redis};

/// The key-value service.
#[derive(Clone, Copy, Debug, Default)]
pub struct Kv;

/// The key-value service as a static.
pub static KV: Kv = Kv;

impl Kv {
    /// See [`BuiltIn::ignores_value`].
    #[must_use]
    pub fn ignores_value(&self, request: &Request) -> bool {
        match request {
            Request::Set { condition, returns_previous, .. } => {
                !returns_previous && !matches!(condition, Condition::IfEquals(_))
            }
            _ => is_deletion(request) || self.access(request) == Access::BlindWrite,
        }
    }
}

impl Service for Kv {
    type Request = Request;
    type Response = Response;

    const NAME: &'static str = "kv";
    const BUILT_IN: BuiltIn<Request, Response> = BuiltIn {
        knows_kinds: true,
        reads_in_blind_writes: true,
        is_deletion,
        ignores_value: |request| Self.ignores_value(request),
        expanded_bytes,
        ..BuiltIn::PLAIN
    };

    #[inline(always)]
    fn access(&self, request: &Request) -> Access {
        match request {
            Request::Get | Request::GetAll | Request::Age | Request::GetWith { .. } => Access::Read,
            Request::Set {
                expiry,
                condition: Condition::Always,
                returns_previous: false,
                seen: None,
                ..
            } if *expiry != Expiry::Keep => Access::BlindWrite,
            Request::Put { expiry, only: Precondition { matches: None, matches_none: None }, .. }
                if *expiry != Expiry::Keep =>
            {
                Access::BlindWrite
            }
            Request::Bits { operations } if operations.iter().all(BitOperation::is_read) => Access::Read,
            _ => Access::ReadModifyWrite,
        }
    }

    /// The protocol version guards these requests, so they need no fingerprint.
    fn encode_request(&self, request: &Request, bytes: &mut Vec<u8>) -> Result<(), Error> {
        slipring_service::encode_message(Self::NAME, request, bytes)
    }

    fn decode_request(&self, bytes: Bytes) -> Result<Request, Error> {
        forwarded::decode(Self::NAME, &bytes)
    }

    #[inline(always)]
    fn footprint(&self, request: &Request) -> Footprint {
        match request {
            Request::CopyTo { key, .. } => Footprint::Keys(vec![key.clone()]),
            Request::Combine { keys, .. } | Request::GetWith { keys } => Footprint::Keys(keys.clone()),
            _ => Footprint::Header,
        }
    }

    #[inline(always)]
    fn names_time(&self, request: &Request) -> bool {
        match request {
            Request::Set { expiry, .. }
            | Request::GetAndExpire { expiry, .. }
            | Request::Put { expiry, .. }
            | Request::Restore { expiry, .. }
            | Request::Replace { expiry, .. } => {
                matches!(expiry, Expiry::At(_))
            }
            Request::Expire { .. } => true,
            _ => false,
        }
    }

    fn shift_deadline(&self, request: &mut Request, by_ms: i64) {
        if let Request::Set { expiry: Expiry::At(at), .. }
        | Request::GetAndExpire { expiry: Expiry::At(at) }
        | Request::Put { expiry: Expiry::At(at), .. }
        | Request::Restore { expiry: Expiry::At(at), .. }
        | Request::Replace { expiry: Expiry::At(at), .. }
        | Request::Expire { at, .. } = request
            && *at != PAST
        {
            // Redis clients read the deadline as a signed number.
            *at = at.saturating_add_signed(by_ms).min(i64::MAX.unsigned_abs().max(*at));
        }
    }

    #[inline]
    fn execute(&self, context: &Context, request: Request, cells: &mut Cells<'_>) -> Response {
        execute::execute(context, request, cells)
    }

    /// Concurrent HyperLogLogs merge by the larger register.
    fn merge(&self, one: &[u8], other: &[u8]) -> Option<Vec<u8>> {
        if !one.starts_with(b"HYLL") {
            return None;
        }
        let mut registers = Registers::default();
        registers.merge(one).and_then(|()| registers.merge(other)).ok().map(|()| registers.encode())
    }

    fn redis_commands(&self) -> &'static [RedisCommand<Self>] {
        &redis::COMMANDS
    }

    fn events(&self, key: &Bytes, run: (&Request, &Response), cells: &mut Cells<'_>) -> Vec<KeyEvent> {
        let (request, response) = run;
        events::events(key, request, response, cells)
    }

    #[inline]
    fn lookup(&self, response: &Response) -> Option<Lookup> {
        let expires_at = match response {
            Response::Value(found) => found.as_ref().map(|found| found.expires_at),
            Response::Numbers { is_found, expires_at, .. } => is_found.then_some(*expires_at),
            Response::Values(values) => {
                let found = || values.iter().flatten();
                found().next().map(|_| found().filter_map(|found| found.expires_at).min())
            }
            // This is `OTHER_KIND`: the key exists, and is a collection.
            Response::InvalidPayload(InvalidPayload::Type) => Some(None),
            _ => return None,
        };
        Some(expires_at.map_or(Lookup::Missing, |expires_at| Lookup::Found { expires_at }))
    }

    #[inline]
    fn response_bytes(&self, response: &Response) -> usize {
        match response {
            Response::Value(found) => found.as_ref().map_or(0, |found| found.value.len()),
            Response::All { values, context, .. } => {
                values.iter().map(Bytes::len).sum::<usize>() + context.len()
            }
            Response::Numbers { numbers, .. } => size_of_val(numbers.as_slice()),
            Response::Values(values) => values.iter().flatten().map(|found| found.value.len()).sum(),
            Response::Written { previous, .. } | Response::Replaced { previous, .. } => {
                previous.as_ref().map_or(0, Bytes::len)
            }
            _ => 0,
        }
    }
}

fn is_deletion(request: &Request) -> bool {
    matches!(
        request,
        Request::Delete { seen: None }
            | Request::Remove { only: Precondition { matches: None, matches_none: None } }
    )
}

#[inline]
fn expanded_bytes(request: &Request) -> usize {
    let bytes = match request {
        Request::SetRange { offset, part } if !part.is_empty() => offset.checked_add(part.len() as u64),
        Request::Bits { operations } => operations.iter().map(|operation| operation.bytes()).max(),
        Request::Restore { payload, .. } => rdb::decompressed_string_bytes(payload),
        _ => None,
    };
    // A longer value is never built, and has an error of its own.
    bytes.filter(|bytes| *bytes <= limits::VALUE_BYTES_MAX as u64).unwrap_or(0) as usize
}
