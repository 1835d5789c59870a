//! The contents of a file, in the order in which a reader finds them.

use bytes::Bytes;

use super::value::Value;

/// One thing in a file.
#[derive(Clone, Debug, PartialEq)]
pub enum Record {
    /// A key, or a part of a large key.
    Piece(Piece),
    /// The code of a library of functions.
    Library(Bytes),
    /// A key without a readable value. It replaces the last piece, so earlier pieces of the key may have come.
    Skipped {
        /// The number of the database.
        database: u32,
        /// The key.
        key: Bytes,
        /// The reason.
        reason: Skip,
    },
    /// A property of a key that its value does not contain. The pieces of the key follow.
    Attribute {
        /// The number of the database.
        database: u32,
        /// The key.
        key: Bytes,
        /// The property.
        attribute: Attribute,
    },
}

/// A key with its value, or with some of its elements. The pieces of a key follow each other, and have one type.
///
/// Only the last piece may be empty. It has the counters and the groups of a stream.
#[derive(Clone, Debug, PartialEq)]
pub struct Piece {
    /// The number of the database.
    pub database: u32,
    /// The key.
    pub key: Bytes,
    /// The elements. A string is always whole.
    pub value: Value,
    /// The time at which the key expires. It may be in the past.
    pub expires_at: Option<u64>,
    /// Whether no piece of this key came before.
    pub is_first: bool,
    /// Whether no piece of this key follows.
    pub is_last: bool,
}

/// The reason why a key has no readable value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Skip {
    /// The type with this name belongs to a module, or is an array or a path hash.
    Type(String),
    /// A string or an element is too long: it has this many bytes.
    TooLong(usize),
    /// The value is a set, and some of its members expire.
    ExpiringMembers,
}

/// A property of a key besides its value and its expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attribute {
    /// BLESS protects the key from eviction.
    NoEviction,
    /// A module has attached metadata, and does not allow a server to drop it.
    ModuleMetadata,
}

impl Piece {
    /// A key in one piece.
    pub fn whole(database: u32, key: Bytes, value: Value, expires_at: Option<u64>) -> Self {
        Self { database, key, value, expires_at, is_first: true, is_last: true }
    }
}
