//! Authority: which requests this node accepts from a peer.
//!
//! The standing of the peer in this node's layout decides. The transport has already proven the peer's id. `may_ask`
//! has a row for each request.
//!
//! Replies need no row. A reply counts only if this node asked that peer (`questions`) and the start of the peer is its
//! latest.
//!
//! Only a signed proof (`Request::LaterStart`) or the layout group can end this node or mark its data directory. Any
//! other claim of a member only stops this node from serving (`disputes`).

use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use slipring_wire::Request;

/// The standing of a peer: the basis for the requests that it may send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// A member: active, drained (including spares) or leaving.
    Member,
    /// Not a member in this node's layout, but in a newer layout that a member has reported.
    Newer,
    /// Not a member in this node's layout, but the operator named it with `--follow`. It may bring a layout, and
    /// nothing else.
    Named,
    /// A member with its data given up.
    Lost,
    /// A member with a start that is not its latest. Its directory is an older copy, or a second copy is in use.
    Outdated,
    /// Not a member: a node that will join, was removed, or never was one. Before this node is a member, all peers are
    /// strangers.
    NotAMember,
}

/// Messages that this node refuses.
#[derive(Default)]
pub struct Refusals {
    /// Requests from peers that may not send them.
    pub requests: Counter,
    /// Replies from peers that were not asked.
    pub replies: Counter,
    /// Claims of a later start that prove nothing.
    pub starts: Counter,
}

impl Refusals {
    pub(crate) fn register(registry: &mut Registry) -> Self {
        let refusals = Self::default();
        for (name, help, counter) in [
            (
                "requests_denied",
                "Requests from peers that may not send them, such as strangers",
                &refusals.requests,
            ),
            ("replies_unasked", "Replies from peers that were not asked for them", &refusals.replies),
            ("starts_dismissed", "Claims of a later start of this node that prove nothing", &refusals.starts),
        ] {
            registry.register(name, help, counter.clone());
        }
        refusals
    }
}

/// Whether a peer may send this request.
#[must_use]
pub fn may_ask(standing: Standing, request: &Request) -> bool {
    use Standing::{Lost, Member, Named, Newer};
    match request {
        // The request contains its own proof, so any peer may send it.
        Request::LaterStart(_) => true,
        // Requests to join arrive as questions, outside of connections.
        Request::Join(_) | Request::Introduce(_) => false,
        // A lost member holds no valid data, but it must be able to learn its state.
        Request::Layout(_) | Request::Status | Request::Goodbye | Request::Members | Request::Gossip(_) => {
            matches!(standing, Member | Newer | Named | Lost)
        }
        Request::Store(_)
        | Request::Overwrite(_)
        | Request::Fetch(_)
        | Request::Digest(_)
        | Request::DigestMany(_)
        | Request::StoreMany(_)
        | Request::Execute(_)
        | Request::ExecuteMany(_)
        | Request::TransactMany(_)
        | Request::DigestScopes(_)
        | Request::Claim(_)
        | Request::Scan(_)
        | Request::Count(_)
        | Request::Clear(_)
        | Request::MergeCleared(_)
        | Request::First(_)
        | Request::Compare(_)
        | Request::Invalidate(_)
        | Request::Retired(_)
        | Request::Sums(_)
        | Request::Survey(_)
        | Request::HandOff(_)
        | Request::CountHeld(_)
        | Request::Confirm(_)
        | Request::CompareClusters(_)
        | Request::Inspect(_)
        | Request::ListConflicts(_)
        | Request::Restore(_)
        | Request::Save(_)
        | Request::Load(_)
        | Request::SampleKeys(_)
        | Request::MeasureKeys(_)
        | Request::Application(_)
        | Request::Digests(_)
        | Request::Pull(_)
        | Request::Shard(_)
        | Request::Shards(_)
        | Request::Relay(_)
        | Request::Relayed(_)
        | Request::Moves
        | Request::Clock
        | Request::AgreedTime
        | Request::Room(_)
        | Request::Publish(_)
        | Request::SkipEvents(_)
        | Request::SubscriberCounts(_)
        | Request::Subscribed(_) => matches!(standing, Member | Newer),
    }
}

/// Whether a node without a connection may send this request. Only requests to join are allowed.
#[must_use]
pub fn may_ask_without_a_connection(request: &Request) -> bool {
    matches!(request, Request::Join(_) | Request::Introduce(_))
}

#[cfg(test)]
pub(crate) mod tests {
    use bytes::Bytes;
    use slipring_model::{BucketId, Position, Signature, StorageId};
    use slipring_wire::{Digests, Fetch, Publish, StartProof, Store, Topic, TopicKind};

    use super::*;

    const ALL: [Standing; 6] = [
        Standing::Member,
        Standing::Newer,
        Standing::Named,
        Standing::Lost,
        Standing::Outdated,
        Standing::NotAMember,
    ];

    #[test]
    fn members_may_ask_for_data_and_others_for_less() {
        let (bucket, epoch, key) = (BucketId(0), 1, Bytes::from_static(b"key"));
        let allowed = |request: Request| ALL.map(|standing| may_ask(standing, &request));
        let data = [true, true, false, false, false, false];
        assert_eq!(
            allowed(Request::Store(Store { bucket, epoch, key: key.clone(), cell: key.clone() })),
            data
        );
        assert_eq!(
            allowed(Request::Fetch(Fetch { bucket, epoch, key: key.clone(), more: Default::default() })),
            data
        );
        let (from, to) = (Position(0), Position(u64::MAX));
        assert_eq!(allowed(Request::Digests(Digests { bucket, from, to, entries: Vec::new() })), data);
        assert_eq!(allowed(Request::Moves), data);
        let topic = Topic { kind: TopicKind::Channel, name: key.clone() };
        assert_eq!(allowed(Request::Publish(Publish { topic, message: key.clone() })), data);
        let group = [true, true, true, true, false, false];
        assert_eq!(allowed(Request::Layout(key.clone())), group);
        assert_eq!(allowed(Request::Goodbye), group);
        assert_eq!(allowed(Request::Join(key.clone())), [false; 6]);
        let (storage, signature) = (StorageId::default(), Signature::default());
        let later = Request::LaterStart(StartProof { storage, incarnation: 1, boot: 1, signature });
        assert_eq!(allowed(later.clone()), [true; 6], "it needs no authority");
        assert!(may_ask_without_a_connection(&Request::Join(key.clone())));
        assert!(!may_ask_without_a_connection(&later) && !may_ask_without_a_connection(&Request::Status));
    }
}
