//! Adds the audit logs to a node, and runs their workers on the leader of their bucket.

use std::sync::{Arc, Weak};

use futures::future::join3;
use slipring_federation::{Witness, Witnesses};
use slipring_logstore::LOG_STORE;
use slipring_node::{Builder, Internals};
use slipring_tasks::coarse_sleep;

use crate::limits::INTERVAL;
use crate::logs::Logs;
use crate::{bucket_log, cluster_log, cosigning};

/// Adds the service and the workers to a node. They send and store nothing until the first use of a log.
///
/// The node is a witness only if the federation was installed before.
#[must_use]
pub fn install(builder: Builder) -> Builder {
    builder.internal(&LOG_STORE).on_start(|node| {
        let logs = Logs::new(node);
        Internals::of(node).add_application(&logs);
        if let Some(witnesses) = Witnesses::of(node) {
            witnesses.answer_with(Arc::downgrade(&logs) as Weak<dyn Witness>);
        }
        node.run_worker("audit logs", work(logs));
    })
}

async fn work(logs: Arc<Logs>) {
    let store = &*logs.store;
    loop {
        coarse_sleep(INTERVAL).await;
        let Some(lead) = store.lead() else { continue };
        let store = &store.bound_to(lead.0);
        // The memory of the workers belongs to one term, because another term may follow a forced recovery.
        let term_ends = async {
            while store.lead() == Some(lead) {
                coarse_sleep(INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = term_ends => {}
            _ = join3(cluster_log::follow(store), bucket_log::follow(store), cosigning::collect(store)) => {}
        }
    }
}
