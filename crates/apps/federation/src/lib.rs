//! A federation: independent clusters with links between them, and names that are unique over all of them.
//!
//! Reading order:
//! - `roster` lists the clusters, and `state` is the document of one cluster. `store` keeps it beside the cluster's votes.
//! - `passport` proves the cluster of a node, and `greeting` checks it. `remote` keeps a link to each other cluster.
//! - `vote_queues` carry questions to clusters in batches, and `proposals` runs the machine that decides one name.
//! - `names`, `listing` and `membership` serve clients and operators. `session` answers other clusters.
//! - `formation` starts a node that knows only its region and one peer, and `placement` is the answer of that peer.
//! - `upkeep` has the background work, `catch_up` learns and compares names, and `sweep` ends a change of the members.
//! - `data_links` carries the questions of global buckets, which the node asks and answers itself. `witness` does so for audit logs.

mod catch_up;
mod data_links;
mod federation;
mod formation;
mod greeting;
mod install;
mod invitation;
mod joining;
mod limits;
mod listing;
mod log;
mod membership;
mod message;
mod metrics;
mod names;
mod passport;
mod placement;
mod proposals;
mod redemption;
mod redis;
mod remote;
mod roster;
mod session;
mod state;
mod status;
mod store;
mod sweep;
mod upkeep;
mod vote_queues;
mod witness;

pub use federation::{Federation, Witness};
pub use formation::start_federated;
pub use install::{federation_of, install};
pub use limits::{CLUSTERS_MAX, LIST_NAMES_DEFAULT, LIST_NAMES_MAX, VALUE_BYTES_MAX};
pub use listing::{Listed, Listing};
pub use names::{Inspection, Names, Owner, Put, Reading};
pub use roster::{RemoteNode, check_region};
pub use status::{ClusterStatus, FederationStatus, Lag};
pub use store::BUCKET;
pub use witness::Witnesses;
