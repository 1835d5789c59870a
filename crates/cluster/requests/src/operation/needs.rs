//! The keys and members that a transaction on collections needs in a quorum bucket.

use bytes::Bytes;
use slipring_model::record_name;
use slipring_replica::transaction::Uses;
use slipring_service::Rules;
use slipring_service::keyspace::{Indexer, KeyUse, Members};

use crate::operation::Operation;

/// The needs of a transaction that runs on a keyspace.
pub(crate) struct OnDemand {
    pub(crate) uses: Uses,
    pub(crate) indexer: Indexer,
    pub(crate) rules: &'static dyn Rules,
}

impl OnDemand {
    /// Those of some requests, if they are of that kind.
    pub(crate) fn of(steps: &[Box<dyn Operation>]) -> Option<Self> {
        let (indexer, rules) = steps.iter().find_map(|step| step.indexer())?;
        let mut uses = Uses::default();
        uses.names.extend(steps.iter().map(|step| step.key().clone()));
        for KeyUse { key, members } in steps.iter().flat_map(|step| step.key_uses()) {
            let header = Bytes::from(record_name::of_key(&key).into_owned());
            match &members {
                Members::All => drop(uses.whole.insert(header.clone())),
                Members::Removed(_) => drop(uses.shrinking.insert(header.clone())),
                Members::Named(_) => {}
            }
            if let Members::Named(subkeys) | Members::Removed(subkeys) = members {
                uses.names.extend(subkeys.iter().map(|subkey| record_name::of_cell(&header, subkey).into()));
            }
            uses.names.insert(header);
        }
        Some(Self { uses, indexer, rules })
    }
}
