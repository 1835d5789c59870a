//! Events of keys: the coordinator of a request collects them, and publishes them before it answers the client.
//!
//! So each change is published once, after enough replicas have acknowledged it.

use bytes::Bytes;
use slipring_model::{BucketId, EventClass, KeyEvents, record_name};
use slipring_service::{Cells, KeyEvent, Service};

/// Publishes events to the clients of the cluster.
pub trait EventSink: Send + Sync {
    /// Publishes an event if it is among the selected ones, without waiting. Nothing is stored.
    fn happened(&self, selected: KeyEvents, database: u32, event: &KeyEvent);
}

/// Events with their buckets.
pub(crate) type Events = Vec<(BucketId, KeyEvent)>;

/// The events of a request that has run. `cells` has its changes. `name` is that of the header of its key.
pub(crate) fn events_of<S: Service>(
    service: &S,
    (bucket, name): (BucketId, &Bytes),
    run: (&S::Request, &S::Response),
    cells: &mut Cells<'_>,
) -> Events {
    let key = Bytes::copy_from_slice(&record_name::key_of(name));
    // Otherwise, the removal of the expired value reports it.
    let has_replaced_expired = cells.change().is_some() && cells.has_just_expired();
    let expired = KeyEvent { key: key.clone(), class: EventClass::Expired, name: "expired" };
    let expired = has_replaced_expired.then_some(expired);
    expired.into_iter().chain(service.events(&key, run, cells)).map(|event| (bucket, event)).collect()
}
