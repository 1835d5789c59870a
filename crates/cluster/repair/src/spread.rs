//! Stores many cells on a write quorum of their replicas: those of another cluster, and those of a restore.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use slipring_model::{BucketId, Error, ErrorKind, NodeId, Position, limits};
use slipring_replica::{Refusal, View, Writer};
use slipring_requests::{HintSink, LocalNode};
use slipring_wire::{Ack, Packed, Reply, Request, StoreMany};
use tokio::sync::oneshot;

use crate::anti_entropy::unknown_bucket;
use crate::hints::Hints;

/// Sends cells to their replicas. Returns the number of those that no write quorum has stored.
///
/// # Errors
/// A replica has a later layout, so the cells must be read again.
pub(crate) async fn spread(
    (local, hints): (&LocalNode, &Arc<Hints>),
    view: &View,
    bucket: BucketId,
    records: Vec<(Bytes, Bytes)>,
) -> Result<u64, Error> {
    let (mut quorums, mut shares) = (Vec::new(), BTreeMap::<NodeId, Vec<usize>>::new());
    for (index, (name, _)) in records.iter().enumerate() {
        if name.len() > limits::RECORD_NAME_BYTES_MAX {
            return Err(Error::new(ErrorKind::Invalid, "a key is too long; nothing was stored"));
        }
        let (_, place) = view.place(bucket, Position::of(name)).ok_or_else(unknown_bucket)?;
        place.members().for_each(|node| shares.entry(node).or_default().push(index));
        quorums.push((place.write_quorums(None), Vec::new()));
    }
    let (records, mut answers) = (Arc::new(records), FuturesUnordered::new());
    for (node, share) in shares {
        for some in share.chunks(limits::BATCH_REQUESTS_MAX) {
            let (tasks, local, hints, (done, answer)) =
                (&local.peering.tasks, local.clone(), Arc::clone(hints), oneshot::channel());
            let (records, some, epoch) = (Arc::clone(&records), some.to_vec(), view.epoch());
            answers.push(answer);
            // A slow replica delays no answer, and still gets its hints.
            tasks.spawn("cells for a replica", async move {
                let rows: Vec<_> = some.iter().filter_map(|index| records.get(*index)).collect();
                let acks = store_on((&local, &hints), node, (bucket, epoch), &rows).await;
                drop(done.send((node, some.into_iter().zip(acks).collect::<Vec<_>>())));
            });
        }
    }
    let is_met = |(quorums, stored): &(slipring_replication::Quorums, Vec<NodeId>)| {
        quorums.is_met(|node| stored.contains(&node))
    };
    let mut is_stale = false;
    while !quorums.iter().all(is_met)
        && let Some(answer) = answers.next().await
    {
        let Ok((node, acks)) = answer else { continue };
        for (index, ack) in acks {
            is_stale |= matches!(ack, Ack::Again { .. });
            quorums
                .get_mut(index)
                .into_iter()
                .for_each(|(_, stored)| stored.extend((ack == Ack::Stored).then_some(node)));
        }
    }
    match quorums.iter().filter(|record| !is_met(record)).count() as u64 {
        1.. if is_stale => Err(Error::unavailable("the layout has changed; try again")),
        failed => Ok(failed),
    }
}

/// Merges cells on one replica, and keeps hints for those that it has not stored.
pub(crate) async fn store_on(
    (local, hints): (&LocalNode, &Hints),
    node: NodeId,
    (bucket, epoch): (BucketId, u64),
    rows: &[&(Bytes, Bytes)],
) -> Vec<Ack> {
    if node == local.me {
        return store_on_self(local, (bucket, epoch), rows)
            .await
            .unwrap_or_else(|_| vec![Ack::Failed; rows.len()]);
    }
    let cells = Packed::of(rows.iter().map(|(name, cell)| [&name[..], &cell[..]]));
    let request = Request::StoreMany(StoreMany { bucket, epoch, is_overwrite: false, cells });
    let acks = match local.peering.request(node, request, local.timeouts.request * 2).await {
        Some(Reply::Stored) => vec![Ack::Stored; rows.len()],
        Some(Reply::Acks(acks)) if acks.len() == rows.len() => acks,
        _ => vec![Ack::Failed; rows.len()],
    };
    let view = local.view();
    for ((name, _), _) in rows.iter().zip(&acks).filter(|(_, ack)| **ack != Ack::Stored) {
        // A hint needs a copy. Exchanges bring the other cells.
        if view.place(bucket, Position::of(name)).is_some_and(|(_, place)| place.mine.is_some()) {
            hints.keep(node, bucket, name);
        }
    }
    acks
}

async fn store_on_self(
    local: &LocalNode,
    (bucket, epoch): (BucketId, u64),
    rows: &[&(Bytes, Bytes)],
) -> Result<Vec<Ack>, Error> {
    let bucket = Arc::clone(&local.view().bucket(bucket).ok_or_else(unknown_bucket)?.bucket);
    let rows = rows.iter().map(|(name, cell)| (Position::of(name), (name, cell)));
    let merged = Writer::change_all(bucket.quorum(), rows, |writer, at, (name, cell)| {
        writer.merge(at, name, cell, epoch)
    });
    local.stores.syncer.mark_dirty();
    local.stores.durable(&bucket).await?;
    let ack = |merged| match merged {
        Ok(_) => Ack::Stored,
        Err(Refusal::Stale) => Ack::Again { epoch },
        Err(Refusal::Failed(_)) => {
            local.stores.note_refusal();
            Ack::Failed
        }
    };
    Ok(merged.into_iter().map(ack).collect())
}
