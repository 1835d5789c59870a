//! Redis commands that call a service. The Redis ports of a node add them to their command table.

pub mod flags;

use std::borrow::Cow;

use bytes::Bytes;

use crate::Service;
use crate::cell::integer;
use flags::Flags;

/// A Redis command of a service. Each key in its arguments is one request, unless its flags say that one request has all keys.
pub struct RedisCommand<S: Service> {
    /// The name: 1 to 16 lower-case letters, digits, dots or hyphens.
    pub name: &'static str,
    /// The arguments in the notation of the Redis manual, such as `key member [COUNT count]`. The first one is `key`, or
    /// `key...` or `(key value)...` for several keys.
    ///
    /// If one request has all keys, the others follow as `newkey`, `destination` or `key...`. One argument can be before the
    /// first key, and the request gets it after that key.
    pub arguments: &'static str,
    /// One sentence for `COMMAND DOCS`.
    pub summary: &'static str,
    /// The first version with this command, such as `1.0.0`.
    pub since: &'static str,
    /// The properties of the command, at least [`flags::READS`] or [`flags::READS_AND_UPDATES`].
    pub flags: Flags,
    /// Makes the request for one key, or the reply if the arguments are wrong.
    pub run: fn(&RedisCall<'_>) -> Result<RedisRequest<S>, RedisReply>,
}

impl<S: Service> Clone for RedisCommand<S> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<S: Service> Copy for RedisCommand<S> {}

/// A key of a Redis command, and its arguments.
pub struct RedisCall<'a> {
    /// The key.
    pub key: &'a Bytes,
    /// The arguments after the key.
    pub arguments: &'a [Bytes],
    now_ms: &'a dyn Fn() -> u64,
    ttl_start_ms: std::cell::OnceCell<u64>,
    is_strong: bool,
}

impl<'a> RedisCall<'a> {
    /// The argument at an index; 0 is the one after the key. Empty if it is absent.
    #[must_use]
    pub fn bytes(&self, at: usize) -> Bytes {
        self.arguments.get(at).cloned().unwrap_or_default()
    }

    /// An argument as text.
    #[must_use]
    pub fn text(&self, at: usize) -> String {
        String::from_utf8_lossy(&self.bytes(at)).into_owned()
    }

    /// An argument as an integer.
    ///
    /// # Errors
    /// The reply of Redis if it is none.
    pub fn integer(&self, at: usize) -> Result<i64, RedisReply> {
        let argument = self.arguments.get(at).and_then(|argument| integer(argument));
        argument.ok_or(RedisReply::Error(Cow::Borrowed("ERR value is not an integer or out of range")))
    }

    /// The current Unix time in milliseconds, on which the nodes agree.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        (self.now_ms)()
    }
}

/// For the Redis port and the built-in services.
#[doc(hidden)]
impl<'a> RedisCall<'a> {
    /// A call at the time that `now_ms` returns.
    #[must_use]
    pub fn new(key: &'a Bytes, arguments: &'a [Bytes], now_ms: &'a dyn Fn() -> u64) -> Self {
        Self { key, arguments, now_ms, ttl_start_ms: std::cell::OnceCell::new(), is_strong: false }
    }

    /// Sets whether the key is in a strong bucket. By default it is not.
    #[must_use]
    pub fn with_strong(self, is_strong: bool) -> Self {
        Self { is_strong, ..self }
    }

    /// Whether the key is in a strong bucket, where other services may share it.
    #[must_use]
    pub fn is_strong(&self) -> bool {
        self.is_strong
    }

    /// As [`RedisCall::now_ms`], for a command that adds a TTL to this time. A strong bucket then corrects the sum with
    /// [`Service::shift_deadline`].
    #[must_use]
    pub fn start_ttl(&self) -> u64 {
        *self.ttl_start_ms.get_or_init(self.now_ms)
    }

    /// The result of [`RedisCall::start_ttl`], if the command has called it.
    #[must_use]
    #[inline]
    pub fn ttl_start_ms(&self) -> Option<u64> {
        self.ttl_start_ms.get().copied()
    }
}

/// A request of a service, with the function that makes the reply from its response.
pub struct RedisRequest<S: Service> {
    /// The request.
    pub request: S::Request,
    /// Makes the reply.
    pub reply: Box<dyn FnOnce(S::Response) -> RedisReply + Send + Sync>,
}

impl<S: Service> RedisRequest<S> {
    /// A request, and the function for its reply.
    pub fn new(
        request: S::Request,
        reply: impl FnOnce(S::Response) -> RedisReply + Send + Sync + 'static,
    ) -> Self {
        // A function that captures nothing takes no allocation.
        Self { request, reply: Box::new(reply) }
    }
}

/// A reply in the Redis protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RedisReply {
    /// No value.
    Null,
    /// `OK`.
    Ok,
    /// A word, such as the name of a type.
    Word(&'static str),
    /// An integer.
    Integer(i64),
    /// A string of any bytes.
    Text(Bytes),
    /// An array.
    List(Vec<Self>),
    /// A map, in this order.
    Map(Vec<(Self, Self)>),
    /// An error: a code in capital letters, such as `ERR`, and a sentence.
    Error(Cow<'static, str>),
}

impl RedisReply {
    /// An error, with its code.
    pub fn error(text: impl Into<Cow<'static, str>>) -> Self {
        Self::Error(text.into())
    }

    /// The memory that the reply holds outside of its own value.
    #[must_use]
    #[inline]
    #[doc(hidden)]
    pub fn held_bytes(&self) -> usize {
        match self {
            Self::Text(bytes) => bytes.len(),
            Self::Null | Self::Ok | Self::Integer(_) => 0,
            _ => self.nested_bytes(),
        }
    }

    fn nested_bytes(&self) -> usize {
        match self {
            Self::Text(bytes) => bytes.len(),
            Self::List(items) => items.iter().map(|item| size_of::<Self>() + item.held_bytes()).sum(),
            Self::Map(items) => {
                let bytes = |(name, item): &(Self, Self)| name.held_bytes() + item.held_bytes();
                items.iter().map(|item| size_of_val(item) + bytes(item)).sum()
            }
            Self::Error(Cow::Owned(text)) => text.len(),
            Self::Null | Self::Ok | Self::Word(_) | Self::Integer(_) | Self::Error(_) => 0,
        }
    }
}

/// The result of a look at the value of a key. Redis clients get their statistics and client-side caching from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// The key has no value.
    Missing,
    /// The key has a value.
    Found {
        /// When it expires, in Unix milliseconds.
        expires_at: Option<u64>,
    },
}
