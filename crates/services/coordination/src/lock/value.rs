//! The stored form of a lock: the text `lock:TOKEN:HOLDER`, which a Redis client can read.

use slipring_service::{LOCK_MARK, Value};

use crate::lock::request::{HOLDER_BYTES_MAX, Holding};

/// The value of a lock.
pub(crate) fn encode(token: u64, holder: &str) -> String {
    format!("{LOCK_MARK}{token}:{holder}")
}

/// The holder that a value stands for. Every value holds the lock, also one that this service has not written.
pub(crate) fn holding(value: &Value<'_>, now_ms: u64) -> Holding {
    let (token, holder) =
        decode(&value.bytes).map_or((None, &*value.bytes), |(token, rest)| (Some(token), rest));
    Holding {
        token,
        holder: String::from_utf8_lossy(holder.get(..HOLDER_BYTES_MAX).unwrap_or(holder)).into_owned(),
        left_ms: value.expires_at.map(|at| at.saturating_sub(now_ms)),
    }
}

/// The token and the holder in the value of a lock.
pub(crate) fn decode(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let mut parts = bytes.strip_prefix(LOCK_MARK.as_bytes())?.splitn(2, |byte| *byte == b':');
    let token = std::str::from_utf8(parts.next()?).ok()?.parse().ok()?;
    Some((token, parts.next()?))
}
