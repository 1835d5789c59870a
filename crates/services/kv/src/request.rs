//! Requests and responses of the key-value application.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::bits::BitOperation;
use crate::bitwise::Bitwise;
use crate::payload::InvalidPayload;

/// The expiry that deletes a value. A gateway sends it for each time that had passed when the command arrived.
///
/// Another time may pass while its request waits or travels. The value then expires, with the events of an expiry.
pub(crate) const PAST: u64 = 0;

/// The expiry of a written value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expiry {
    /// The bucket's time to live. No expiry if the bucket has none.
    Default,
    /// The expiry of the previous value. A new key gets the bucket's time to live.
    Keep,
    /// This time, in milliseconds since the Unix epoch.
    At(u64),
}

/// The condition of a write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// No condition.
    Always,
    /// The key has no value.
    IfAbsent,
    /// The key has a value.
    IfPresent,
    /// The key has this value.
    IfEquals(Bytes),
}

/// The conditions for a new expiry. A value without an expiry counts as one that expires last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpireIf {
    /// Only if the value has no expiry.
    pub none: bool,
    /// Only if the value has an expiry.
    pub some: bool,
    /// Only if the new expiry is later than the current one.
    pub later: bool,
    /// Only if the new expiry is earlier than the current one.
    pub earlier: bool,
}

/// Values, identified by the causal contexts of reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Tags {
    /// Any value.
    Any,
    /// A value with one of these contexts.
    These(Vec<Bytes>),
}

/// Conditions on the current value, with the semantics of `If-Match` and `If-None-Match` in HTTP.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Precondition {
    /// The current value matches one of these.
    pub matches: Option<Tags>,
    /// The current value matches none of these.
    pub matches_none: Option<Tags>,
}

/// A request. Peers exchange it, so new variants must come at the end, and fields must not change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Reads the value. Response: `Value`.
    Get,
    /// Reads all concurrent values, with their causal context. Response: `All`.
    GetAll,
    /// Writes a value. Response: `Written`, `Conflict`, `TooLarge`.
    Set {
        /// The value.
        value: Bytes,
        /// The expiry.
        expiry: Expiry,
        /// The condition.
        condition: Condition,
        /// Whether the response includes the previous value.
        returns_previous: bool,
        /// The causal context that the client has seen.
        seen: Option<Bytes>,
    },
    /// Deletes a value. Response: `Written` (whether the key had one), `Conflict`.
    Delete {
        /// The causal context that the client has seen.
        seen: Option<Bytes>,
    },
    /// Deletes a value and returns it. Response: `Value`.
    Take,
    /// Adds to an integer. A missing value counts as 0. Response: `Integer`, `NotANumber`, `Overflow`.
    Add {
        /// The amount to add.
        delta: i64,
    },
    /// Adds to a decimal number in text form. Response: `Value`, `NotANumber`, `Overflow`.
    AddFloat {
        /// The amount to add, as text.
        delta: Bytes,
    },
    /// Appends to a value. Response: `Integer` (the new length), `TooLarge`.
    Append {
        /// The bytes to append.
        tail: Bytes,
    },
    /// Overwrites a part of a value, and pads it with zeros. Response: `Integer` (the new length), `TooLarge`.
    SetRange {
        /// The position of the part.
        offset: u64,
        /// The new bytes.
        part: Bytes,
    },
    /// Sets the expiry of a value. The time 0 deletes the value. Response: `Written` (whether the expiry was set).
    Expire {
        /// The expiry in milliseconds since the Unix epoch.
        at: u64,
        /// The conditions.
        only: ExpireIf,
    },
    /// Reads the value and sets its expiry. `Default` removes the expiry, and the time 0 deletes the value. Response: `Value`.
    GetAndExpire {
        /// The new expiry.
        expiry: Expiry,
    },
    /// Removes the expiry of a value. Response: `Written` (whether the value had one).
    Persist,
    /// Writes a value under the preconditions of HTTP. Response: `Stored`, `Conflict`, `Matched`, `TooLarge`.
    Put {
        /// The value.
        value: Bytes,
        /// The expiry.
        expiry: Expiry,
        /// The precondition.
        only: Precondition,
    },
    /// Deletes a value under the preconditions of HTTP. Response: `Written` (whether the key had one), `Conflict`,
    /// `Matched`.
    Remove {
        /// The precondition.
        only: Precondition,
    },
    /// Returns the milliseconds since the value was written. Response: `Integer`, or an empty `Value` if there is none.
    Age,
    /// Reads and changes numbers within a value, in order. Response: `Numbers`, `TooLarge`.
    Bits {
        /// The operations.
        operations: Vec<BitOperation>,
    },
    /// Writes the value to another key, with its expiry. Response: `Written`, or an empty `Value` if there is none.
    CopyTo {
        /// The other key. It needs the same hash tag.
        key: Bytes,
        /// The condition of the other key.
        condition: Condition,
        /// Whether to delete the value here.
        moves: bool,
    },
    /// Writes the result of an operation on the values of other keys, or deletes the value if the result is empty. Response:
    /// `Integer` (the length of the result).
    Combine {
        /// The operation.
        operation: Bitwise,
        /// The other keys. They need the same hash tag.
        keys: Vec<Bytes>,
    },
    /// Reads the value together with those of other keys. Response: `Values`.
    GetWith {
        /// The other keys. They need the same hash tag.
        keys: Vec<Bytes>,
    },
    /// Writes the value of a payload. Response: `Written` (whether the key had no value, or is replaced), `InvalidPayload`.
    Restore {
        /// A payload of DUMP.
        payload: Bytes,
        /// The expiry.
        expiry: Expiry,
        /// Whether to replace a value.
        replaces: bool,
    },
    /// Writes or deletes a value under the preconditions of HTTP, and returns the previous one. Response: `Replaced`, or
    /// `Written` for a deletion, `Conflict`, `Matched`, `TooLarge`.
    Replace {
        /// The new value. `None` deletes the key.
        value: Option<Bytes>,
        /// The expiry.
        expiry: Expiry,
        /// The precondition.
        only: Precondition,
    },
}

impl Request {
    /// An unconditional write.
    #[must_use]
    pub fn set(value: Bytes) -> Self {
        let condition = Condition::Always;
        Self::Set { value, expiry: Expiry::Default, condition, returns_previous: false, seen: None }
    }
}

/// A value and its expiry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    /// The value.
    pub value: Bytes,
    /// The expiry in milliseconds since the Unix epoch, if the value has one.
    pub expires_at: Option<u64>,
}

/// A response. Peers exchange it, so new variants must come at the end, and fields must not change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// The value, if the key has one.
    Value(Option<Found>),
    /// All concurrent values.
    All {
        /// The values. At most one, unless the bucket keeps siblings.
        values: Vec<Bytes>,
        /// The causal context of all values.
        context: Bytes,
        /// The expiry of the value.
        expires_at: Option<u64>,
    },
    /// The outcome of a write.
    Written {
        /// Whether the request changed the key.
        done: bool,
        /// The previous value, if the request asked for it.
        previous: Option<Bytes>,
    },
    /// A number.
    Integer(i64),
    /// The value is not a number.
    NotANumber,
    /// The sum would be too large.
    Overflow,
    /// The new value would be too large.
    TooLarge,
    /// Another client wrote the key after the context was read.
    Conflict,
    /// The value was written.
    Stored {
        /// The causal context of the new value. Absent if the key has siblings that the client has not seen.
        context: Option<Bytes>,
    },
    /// The current value matches one that the precondition excludes.
    Matched,
    /// The numbers that the operations return.
    Numbers {
        /// One for each operation. `None` if its number did not fit.
        numbers: Vec<Option<i64>>,
        /// Whether the key had a value.
        is_found: bool,
        /// The expiry of that value.
        expires_at: Option<u64>,
    },
    /// The value of each key. It also answers `Get` in a strong bucket, for a string that has the bytes of a queue's header.
    Values(Vec<Option<Found>>),
    /// The payload has no value for this server. Also see [`Response::OTHER_KIND`].
    InvalidPayload(InvalidPayload),
    /// The value was written.
    Replaced {
        /// The previous value, if the key had one.
        previous: Option<Bytes>,
        /// The causal context of the new value, as in `Stored`.
        context: Option<Bytes>,
    },
}

impl Response {
    /// The response to a request for a string if the key is a collection, such as a hash. Nothing was changed.
    pub const OTHER_KIND: Self = Self::InvalidPayload(InvalidPayload::Type);

    /// Whether the response of a strong bucket to `Get` contains the header of a queue.
    #[must_use]
    #[inline]
    pub fn is_of_queue(&self) -> bool {
        matches!(self, Self::Value(Some(found)) if slipring_service::is_queue(&found.value))
    }

    /// A response to `Get` as a `Value`, whether or not it is that of a queue.
    #[must_use]
    #[inline]
    pub fn into_value(self) -> Self {
        match self {
            Self::Values(mut values) => Self::Value(values.pop().flatten()),
            other => other,
        }
    }
}
