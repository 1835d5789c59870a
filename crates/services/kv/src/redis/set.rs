//! SET and GETEX: commands with options.

use bytes::Bytes;
use slipring_service::redis_flags::{DENYOOM, DIFFERS, FAST, READS_AND_UPDATES, STRINGS, VARIABLE};
use slipring_service::{RedisCall, RedisCommand, RedisReply};

use super::strings::set;
use super::{Made, NEEDS_KEYSPACE, SYNTAX, ask, command, error, ok, previous, read_string, value};
use crate::Kv;
use crate::comparison::Comparison;
use crate::request::{Condition, Expiry, PAST, Request};

pub(super) const COMMANDS: &[RedisCommand<Kv>] = &[
    command(
        "getex",
        "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST]",
        STRINGS | READS_AND_UPDATES | FAST,
        get_and_expire,
        ("6.2.0", "Returns a value and changes when it expires."),
    ),
    command(
        "set",
        "key value [NX | XX | IFEQ comparison | IFNE comparison | IFDEQ digest | IFDNE digest] [GET] [EX seconds | \
         PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]",
        DIFFERS | STRINGS | READS_AND_UPDATES | DENYOOM | VARIABLE,
        set_with_options,
        ("1.0.0", "Writes a value. NX is a lock only in a strong bucket."),
    ),
];

/// The time to live in the options of a command.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lifetime {
    Keep,
    Forever,
    Until { unit_ms: i64, is_relative: bool },
}

/// The options of SET, MSETEX and GETEX. A repeated option is no error: the last one counts.
#[derive(Default)]
pub(super) struct Options {
    lifetime: Option<Lifetime>,
    /// The index of the argument with the time.
    time_at: usize,
    pub(super) condition: Option<Condition>,
    /// A condition that no request can express.
    comparison: Option<Comparison>,
    returns_previous: bool,
}

/// A `SET` with `IFNE`, `IFDEQ` or `IFDNE`. The set of requests is fixed, so a keyspace decides the comparison, and then runs a
/// `SET` without it.
pub struct ComparingSet {
    /// The condition.
    pub comparison: Comparison,
    /// The key, the value, and the other options.
    pub arguments: Vec<Bytes>,
}

impl ComparingSet {
    /// Reads the words after the name. Returns `None` if they have no such condition, or are malformed.
    #[must_use]
    pub fn read(arguments: &[Bytes]) -> Option<Self> {
        let (pair, words) = arguments.split_at_checked(2)?;
        // This spares the usual `SET` a second reading of its options.
        words.iter().find(|word| matches!(word.first(), Some(b'i' | b'I')))?;
        let mut options = Options::read(words, 0)?;
        let comparison = options.comparison.take()?;
        let mut arguments = [pair, &options.lifetime_words(words)].concat();
        if options.returns_previous {
            arguments.push(Bytes::from_static(b"get"));
        }
        Some(Self { comparison, arguments })
    }
}

impl Options {
    /// Parses the options from index `at` on. Returns `None` if they are malformed.
    pub(super) fn read(arguments: &[Bytes], mut at: usize) -> Option<Self> {
        let mut options = Self::default();
        while let Some(option) = arguments.get(at) {
            let is = |word: &str| option.eq_ignore_ascii_case(word.as_bytes());
            if let Some((_, lifetime)) = LIFETIMES.iter().find(|(word, _)| is(word)) {
                if options.lifetime.replace(*lifetime).is_some_and(|before| before != *lifetime) {
                    return None;
                }
                if matches!(lifetime, Lifetime::Until { .. }) {
                    at += 1;
                    options.time_at = at;
                    arguments.get(at)?;
                }
            } else if is("nx") {
                options.require(Condition::IfAbsent)?;
            } else if is("xx") {
                options.require(Condition::IfPresent)?;
            } else if is("ifeq") {
                at += 1;
                options.require(Condition::IfEquals(arguments.get(at)?.clone()))?;
            } else if is("get") {
                options.returns_previous = true;
            } else {
                at += 1;
                let comparison = Comparison::read(option, arguments.get(at)?)?;
                if options.comparison.as_ref().is_some_and(|before| !before.is_like(&comparison)) {
                    return None;
                }
                options.comparison = Some(comparison);
            }
            at += 1;
        }
        (options.condition.is_none() || options.comparison.is_none()).then_some(options)
    }

    /// Whether `MSETEX` has all these options.
    pub(super) fn suit_several_keys(&self) -> bool {
        !self.returns_previous
            && self.comparison.is_none()
            && !matches!(self.condition, Some(Condition::IfEquals(_)))
            && self.lifetime != Some(Lifetime::Forever)
    }

    /// The words of the time to live, without repetitions. `arguments` are those that the options were read from.
    pub(super) fn lifetime_words(&self, arguments: &[Bytes]) -> Vec<Bytes> {
        let Some((name, lifetime)) = LIFETIMES.iter().find(|(_, known)| Some(*known) == self.lifetime) else {
            return Vec::new();
        };
        let time = arguments.get(self.time_at).filter(|_| matches!(lifetime, Lifetime::Until { .. }));
        [Bytes::from_static(name.as_bytes())].into_iter().chain(time.cloned()).collect()
    }

    fn require(&mut self, condition: Condition) -> Option<()> {
        let before = self.condition.replace(condition);
        (before.is_none() || before == self.condition).then_some(())
    }

    /// The expiry in the options, or the error for an invalid time.
    pub(super) fn expiry(
        &self,
        call: &RedisCall<'_>,
        invalid: &'static str,
    ) -> Result<Option<Expiry>, RedisReply> {
        match self.lifetime {
            None => Ok(None),
            Some(Lifetime::Keep) => Ok(Some(Expiry::Keep)),
            Some(Lifetime::Forever) => Ok(Some(Expiry::Default)),
            Some(Lifetime::Until { unit_ms, is_relative }) => {
                let time = call.integer(self.time_at)?;
                let at = instant(call, time, unit_ms, is_relative).ok_or(error(invalid))?;
                Ok(Some(Expiry::At(at)))
            }
        }
    }
}

const LIFETIMES: [(&str, Lifetime); 6] = [
    ("ex", Lifetime::Until { unit_ms: 1_000, is_relative: true }),
    ("px", Lifetime::Until { unit_ms: 1, is_relative: true }),
    ("exat", Lifetime::Until { unit_ms: 1_000, is_relative: false }),
    ("pxat", Lifetime::Until { unit_ms: 1, is_relative: false }),
    ("keepttl", Lifetime::Keep),
    ("persist", Lifetime::Forever),
];

fn set_with_options(call: &RedisCall<'_>) -> Made {
    if call.arguments.len() == 1 {
        return ask(Request::set(call.bytes(0)), ok);
    }
    let options = Options::read(call.arguments, 1);
    let options = options.filter(|options| options.lifetime != Some(Lifetime::Forever)).ok_or(SYNTAX)?;
    let expiry = options.expiry(call, "ERR invalid expire time in 'set' command")?.unwrap_or(Expiry::Default);
    if options.comparison.is_some() {
        return Err(NEEDS_KEYSPACE);
    }
    let condition = options.condition.unwrap_or(Condition::Always);
    let request = set(call.bytes(0), expiry, condition, options.returns_previous);
    if options.returns_previous { ask(request, previous) } else { ask(request, ok) }
}

fn get_and_expire(call: &RedisCall<'_>) -> Made {
    let is_possible = |options: &Options| {
        !options.returns_previous
            && options.condition.is_none()
            && options.comparison.is_none()
            && options.lifetime != Some(Lifetime::Keep)
    };
    let options = Options::read(call.arguments, 0).filter(is_possible).ok_or(SYNTAX)?;
    // A relative time counts from a later reading of the clock, so it has never passed.
    let now_ms = call.now_ms();
    match options.expiry(call, "ERR invalid expire time in 'getex' command") {
        // Redis checks the time only if the key has a value.
        Err(invalid) => read_string(call, move |found| found.map_or(RedisReply::Null, |_| invalid)),
        Ok(None) => {
            read_string(call, |found| found.map_or(RedisReply::Null, |found| RedisReply::Text(found.value)))
        }
        Ok(Some(Expiry::At(at))) if at <= now_ms => {
            ask(Request::GetAndExpire { expiry: Expiry::At(PAST) }, value)
        }
        Ok(Some(expiry)) => ask(Request::GetAndExpire { expiry }, value),
    }
}

/// Converts an expiry to Unix milliseconds. Returns `None` if it is not above 0, or too large.
pub(super) fn instant(call: &RedisCall<'_>, time: i64, unit_ms: i64, is_relative: bool) -> Option<u64> {
    let ms = time.checked_mul(unit_ms).filter(|ms| *ms > 0)?;
    let base = if is_relative { i64::try_from(call.start_ttl()).ok()? } else { 0 };
    u64::try_from(base.checked_add(ms)?).ok()
}
