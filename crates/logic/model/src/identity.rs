//! Identities: a node has its public key; storages and clusters have random ids.
//!
//! Ids print as lower-case hexadecimal and parse back from it. Prefixes are for display only.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

/// A text that is not an id: wrong length or a character outside `0-9a-f`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidId;

impl fmt::Display for InvalidId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not an id: expected lower-case hexadecimal digits of the right length")
    }
}

impl std::error::Error for InvalidId {}

macro_rules! id {
    ($(#[$doc:meta])* $name:ident, $bytes:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub [u8; $bytes]);

        impl Default for $name {
            fn default() -> Self {
                Self([0; $bytes])
            }
        }

        impl $name {
            /// Reads an id from raw bytes; `None` when the length is wrong.
            #[must_use]
            pub fn from_slice(bytes: &[u8]) -> Option<Self> {
                bytes.try_into().ok().map(Self)
            }

            /// The first eight hexadecimal digits, for people to read.
            #[must_use]
            pub fn short(&self) -> String {
                self.to_string().chars().take(8).collect()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&hex::encode(self.0.as_slice()))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}({})", stringify!($name), self.short())
            }
        }

        impl FromStr for $name {
            type Err = InvalidId;

            fn from_str(text: &str) -> Result<Self, InvalidId> {
                // An id has one spelling, so that equal ids have equal texts.
                if text.bytes().any(|digit| digit.is_ascii_uppercase()) {
                    return Err(InvalidId);
                }
                let bytes = hex::decode(text).map_err(|_| InvalidId)?;
                Self::from_slice(&bytes).ok_or(InvalidId)
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
            }
        }
    };
}

id! {
    /// A node's identity: its Ed25519 public key.
    NodeId, 32
}
id! {
    /// One data directory. Drawn at random when the directory is created, so a new disk is a new storage.
    StorageId, 16
}
id! {
    /// One cluster. Drawn at random by the founding node; every frame between peers carries it.
    ClusterId, 16
}

id! {
    /// The authority that signs a cluster's certificates: the SHA-256 of its public key.
    AuthorityId, 32
}
id! {
    /// A token to join a cluster: the beginning of its secret's hash.
    TokenId, 8
}
id! {
    /// A signature made with a node's key. Not an id, but written like one.
    Signature, 64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_parse_back_from_their_text() {
        let id = ClusterId(*b"0123456789abcdef");
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!("zz".parse::<ClusterId>(), Err(InvalidId));
        assert_eq!("0".repeat(31).parse::<ClusterId>(), Err(InvalidId));
    }
}
