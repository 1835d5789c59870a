//! The listing of gossip: it sends the machine the nodes of the layout and their addresses whenever either changes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use slipring_membership::{Keyring, Metadata, Zone};
use slipring_model::{NodeId, planted};
use slipring_ring::Layout;
use xxhash_rust::xxh3::xxh3_64;

use crate::gossip::{DriverCommand, GossipCarrier};
use crate::peering::Peering;

/// The interval between two lookups of the same name. A node may have moved.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(30);
/// The time limit for the lookup of one name.
const LOOKUP_PATIENCE: Duration = Duration::from_secs(5);
/// The maximum number of concurrent lookups.
const LOOKUPS_AT_ONCE: usize = 16;

type Addresses = BTreeMap<NodeId, Option<SocketAddr>>;

/// Sends the nodes of the layout to the driver, until the node stops.
pub(super) async fn run(peering: Arc<Peering>, carrier: GossipCarrier, zone: Zone) {
    let mut layouts = peering.layout.subscribe();
    let mut listed: Addresses = BTreeMap::new();
    let mut told: Option<(Addresses, Metadata)> = None;
    let mut keys = None;
    loop {
        let layout = layouts.borrow_and_update().clone();
        if let Some(layout) = layout {
            // Planted bug: a node keeps the key of its datagrams when the authority is replaced.
            let agreed = peering.own.trust.gossip_keys(&layout).filter(|_| !planted("KeepGossipKey"));
            if let Some((first, second)) = agreed.as_ref().filter(|_| keys != agreed) {
                let changed = Keyring::new(layout.cluster(), first, second.as_ref());
                if peering.gossip.commands.send(DriverCommand::Keys(changed)).await.is_err() {
                    return;
                }
                keys = agreed;
            }
            listed = look_up(&peering, &layout, &listed, &carrier).await;
            let metadata = match &told {
                Some((_, told)) if told.layout_epoch == layout.epoch() => told.clone(),
                _ => metadata(&layout, zone.clone()),
            };
            let now = (listed.clone(), metadata);
            if told.as_ref() != Some(&now) {
                let command = DriverCommand::Listed(now.0.clone(), now.1.clone());
                if peering.gossip.commands.send(command).await.is_err() {
                    return;
                }
                told = Some(now);
            }
        }
        tokio::select! {
            biased;
            changed = layouts.changed() => if changed.is_err() { return },
            () = peering.moved_members.changed.notified() => {}
            () = tokio::time::sleep(LOOKUP_INTERVAL) => {}
        }
    }
}

/// Looks up the address of each node of a layout. If a lookup fails, the node keeps its last address.
async fn look_up(
    peering: &Peering,
    layout: &Layout,
    before: &Addresses,
    carrier: &GossipCarrier,
) -> Addresses {
    let asked: Vec<_> = layout
        .nodes()
        .iter()
        .map(|(node, entry)| {
            let known = before.get(node).copied().flatten();
            look_up_one(*node, carrier.resolve(*node, peering.moved_to(*node, entry)), known)
        })
        .collect();
    stream::iter(asked).buffered(LOOKUPS_AT_ONCE).collect().await
}

async fn look_up_one(
    node: NodeId,
    asked: BoxFuture<'static, Option<SocketAddr>>,
    known: Option<SocketAddr>,
) -> (NodeId, Option<SocketAddr>) {
    let found = tokio::time::timeout(LOOKUP_PATIENCE, asked).await.ok().flatten();
    (node, found.or(known))
}

/// The facts about its layout that this node announces to other members.
fn metadata(layout: &Layout, zone: Zone) -> Metadata {
    let document = layout.to_json().into_bytes();
    Metadata { layout_epoch: layout.epoch(), layout_hash: xxh3_64(&document), zone }
}
