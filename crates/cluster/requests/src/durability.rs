//! Completes the requests that wait for the disk, and handles a failure of the disk.

use std::sync::Arc;
use std::time::Duration;

use slipring_model::{Error, ErrorKind, NodeId};
use slipring_replica::stored;
use slipring_replication::WriteInput;
use slipring_wire::Reply;

use crate::requests::Requests;

/// Syncs as soon as a client waits, and at least once per interval while there are new writes.
pub(crate) async fn sync(requests: Arc<Requests>, interval: Duration) {
    let stores = &requests.local.stores;
    loop {
        let synced = stores.syncer.next(&stores.disk, interval).await;
        match synced.result {
            Ok(()) => {
                for (from, id) in synced.requests {
                    match from == requests.local.me {
                        true => requests.drive_write(id, WriteInput::Persisted),
                        false => requests.local.peering.answer(from, id, Reply::Stored),
                    }
                }
            }
            Err(error) => sync_failed(&requests, synced.requests, &error),
        }
    }
}

/// Handles a disk that accepts no more writes.
///
/// If the disk is full or the process has too many open files, the node waits and still serves reads. After any other
/// failure, the node ends if there are other members, and leaves the writes to them. If there are none, it continues,
/// so that its data can still be read.
fn sync_failed(requests: &Arc<Requests>, waiting: Vec<(NodeId, u64)>, error: &slipring_storage::Error) {
    let reason = format!("the disk did not accept a write: {error}");
    let local = &requests.local;
    if !error.passes() && local.view().layout.nodes().len() > 1 {
        return local.peering.tasks.fail(reason);
    }
    // The applied writes are synced once there is room.
    local.stores.syncer.mark_dirty();
    if !error.was_not_tried() {
        tracing::error!(%reason, "writes are refused from now on; reads go on");
    }
    for (from, id) in waiting {
        if from != local.me {
            local.peering.answer(from, id, stored(error.clone()).into());
            continue;
        }
        match requests.split_write(id) {
            Some(rows) => rows.iter().for_each(|row| give_up(requests, row.id, &reason)),
            None => give_up(requests, id, &reason),
        }
    }
}

/// Ends a write that this node coordinates, because its sync has failed.
fn give_up(requests: &Arc<Requests>, id: u64, reason: &str) {
    if let Some(batch) = requests.with_write(id, |write, _| write.batch.take()).flatten() {
        let message = format!("{reason}; this write may be kept or lost");
        requests.answer(batch, Err(Error::new(ErrorKind::OutcomeUnknown, message)));
    }
    requests.drive_write(id, WriteInput::DeadlinePassed);
}
