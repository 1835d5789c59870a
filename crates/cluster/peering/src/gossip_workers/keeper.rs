//! The data of gossip that survives a restart: known peers, and the latest start that the cluster knows of this node.
//!
//! The keeper runs beside the driver, so that a slow disk does not look like a pause of the node. If two lists arrive
//! during one write, only the later list is stored.

use serde::{Deserialize, Serialize};
use slipring_membership::KnownPeer;
use slipring_storage::MetaStore;
use slipring_tasks::block_in_place;
use tokio::sync::watch;

/// The name of the record in the meta store.
const NAME: &str = "gossip";

/// The stored record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Kept {
    /// The latest start that gossip raised; 0 if there is none.
    start: u64,
    peers: Vec<KnownPeer>,
}

/// The driver's side of the channel.
pub(super) struct Keeper(watch::Sender<Kept>);

impl Keeper {
    /// Returns the number of this start. It is at least `incarnation`, and later than every raised start.
    pub(super) fn next_start(&self, incarnation: u64) -> u64 {
        let raised = self.0.borrow().start;
        incarnation.max(raised.saturating_add(u64::from(raised > 0)))
    }

    pub(super) fn known_peers(&self) -> Vec<KnownPeer> {
        self.0.borrow().peers.clone()
    }

    pub(super) fn keep_peers(&self, peers: Vec<KnownPeer>) {
        self.0.send_modify(|kept| kept.peers = peers);
    }

    pub(super) fn keep_start(&self, start: u64) {
        self.0.send_modify(|kept| kept.start = start);
    }
}

/// Opens the channel with the record from the last process. If the record cannot be read, only a list of addresses is
/// lost, and the layout has them too.
pub(super) fn channel(meta: &MetaStore) -> (Keeper, watch::Receiver<Kept>) {
    let read = meta.get(NAME).unwrap_or_else(|error| {
        tracing::warn!(%error, "the stored list of known peers cannot be read");
        None
    });
    let kept = read.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default();
    let (sender, receiver) = watch::channel(kept);
    (Keeper(sender), receiver)
}

/// Removes the addresses of peers from the meta store of a stopped node.
///
/// # Errors
/// The meta store cannot be written.
pub fn forget_known_peers(meta: &MetaStore) -> Result<(), slipring_storage::Error> {
    let start = channel(meta).0.0.borrow().start;
    let json = serde_json::to_vec(&Kept { start, peers: Vec::new() }).expect("a number is plain data");
    meta.put(&[(NAME, &json)])
}

/// Stores each record that the driver supplies, until the driver ends.
pub(super) async fn run(meta: MetaStore, mut kept: watch::Receiver<Kept>) {
    while kept.changed().await.is_ok() {
        let json = serde_json::to_vec(&*kept.borrow_and_update()).expect("addresses are plain data");
        if let Err(error) = block_in_place(|| meta.put(&[(NAME, &json)])) {
            tracing::warn!(%error, "the list of known peers could not be stored");
        }
    }
}

#[cfg(test)]
mod tests {
    use slipring_storage::faults::FaultyFile;

    use super::*;

    #[test]
    fn stored_peers_return_and_each_start_is_later() {
        let meta = MetaStore::with_backend(FaultyFile::new()).expect("a store");
        let (keeper, _) = channel(&meta);
        assert_eq!((keeper.next_start(4), keeper.known_peers()), (4, Vec::new()));
        let peer = KnownPeer { address: "10.0.0.1:1".parse().expect("one"), node: None, seen_unix_ms: 7 };
        let kept = Kept { start: 9, peers: vec![peer.clone()] };
        let json = serde_json::to_vec(&kept).expect("plain data");
        meta.put(&[(NAME, &json)]).expect("kept");
        let (keeper, _) = channel(&meta);
        assert_eq!((keeper.next_start(5), keeper.known_peers()), (10, vec![peer]));
        assert_eq!(keeper.next_start(12), 12);
        forget_known_peers(&meta).expect("written");
        let (keeper, _) = channel(&meta);
        assert_eq!((keeper.next_start(5), keeper.known_peers()), (10, Vec::new()));
        meta.put(&[(NAME, b"damaged")]).expect("kept");
        assert_eq!(channel(&meta).0.known_peers(), Vec::new());
    }
}
