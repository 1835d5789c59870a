//! The identity of a node: its key, its storage and the number of its starts, in the meta store.
//!
//! Invariant: the incarnation rises, durably, before any other step of a start. So no dot is ever issued twice.

use std::sync::Arc;

use slipring_layout_group::LayoutGroup;
use slipring_membership::ClusterKey;
use slipring_model::{ClusterId, NodeId, StorageId};
use slipring_peering::{ClusterSecret, Entropy, NodeTrust};
use slipring_ring::Layout;
use slipring_security::{Credentials, Secret, Token};
use slipring_storage::MetaStore;
use slipring_transport::NodeKey;

use crate::error::StartError;

const KEY: &str = "identity/key";
const STORAGE: &str = "identity/storage";
const INCARNATION: &str = "identity/incarnation";
const MEMBERSHIP: &str = "identity/membership";
const ADMISSION: &str = "identity/admission";
const CLUSTER_KEY: &str = "identity/cluster key";
const SEAL: &str = "identity/authority key";
/// Unless its value is empty, the directory cannot be started.
const ROLLED_BACK: &str = "identity/rolled back";
/// The highest incarnation that another copy of the directory is known to have used.
const LATER_START: &str = "identity/later start";
/// The incarnation of the start that an operator has allowed to take the id back.
const RECLAIMED: &str = "identity/reclaimed";
/// A reclaim also passes this many starts of a copy of which this directory has not heard.
const UNKNOWN_STARTS: u64 = 100;

/// The identity of a node in its data directory.
#[derive(Clone, Debug)]
pub struct Identity {
    /// Its id: the public key.
    pub node: NodeId,
    /// The secret key.
    pub key: Arc<NodeKey>,
    /// The data directory.
    pub storage: StorageId,
    /// The number of its starts.
    pub incarnation: u64,
    /// Its cluster, if it belongs to one.
    pub membership: Option<Membership>,
}

/// The secrets that the members of a cluster share.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SharedKeys {
    /// Seals datagrams. `None` if operators set the cluster's secret.
    pub gossip: Option<ClusterKey>,
    /// Seals the seeds of the cluster's authorities. `None` if the cluster has no authority.
    pub seal: Option<Secret>,
}

/// The cluster of a node, and the node's number in the layout group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Membership {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node's number in the layout group.
    pub raft_id: u64,
}

impl Identity {
    /// Reads the identity, or creates one on a new storage, and begins a new incarnation.
    ///
    /// # Errors
    /// The meta store cannot be read or written, or the identity in it is damaged.
    pub fn begin(meta: &MetaStore, entropy: &Entropy) -> Result<Self, StartError> {
        refuse_retired(meta)?;
        let (seed, storage) = key_and_storage(meta, entropy)?;
        let key = Arc::new(key_of(&seed)?);
        let before = meta.get(INCARNATION)?.ok_or(StartError::DamagedIdentity)?;
        let incarnation = number(&before)? + 1;
        meta.put(&[(INCARNATION, &incarnation.to_be_bytes())])?;
        let membership = Membership::read(meta)?;
        Ok(Self { node: key.node(), key, storage, incarnation, membership })
    }

    /// The trust of this node in others. A protected node has a `token`. A member begins with the rules of its latest layout, or of the one with which it
    /// joined.
    ///
    /// # Errors
    /// The meta store cannot be read, or the identity in it is damaged.
    pub fn trust(
        &self,
        meta: &MetaStore,
        token: Option<Token>,
        secret: Option<&ClusterSecret>,
    ) -> Result<NodeTrust, StartError> {
        let is_protected = token.is_some();
        let credentials = Arc::new(Credentials::new(self.key.seed().clone(), token));
        let trust = NodeTrust::new(credentials, Membership::seal(meta, secret)?, secret.is_some());
        if let Some(layout) = Membership::admitted_to(meta)? {
            trust.follow(&layout);
        }
        if is_protected && self.membership.is_some() {
            let latest = LayoutGroup::remains(&meta.database());
            let latest = latest.map_err(|error| StartError::Group(error.to_string()))?;
            latest.iter().for_each(|latest| trust.follow(&latest.layout));
        }
        Ok(trust)
    }

    /// The storage to which the meta store belongs. Creates an identity in an empty store. Begins no incarnation.
    ///
    /// # Errors
    /// The meta store cannot be read or written, or the identity in it is damaged.
    pub fn storage(meta: &MetaStore) -> Result<StorageId, StartError> {
        Ok(key_and_storage(meta, &Entropy::System)?.1)
    }

    /// The node and its number in the layout group, or `None` if it belongs to no cluster. Begins no incarnation.
    ///
    /// # Errors
    /// The meta store cannot be read or written, or the identity in it is damaged.
    pub fn member(meta: &MetaStore) -> Result<Option<(NodeId, u64)>, StartError> {
        refuse_retired(meta)?;
        let Some((seed, membership)) = meta.get(KEY)?.zip(meta.get(MEMBERSHIP)?) else { return Ok(None) };
        Ok(Some((key_of(&seed)?.node(), Membership::from_bytes(&membership)?.raft_id)))
    }

    /// The node, even if its directory is marked as an older copy. `None` if it belongs to no cluster.
    pub(crate) fn node(meta: &MetaStore) -> Result<Option<NodeId>, StartError> {
        let Some((seed, _)) = meta.get(KEY)?.zip(meta.get(MEMBERSHIP)?) else { return Ok(None) };
        Ok(Some(key_of(&seed)?.node()))
    }

    /// Removes the mark of an older copy, and makes the next start later than `registered` and than all others that are known.
    pub(crate) fn reclaim(meta: &MetaStore, registered: u64) -> Result<(), StartError> {
        let mut latest = registered;
        for name in [INCARNATION, LATER_START] {
            latest = latest.max(meta.get(name)?.map_or(Ok(0), |bytes| number(&bytes))?);
        }
        latest += UNKNOWN_STARTS;
        let next = (latest + 1).to_be_bytes();
        Ok(meta.put(&[(INCARNATION, &latest.to_be_bytes()), (RECLAIMED, &next), (ROLLED_BACK, &[])])?)
    }

    pub(crate) fn has_reclaimed(meta: &MetaStore, incarnation: u64) -> Result<bool, StartError> {
        Ok(meta.get(RECLAIMED)?.is_some_and(|start| start == incarnation.to_be_bytes()))
    }
}

/// The node's key and its storage. Creates both in an empty store. If only a part of an identity is present, the rest
/// was lost.
fn key_and_storage(meta: &MetaStore, entropy: &Entropy) -> Result<(Vec<u8>, StorageId), StartError> {
    let (seed, storage) = match (meta.get(KEY)?, meta.get(STORAGE)?) {
        (Some(seed), Some(storage)) => (seed, storage),
        (None, None) if meta.is_empty()? => {
            let (seed, storage) = (entropy.bytes::<32>().to_vec(), entropy.bytes::<16>().to_vec());
            meta.put(&[(KEY, &seed), (STORAGE, &storage), (INCARNATION, &0_u64.to_be_bytes())])?;
            (seed, storage)
        }
        _ => return Err(StartError::DamagedIdentity),
    };
    Ok((seed, StorageId::from_slice(&storage).ok_or(StartError::DamagedIdentity)?))
}

fn refuse_retired(meta: &MetaStore) -> Result<(), StartError> {
    match meta.get(ROLLED_BACK)? {
        Some(mark) if !mark.is_empty() => Err(StartError::RolledBack),
        _ => Ok(()),
    }
}

fn key_of(seed: &[u8]) -> Result<NodeKey, StartError> {
    NodeKey::from_seed(seed).ok_or(StartError::DamagedIdentity)
}

/// Marks this directory so that no later start can use it. Without the mark, a later start would look like an ordinary
/// one.
///
/// # Errors
/// The meta store cannot be read or written, or the identity in it is damaged.
pub(crate) fn retire(meta: &MetaStore) -> Result<(), slipring_storage::Error> {
    meta.put(&[(ROLLED_BACK, b"1")])
}

/// Remembers the start of another copy of this directory, which an operator may want to undo.
///
/// # Errors
/// The meta store cannot be written.
pub(crate) fn note_later_start(meta: &MetaStore, incarnation: u64) -> Result<(), slipring_storage::Error> {
    let start = incarnation.to_be_bytes();
    // Big-endian numbers compare as their bytes do.
    if meta.get(LATER_START)?.is_some_and(|known| known[..] >= start[..]) {
        return Ok(());
    }
    meta.put(&[(LATER_START, &start)])
}

impl Membership {
    /// Reads the stored membership. `None` if the node belongs to no cluster.
    ///
    /// # Errors
    /// The meta store cannot be read or written, or the identity in it is damaged.
    pub fn read(meta: &MetaStore) -> Result<Option<Self>, StartError> {
        let membership = meta.get(MEMBERSHIP)?.map(|bytes| Self::from_bytes(&bytes)).transpose()?;
        // A membership and its layout are written together.
        match (membership, meta.get(ADMISSION)?) {
            (None, Some(_)) | (Some(_), None) => Err(StartError::DamagedIdentity),
            (membership, _) => Ok(membership),
        }
    }

    /// Stores the cluster that this node has founded or joined, its layout at that time, and the cluster's keys.
    ///
    /// # Errors
    /// The meta store cannot be read or written, or the identity in it is damaged.
    pub fn keep(self, meta: &MetaStore, layout: &Layout, keys: &SharedKeys) -> Result<(), StartError> {
        let bytes = self.to_bytes();
        let layout = layout.to_json().into_bytes();
        let mut kept = vec![(MEMBERSHIP, &bytes[..]), (ADMISSION, &layout)];
        kept.extend(keys.gossip.as_ref().map(|key| (CLUSTER_KEY, &key.0[..])));
        kept.extend(keys.seal.as_ref().map(|key| (SEAL, &key.0[..])));
        Ok(meta.put(&kept)?)
    }

    /// The cluster's key, if its founder created one.
    ///
    /// # Errors
    /// The meta store cannot be read or written, or the identity in it is damaged.
    pub fn cluster_key(meta: &MetaStore) -> Result<Option<ClusterKey>, StartError> {
        let key = |bytes: Vec<u8>| <[u8; 32]>::try_from(bytes.as_slice()).map(ClusterKey);
        meta.get(CLUSTER_KEY)?.map(|bytes| key(bytes).map_err(|_| StartError::DamagedIdentity)).transpose()
    }

    /// The key that seals the seeds of the cluster's authorities. A directory from format 0 has none. Then all members derive
    /// the same one from the key of their datagrams.
    ///
    /// # Errors
    /// The meta store cannot be read or written, or the identity in it is damaged.
    pub fn seal(meta: &MetaStore, secret: Option<&ClusterSecret>) -> Result<Option<Secret>, StartError> {
        if let Some(stored) = meta.get(SEAL)? {
            return stored.try_into().map(|key| Some(Secret(key))).map_err(|_| StartError::DamagedIdentity);
        }
        let is_member = meta.get(MEMBERSHIP)?.is_some();
        let gossip = Self::cluster_key(meta)?.map(|key| key.0).or(secret.map(ClusterSecret::seal));
        let seal = gossip.map(|key| Secret(key).derive("authorities of an earlier release"));
        if let Some(seal) = seal.as_ref().filter(|_| is_member) {
            // An operator may replace the key of the datagrams later.
            meta.put(&[(SEAL, &seal.0[..])])?;
        }
        Ok(seal)
    }

    /// Stores another key that seals the seeds of the cluster's authorities.
    ///
    /// # Errors
    /// The meta store cannot be written.
    pub fn keep_seal(meta: &MetaStore, seal: &Secret) -> Result<(), StartError> {
        Ok(meta.put(&[(SEAL, &seal.0[..])])?)
    }

    /// The layout at the time when this node joined. The node uses it until the layout group sends a newer one.
    ///
    /// # Errors
    /// The meta store cannot be read or written, or the identity in it is damaged.
    pub fn admitted_to(meta: &MetaStore) -> Result<Option<Layout>, StartError> {
        let layout = meta.get(ADMISSION)?;
        let layout = layout.map(|json| slipring_layout_group::layout_from_json(&json));
        layout.transpose().map_err(|_| StartError::DamagedIdentity)
    }

    /// Stores this membership in place of the former one, together with another entry.
    pub(crate) fn replace(self, meta: &MetaStore, entry: (&str, &[u8])) -> Result<(), StartError> {
        Ok(meta.put(&[(MEMBERSHIP, &self.to_bytes()), entry])?)
    }

    fn to_bytes(self) -> Vec<u8> {
        [&self.cluster.0[..], &self.raft_id.to_be_bytes()].concat()
    }

    fn from_bytes(bytes: &[u8]) -> Result<Self, StartError> {
        let (cluster, raft_id) = bytes.split_at_checked(16).ok_or(StartError::DamagedIdentity)?;
        let cluster = ClusterId::from_slice(cluster).ok_or(StartError::DamagedIdentity)?;
        Ok(Self { cluster, raft_id: number(raft_id)? })
    }
}

fn number(bytes: &[u8]) -> Result<u64, StartError> {
    bytes.try_into().map(u64::from_be_bytes).map_err(|_| StartError::DamagedIdentity)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use bytes::Bytes;
    use futures::future::BoxFuture;
    use slipring_layout_group::{Courier, CourierError};
    use slipring_model::Versions;
    use slipring_ring::{Command, NodeEntry, SealedAuthority, TRUST_LEVEL, Trust, TrustChange};
    use slipring_security::{Authority, Distrust, NODE_NAME};
    use slipring_storage::faults::FaultyFile;

    use super::*;

    fn begun() -> MetaStore {
        let meta = MetaStore::with_backend(FaultyFile::new()).expect("a store");
        assert_eq!(Identity::begin(&meta, &Entropy::seeded(1)).expect("begun").incarnation, 1);
        meta
    }

    /// A store with the entries of `full` under these names, and no others.
    fn copy(full: &MetaStore, names: &[&str]) -> MetaStore {
        let meta = MetaStore::with_backend(FaultyFile::new()).expect("a store");
        for name in names {
            let value = full.get(name).expect("read").expect("there");
            meta.put(&[(name, &value)]).expect("written");
        }
        meta
    }

    #[test]
    fn identity_is_created_only_in_an_empty_store() {
        let full = begun();
        let layout = Layout::found(ClusterId([1; 16]), 4, (NodeId([1; 32]), slipring_samples::entry(1)));
        Membership { cluster: ClusterId([1; 16]), raft_id: 1 }
            .keep(&full, &layout, &SharedKeys::default())
            .expect("kept");
        let all = [KEY, STORAGE, INCARNATION, MEMBERSHIP, ADMISSION];
        let begin = |meta: &MetaStore| Identity::begin(meta, &Entropy::seeded(2));
        assert_eq!(begin(&copy(&full, &all)).expect("the identity is complete").incarnation, 2);
        for lost in all {
            let left: Vec<&str> = all.into_iter().filter(|name| *name != lost).collect();
            let refused = begin(&copy(&full, &left));
            assert!(matches!(refused, Err(StartError::DamagedIdentity)), "without {lost}: {refused:?}");
            let refused = begin(&copy(&full, &[lost]));
            assert!(matches!(refused, Err(StartError::DamagedIdentity)), "with {lost} alone: {refused:?}");
        }
    }

    #[test]
    fn interrupted_first_start_continues_as_the_same_node() {
        let meta = MetaStore::with_backend(FaultyFile::new()).expect("a store");
        let storage = Identity::storage(&meta).expect("made");
        assert_eq!(Identity::storage(&meta).expect("the same"), storage);
        let begun = Identity::begin(&meta, &Entropy::System).expect("begun");
        assert_eq!((begun.storage, begun.incarnation, begun.membership), (storage, 1, None));
    }

    /// Reaches no node.
    struct NoNetwork;

    impl Courier for NoNetwork {
        fn call(&self, _: NodeId, _: Bytes, _: Duration) -> BoxFuture<'static, Result<Bytes, CourierError>> {
            Box::pin(async { Err(CourierError::NotSent) })
        }
    }

    #[tokio::test]
    async fn restarted_member_trusts_its_latest_authority() {
        let meta = MetaStore::with_backend(FaultyFile::new()).expect("a store");
        let identity = Identity::begin(&meta, &Entropy::seeded(1)).expect("begun");
        let seal = Secret([1; 32]);
        let [former, latest] = [2, 3].map(|number| Secret([number; 32]));
        let sealed = |seed: &Secret| SealedAuthority {
            id: Authority::from_seed(seed).id(),
            sealed: seal.seal([0; 12], &seed.0),
        };
        let versions = Versions { oldest: 3, newest: TRUST_LEVEL };
        let founder = (identity.node, NodeEntry { versions, ..slipring_samples::entry(1) });
        let mut layout =
            Layout::found(ClusterId::default(), 4, founder).trusting(Trust::new(sealed(&former)));
        let keys = SharedKeys { gossip: None, seal: Some(seal.clone()) };
        Membership { cluster: ClusterId::default(), raft_id: 1 }.keep(&meta, &layout, &keys).expect("kept");
        let (one, other) = (sealed(&former).id, sealed(&latest).id);
        let steps =
            [TrustChange::Prepare(sealed(&latest)), TrustChange::Sign(other), TrustChange::Finish(one)];
        for (index, step) in (2..).zip(steps) {
            layout.apply(index, &Command::Trust(step)).expect("a step of a rotation");
        }
        let (settings, me) = (slipring_layout_group::Settings::default(), (identity.node, 1));
        let group = LayoutGroup::found(meta.database(), settings, me, layout, Arc::new(NoNetwork)).await;
        group.expect("it founds").shutdown().await;

        let identity = Identity::begin(&meta, &Entropy::seeded(1)).expect("begun again");
        let token = Token { secret: Secret([4; 32]), cluster: None };
        let trust = identity.trust(&meta, Some(token), None).expect("it reads the store");
        let distrust = |seed: &Secret| {
            let now = SystemTime::UNIX_EPOCH.elapsed().expect("a clock");
            let chain = Authority::from_seed(seed).certify(&Secret([9; 32]), &[NODE_NAME], now);
            trust.credentials.examine(&chain.expect("a name")).expect("a certificate").distrust
        };
        assert_eq!((distrust(&latest), distrust(&former)), (None, Some(Distrust::Foreign)));
    }
}
