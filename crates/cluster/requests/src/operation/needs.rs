//! The keys and members that a transaction on collections needs in a quorum bucket.

use slipring_replica::transaction::Uses;
use slipring_service::Rules;
use slipring_service::keyspace::Indexer;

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
        let (first, rest) = steps.split_first()?;
        let mut keys = first.key_uses();
        for step in rest {
            keys.extend(step.key_uses());
        }
        let mut uses = Uses::new(keys);
        for step in steps {
            uses.add_header(step.key().clone());
        }
        Some(Self { uses, indexer, rules })
    }
}
