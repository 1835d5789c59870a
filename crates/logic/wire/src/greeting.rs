//! Greetings: each side of a connection describes itself first.
//!
//! TLS has proven the id of each side before, so a greeting with another id is refused. The dialler of a node that has no
//! certificate yet adds the secret of its token.
//!
//! Invariant: decoding is total: any bytes give a greeting or a typed error.

use std::fmt;

use bytes::Bytes;
use slipring_model::{ClusterId, NodeId, StorageId, Versions};

use crate::DecodeError;

/// The format of greetings, for all protocol versions. New fields are added at the end.
const GREETING: u8 = 3;
/// The longest greeting, without its first byte.
const BYTES_MAX: usize = 1024;

/// A node's description of itself, sent first on each connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The versions that the sender supports. The connection uses the newest one that both sides support.
    pub versions: Versions,
    /// Its cluster; absent until it joins one.
    pub cluster: Option<ClusterId>,
    /// Its id.
    pub node: NodeId,
    /// The id of its data directory.
    pub storage: StorageId,
    /// The number of its starts.
    pub incarnation: u64,
    /// Drawn at this start. If two starts share an incarnation and differ here, one ran on a copy of the
    /// directory.
    pub boot: u64,
    /// The address at which peers reach it.
    pub peer_address: String,
    /// Whether the sender asks a single question and does not become a peer.
    pub is_question: bool,
    /// The address at which Redis Cluster clients reach it.
    pub redis_cluster_address: String,
}

/// The first message of a connection: the sender's description of itself, and the secret of its token.
#[derive(Clone, PartialEq, Eq)]
pub struct Greeting {
    /// The sender's description of itself.
    pub hello: Hello,
    /// The secret of the token with which the sender joins.
    pub secret: Option<[u8; 32]>,
    /// The node that the sender has dialled. Another one at the same address refuses the connection.
    pub to: Option<NodeId>,
}

impl fmt::Debug for Greeting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Greeting").field("hello", &self.hello).field("to", &self.to).finish_non_exhaustive()
    }
}

/// The fields of a greeting, in their order.
type Fields = (
    (Versions, Option<ClusterId>, NodeId, StorageId),
    (u64, u64, bool),
    (String, String),
    (Option<[u8; 32]>, Option<NodeId>),
);

impl Greeting {
    /// The bytes of this greeting.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let Hello { versions, cluster, node, storage, incarnation, boot, is_question, .. } = self.hello;
        let addresses = (self.hello.peer_address.clone(), self.hello.redis_cluster_address.clone());
        let fields: Fields = (
            (versions, cluster, node, storage),
            (incarnation, boot, is_question),
            addresses,
            (self.secret, self.to),
        );
        let body = postcard::to_vec(&fields).expect("a greeting is plain data");
        [&[GREETING][..], &body].concat().into()
    }

    /// Reads a greeting and ignores fields that later releases add at its end.
    ///
    /// # Errors
    /// [`DecodeError`] if it has another format or is not a greeting.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let body = match bytes.split_first() {
            Some((&GREETING, body)) if body.len() <= BYTES_MAX => body,
            Some((&GREETING, _)) => return Err(DecodeError::TooLarge),
            Some((other, _)) => return Err(DecodeError::Version { theirs: *other, expected: GREETING }),
            None => return Err(DecodeError::Malformed),
        };
        let (fields, _): (Fields, _) = postcard::take_from_bytes(body).map_err(|_| DecodeError::Malformed)?;
        let ((versions, cluster, node, storage), (incarnation, boot, is_question), addresses, (secret, to)) =
            fields;
        if !versions.is_range() {
            return Err(DecodeError::Malformed);
        }
        let (peer_address, redis_cluster_address) = addresses;
        let hello = Hello {
            versions,
            cluster,
            node,
            storage,
            incarnation,
            boot,
            peer_address,
            is_question,
            redis_cluster_address,
        };
        Ok(Self { hello, secret, to })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn greeting(peer_address: String) -> Greeting {
        let hello = Hello {
            versions: Versions { oldest: 3, newest: 4 },
            cluster: Some(ClusterId([3; 16])),
            node: NodeId([4; 32]),
            storage: StorageId([5; 16]),
            incarnation: 6,
            boot: 7,
            peer_address,
            is_question: true,
            redis_cluster_address: "host:2".to_owned(),
        };
        Greeting { hello, secret: Some([9; 32]), to: Some(NodeId([8; 32])) }
    }

    #[test]
    fn greetings_are_read_with_later_fields_and_not_in_part() {
        let told = greeting("host:1".to_owned());
        let bytes = told.encode();
        assert_eq!(Greeting::decode(&bytes), Ok(told.clone()));
        assert_eq!(Greeting::decode(&[&bytes[..], b"added later"].concat()), Ok(told.clone()));
        for length in 0..bytes.len() {
            assert_eq!(Greeting::decode(&bytes[..length]), Err(DecodeError::Malformed));
        }
        let versions = Versions { oldest: 4, newest: 3 };
        let reversed = Greeting { hello: Hello { versions, ..told.hello }, ..told };
        assert_eq!(Greeting::decode(&reversed.encode()), Err(DecodeError::Malformed));
        assert_eq!(Greeting::decode(&[2]), Err(DecodeError::Version { theirs: 2, expected: GREETING }));
    }

    #[test]
    fn greetings_have_a_maximum_length() {
        let of = |length: usize| greeting("x".repeat(length)).encode();
        let rest = of(200).len() - 200 - 1;
        for (length, is_read) in [(BYTES_MAX - 1, true), (BYTES_MAX, true), (BYTES_MAX + 1, false)] {
            assert_eq!(Greeting::decode(&of(length - rest)).is_ok(), is_read, "{length}");
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_a_greeting_or_refused(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            let _ = Greeting::decode(&bytes);
            let _ = Greeting::decode(&[&[GREETING][..], &bytes].concat());
        }
    }
}
