//! Each node tells the catalogs its pins, and renews their leases.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use slipring_catalog::{Id, Request};
use slipring_model::BucketId;
use slipring_tasks::join_all;
use tokio::time::{Instant, sleep, timeout};

use crate::catalog::Records;
use crate::host::BlobHost;
use crate::limits::{SHORT_PATIENCE, TICK};
use crate::metrics::Incident;

/// The pins of a node that has died end after this time.
const LEASE_MS: u64 = 60_000;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);

/// The last request to the catalog of one bucket.
#[derive(Default)]
struct Lease {
    streams: Vec<Id>,
    /// The time at which it must be repeated.
    due: Option<Instant>,
}

pub(crate) async fn run(host: Arc<BlobHost>) {
    let holder = Id(host.node.random());
    let mut leases = BTreeMap::<BucketId, Lease>::new();
    for sequence in 0..=u64::MAX {
        sleep(TICK).await;
        let buckets = host.buckets().into_iter();
        leases = buckets.map(|(bucket, _)| (bucket, leases.remove(&bucket).unwrap_or_default())).collect();
        let mut renewals = Vec::new();
        for (bucket, lease) in &mut leases {
            let streams = host.pins.lasting(*bucket);
            if streams != lease.streams || lease.due.is_some_and(|due| due <= Instant::now()) {
                lease.streams = streams;
                renewals.push(lease.renew(
                    Records { host: Arc::clone(&host), bucket: *bucket },
                    holder,
                    sequence,
                ));
            }
        }
        join_all(renewals).await;
    }
}

impl Lease {
    async fn renew(&mut self, records: Records, holder: Id, sequence: u64) {
        let began = Instant::now();
        let request = Request::Pin { holder, sequence, streams: self.streams.clone(), for_ms: LEASE_MS };
        // A bucket without a majority must not delay the pins in other buckets beyond the grace period.
        self.due = match timeout(SHORT_PATIENCE, records.ask(request)).await {
            Ok(Ok(_)) if self.streams.is_empty() => None,
            Ok(Ok(_)) => Some(began + RENEWAL_INTERVAL),
            failed => {
                Incident::BackgroundTask.note(format_args!("pins of downloads: {failed:?}"));
                Some(began)
            }
        };
    }
}
