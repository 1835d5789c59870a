//! The workers of gossip. They run the membership machine with this node's socket, clock and meta store.
//!
//! `driver` owns the machine and carries out its effects. `listing` supplies the nodes of the layout and their
//! addresses. `keeper` stores the facts that must survive a restart.

mod driver;
mod keeper;
mod listing;

pub use keeper::forget_known_peers;

use std::sync::Arc;

use crate::gossip::Dependencies;
use crate::peering::Peering;

/// Starts gossip. A second call does nothing.
pub fn start(peering: &Arc<Peering>, dependencies: Dependencies) {
    let Some(inbox) = peering.gossip.inbox.lock().take() else { return };
    let (keeper, kept) = keeper::channel(&dependencies.meta);
    let (meta, zone) = (dependencies.meta.clone(), dependencies.zone.clone());
    let listing = listing::run(Arc::clone(peering), dependencies.carrier.clone(), zone);
    peering.tasks.run("gossip roster", listing);
    peering.tasks.run("gossip", driver::run(Arc::clone(peering), dependencies, inbox, keeper));
    peering.tasks.run("gossip notes", keeper::run(meta, kept));
}
