//! The content of a datagram: its sender, a request or an answer, and news about members.
//!
//! News items fill the rest of the datagram. They follow each other without a count.

use serde::{Deserialize, Serialize};
use slipring_model::NodeId;

use crate::member::{Incarnation, Member, id_bytes};
use crate::seal::SEAL_BYTES;

/// The longest datagram, in bytes, sealed.
pub const DATAGRAM_BYTES_MAX: usize = 1_400;
/// The longest plaintext of a datagram, in bytes.
pub(crate) const PLAIN_BYTES_MAX: usize = DATAGRAM_BYTES_MAX - SEAL_BYTES;

/// The beginning of every datagram.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Envelope {
    /// Increases by one for each datagram since the sender's start.
    pub(crate) counter: u64,
    /// The sender's description of itself.
    pub(crate) from: Member,
    pub(crate) message: Message,
}

/// The request or answer in a datagram.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Message {
    /// Asks for an `Ack` if the receiver is `target`, or if there is none. The sender believes it to be in
    /// `incarnation`.
    Ping { token: u64, target: Option<Target>, incarnation: Incarnation },
    /// Asks the receiver to ping `target` and to forward its `Ack`, or else to send a `Nack`.
    PingRequest { token: u64, target: Target },
    /// The pinged member is present.
    Ack { token: u64 },
    /// The sender is present, but the member that it was asked to ping did not answer.
    Nack { token: u64 },
    /// News alone.
    Gossip,
    /// Asks for the receiver's whole view, unless it has this digest too.
    Pull { digest: u64, is_answer: bool },
}

/// The id of a probed node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Target(#[serde(with = "id_bytes")] pub(crate) NodeId);

/// One item of news about one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Claim {
    /// The member is present and describes itself like this.
    Alive(Member),
    /// `by` got no answer from it.
    Suspected { node: Target, incarnation: Incarnation, by: Target },
    /// It did not refute a suspicion in time.
    Down { node: Target, incarnation: Incarnation },
    /// It announced its shutdown.
    Left { node: Target, incarnation: Incarnation },
}

impl Claim {
    /// The member that the claim is about.
    pub(crate) fn node(&self) -> NodeId {
        match self {
            Self::Alive(member) => member.node,
            Self::Suspected { node, .. } | Self::Down { node, .. } | Self::Left { node, .. } => node.0,
        }
    }

    /// The incarnation that the claim is about.
    pub(crate) fn incarnation(&self) -> Incarnation {
        match self {
            Self::Alive(member) => member.incarnation,
            Self::Suspected { incarnation, .. }
            | Self::Down { incarnation, .. }
            | Self::Left { incarnation, .. } => *incarnation,
        }
    }
}

/// The bytes are not a valid plaintext.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Malformed;

impl Envelope {
    /// Encodes the envelope as the beginning of a plaintext.
    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::serialize_with_flavor(self, Vec::with_capacity(PLAIN_BYTES_MAX))
            .expect("plain data always encodes")
    }

    /// Reads a plaintext.
    pub(crate) fn decode(plain: &[u8]) -> Result<(Self, Vec<Claim>), Malformed> {
        let (envelope, mut rest) = postcard::take_from_bytes::<Self>(plain).map_err(|_| Malformed)?;
        let mut claims = Vec::new();
        while !rest.is_empty() {
            let (claim, left) = postcard::take_from_bytes::<Claim>(rest).map_err(|_| Malformed)?;
            claims.push(claim);
            rest = left;
        }
        Ok((envelope, claims))
    }
}

/// Appends a claim if it fits. Returns whether it did.
pub(crate) fn append(plain: &mut Vec<u8>, claim: &Claim) -> bool {
    let before = plain.len();
    postcard::to_extend(claim, plain).expect("plain data always encodes");
    let fits = plain.len() <= PLAIN_BYTES_MAX;
    if !fits {
        plain.truncate(before);
    }
    fits
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::{Metadata, Zone};

    fn member(byte: u8) -> Member {
        let incarnation = Incarnation { start: u64::MAX, renewal: u64::MAX };
        let zone = Zone::new(&"z".repeat(64)).unwrap();
        let metadata = Metadata { layout_epoch: u64::MAX, layout_hash: u64::MAX, zone };
        let address = "[2001:db8::1]:65535".parse().unwrap();
        Member { node: NodeId([byte; 32]), address, incarnation, metadata }
    }

    #[test]
    fn datagrams_round_trip_within_their_size_limit() {
        let message = Message::PingRequest { token: u64::MAX, target: Target(NodeId([2; 32])) };
        let envelope = Envelope { counter: u64::MAX, from: member(1), message };
        let mut plain = envelope.encode();
        let claims: Vec<Claim> = (0..40)
            .map(|byte| match byte % 2 {
                0 => Claim::Alive(member(byte)),
                _ => Claim::Down { node: Target(NodeId([byte; 32])), incarnation: Incarnation::default() },
            })
            .take_while(|claim| append(&mut plain, claim))
            .collect();
        assert!(claims.len() >= 8, "only {} claims fit", claims.len());
        assert!(plain.len() <= PLAIN_BYTES_MAX);
        assert_eq!(Envelope::decode(&plain), Ok((envelope, claims)));
        assert_eq!(Envelope::decode(&plain[..plain.len() - 1]), Err(Malformed));
    }
}
