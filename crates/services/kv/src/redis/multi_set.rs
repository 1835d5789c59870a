//! MSETEX: one request for each key, all with the same options. Source: the replies of Valkey 9.1.

use bytes::Bytes;
use slipring_service::redis_flags::{ALL_SUCCEEDED, DENYOOM, DIFFERS, MULTI_SHARD, OVERWRITES, STRINGS};
use slipring_service::{RedisCall, RedisCommand, RedisReply, integer};

use super::set::Options;
use super::strings::set;
use super::{Made, SYNTAX, ask, changed, command, error};
use crate::Kv;
use crate::request::{Condition, Expiry};

pub(super) const COMMANDS: &[RedisCommand<Kv>] = &[command(
    "msetex",
    "numkeys (key value)... [NX | XX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | \
     PXAT unix-time-milliseconds | KEEPTTL]",
    DIFFERS | STRINGS | OVERWRITES | DENYOOM | MULTI_SHARD | ALL_SUCCEEDED,
    set_one,
    (
        "8.4.0",
        "Writes several values with one expiry, as MSET does. With NX or XX, a quorum bucket needs one hash tag.",
    ),
)];

const INVALID_TIME: &str = "ERR invalid expire time in 'msetex' command";

/// A well-formed `MSETEX`.
pub struct MultiSet<'w> {
    /// The keys and their values, in turn.
    pub pairs: &'w [Bytes],
    /// The condition that all keys must meet: `Always`, `IfAbsent` or `IfPresent`.
    pub condition: Condition,
    /// The option for the time to live.
    pub lifetime: Vec<Bytes>,
}

impl<'w> MultiSet<'w> {
    /// Reads the words after the name. The time is checked here, so that no single request can be rejected for it.
    ///
    /// # Errors
    /// The error reply.
    pub fn read(arguments: &'w [Bytes], now_ms: u64) -> Result<Self, RedisReply> {
        let (count_word, rest) = arguments.split_first().ok_or(SYNTAX)?;
        let count = integer(count_word).filter(|count| (1..=i64::from(i32::MAX)).contains(count));
        let count = count.ok_or(error("ERR invalid numkeys value or out of range"))?;
        let (pairs, words) = rest.split_at_checked(2 * count as usize).ok_or(SYNTAX)?;
        let options = Options::read(words, 0).filter(Options::suit_several_keys).ok_or(SYNTAX)?;
        options.expiry(&RedisCall::new(count_word, words, &|| now_ms), INVALID_TIME)?;
        let lifetime = options.lifetime_words(words);
        Ok(Self { pairs, condition: options.condition.unwrap_or(Condition::Always), lifetime })
    }

    /// The options that follow the key and the value in each request.
    #[must_use]
    pub fn options(&self) -> Vec<Bytes> {
        let condition = match self.condition {
            Condition::IfAbsent => Some(Bytes::from_static(b"nx")),
            Condition::IfPresent => Some(Bytes::from_static(b"xx")),
            Condition::Always | Condition::IfEquals(_) => None,
        };
        self.lifetime.iter().cloned().chain(condition).collect()
    }
}

/// The request for one key. Its arguments are the value and the options.
fn set_one(call: &RedisCall<'_>) -> Made {
    let options = Options::read(call.arguments, 1).filter(Options::suit_several_keys).ok_or(SYNTAX)?;
    let expiry = options.expiry(call, INVALID_TIME)?.unwrap_or(Expiry::Default);
    ask(set(call.bytes(0), expiry, options.condition.unwrap_or(Condition::Always), false), changed)
}
