//! The task of a shard on this node: it begins a replica when the layout asks for one, lends it to the driver, and removes it afterwards.

use std::sync::Arc;
use std::time::Duration;

use slipring_model::bucket::EngineKind::Disk;
use slipring_model::{Error, Room, planted};
use slipring_raft::{Vote, Voters};
use slipring_replica::{ShardTable, View, Waiter, is_damage};
use slipring_storage::RecordSpace;
use slipring_tasks::{block_in_place, lock, warn_limited};
use tokio::sync::oneshot;

use crate::generations::{Note, Stage};
use crate::message::ShardId;
use crate::poll;
use crate::replica::{Inheritance, Replica, ReplicaContext, salvage_entries};
use crate::shard::{Report, Shard, Slot};
use crate::store::{Applied, Census, State};
use crate::sync::not_synced;

/// The backoff after a failure.
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// Supervises the shard until it has retired, or until its bucket is deleted and its records are gone.
pub(crate) async fn run(shard: Arc<Shard>) {
    loop {
        match supervise(&shard).await {
            Ok(true) => {}
            Ok(false) => return,
            Err(error) => {
                warn_limited!(shard = %shard.id, %error, "a replica of a shard cannot work, and tries again");
                tokio::time::sleep(RETRY_AFTER).await;
            }
        }
    }
}

/// Does the next thing that is due. Returns `false` if nothing will ever be.
async fn supervise(shard: &Shard) -> Result<bool, Error> {
    let (host, id) = (&shard.host, shard.id);
    let mut epochs = host.local.routing.epochs();
    let (view, note) = (host.local.view(), host.generations.get(id));
    let mut parent = shard.lineage.parent.clone();
    let succession = parent.borrow_and_update().clone();
    let shards = view.bucket(id.bucket).and_then(|known| known.shards);
    let may_begin = succession.has_let_go() && shards >= Some(id.of);
    let is_wanted = may_begin && shards == Some(id.of) && is_wanted(shard, &view);
    let is_active = note.is_some_and(|note| note.stage == Stage::Active);
    *shard.report.lock() = if is_wanted || is_active { Report::Closed } else { Report::Absent };
    let inheritance =
        succession.inheritance.filter(|_| may_begin && note.is_none() && !id.is_outlived(&view));
    if may_begin && inheritance.is_none() {
        shard.queues.lock().events = None;
    }
    match host.generations.get_or_inherit(id) {
        _ if view.layout.has_deleted(id.bucket) => {
            if note.is_some() {
                remove_records(shard).await?;
                host.generations.set(id, None)?;
            }
            return Ok(false);
        }
        _ if let Some(inheritance) = inheritance => {
            drop(view);
            inherit(shard, &inheritance).await?;
        }
        Some(Note { generation, .. }) if is_active && may_begin => {
            // A view has all buckets. If each shard kept one, memory would grow with the square of their number.
            drop(view);
            live(shard, generation, None).await?;
        }
        _ if may_begin && succession.is_retired && id.is_outgrown(&view) => {
            return retire(shard, &view, note).await.map(|()| false);
        }
        last if is_wanted => begin(shard, &view, last).await?,
        Some(Note { generation, stage: Stage::Ended }) if may_begin && !id.is_outgrown(&view) => {
            if remove_records(shard).await? {
                host.generations.set(id, Some(Note { generation, stage: Stage::Removed }))?;
            }
        }
        _ => {
            drop(view);
            return Ok(tokio::select! {
                biased;
                changed = epochs.changed() => changed.is_ok(),
                Ok(()) = parent.changed() => true,
            });
        }
    }
    Ok(true)
}

/// Whether the layout gives this node a replica.
fn is_wanted(shard: &Shard, view: &View) -> bool {
    let holders = shard.id.holders(&view.layout);
    holders.is_some_and(|holders| holders.of(shard.host.local.me).is_some())
}

/// Begins the next generation. Records of an earlier generation stay until fetched pages replace them.
async fn begin(shard: &Shard, view: &View, last: Option<Note>) -> Result<(), Error> {
    let (local, id, store) = (&shard.host.local, shard.id, shard.store);
    if !local.peering.may_serve() {
        // The notes may be those of an older copy of the data directory.
        tokio::time::sleep(RETRY_AFTER / 10).await;
        return Ok(());
    }
    let founders = if store.splits == 0 { view.layout.founders(id.bucket, id.number) } else { &[] };
    let is_founding = last.is_none() && founders.contains(&local.me);
    let generation = last.map_or(u64::from(!is_founding), |last| {
        // Planted bug: a replica that has lost its log votes under its old id.
        last.generation + u64::from(!planted("ReuseRaftId"))
    });
    let mut batch = store.batch();
    if last.is_some() {
        if let Some(ctx) = ReplicaContext::of(shard, view) {
            batch.gap(block_in_place(|| salvage_entries(store, local.stores.disk.as_ref(), ctx.bucket))?);
        }
        // Without its log, the changes of the last generation must be on disk.
        local.stores.make_durable().await?;
        local.stores.remove_range(Disk, store.places(), || true).await?;
    }
    let missing = (!is_founding).then(|| id.range());
    batch.state(&State {
        generation,
        vote: Vote::default(),
        voters: Voters::founding(founders),
        missing,
        whole_at: 0,
    });
    let census =
        if is_founding { Census { totals: Some((0, 0)), unmigrated: None } } else { Census::unknown(id) };
    batch.applied(&Applied::default(), &census);
    batch.apply(local.stores.disk.as_ref())?;
    sync(shard).await?;
    shard.host.generations.set(id, Some(Note { generation, stage: Stage::Active }))
}

/// Begins the replica of a half where its parent's replica has ended, and runs it.
async fn inherit(shard: &Shard, inheritance: &Inheritance) -> Result<(), Error> {
    let (local, generation) = (&shard.host.local, inheritance.generation);
    if !local.peering.may_serve() {
        tokio::time::sleep(RETRY_AFTER / 10).await;
        return Ok(());
    }
    let disk = local.stores.disk.as_ref();
    inheritance.first_records(shard.store).apply(disk)?;
    sync(shard).await?;
    shard.host.generations.set(shard.id, Some(Note { generation, stage: Stage::Active }))?;
    live(shard, generation, Some(inheritance)).await
}

/// Removes the log of a shard that has no running replica, and whose bucket has more shards now. The records stay for its halves.
async fn retire(shard: &Shard, view: &View, note: Option<Note>) -> Result<(), Error> {
    let (local, generations) = (&shard.host.local, &shard.host.generations);
    if let Some(Note { generation, stage }) = note.filter(|note| note.stage != Stage::Removed) {
        if stage == Stage::Ended && !shard.lineage.has_split() {
            // Its log may be lost. Halves that have begun before the last start would miss its unflushed entries.
            end_descendants(shard)?;
            if let Some(ctx) = ReplicaContext::of(shard, view) {
                block_in_place(|| salvage_entries(shard.store, local.stores.disk.as_ref(), ctx.bucket))?;
            }
        }
        if stage == Stage::Ended {
            local.stores.make_durable().await?;
            generations.set(shard.id, Some(Note { generation, stage: Stage::Retired }))?;
        }
        local.stores.remove_range(Disk, shard.store.places(), || true).await?;
        local.stores.make_durable().await?;
        generations.set(shard.id, Some(Note { generation, stage: Stage::Removed }))?;
    }
    shard.lineage.own.send_modify(|own| own.is_retired = true);
    Ok(())
}

fn end_descendants(shard: &Shard) -> Result<(), Error> {
    let generations = &shard.host.generations;
    let is_descendant = |id: &ShardId| {
        id.bucket == shard.id.bucket && id.of > shard.id.of && shard.id.range().contains(id.range().start())
    };
    for id in generations.shards().into_iter().filter(is_descendant) {
        if let Some(note) = generations.get(id).filter(|note| note.stage == Stage::Active) {
            generations.set(id, Some(Note { stage: Stage::Ended, ..note }))?;
        }
    }
    Ok(())
}

/// Opens the replica, and runs it until it fails or the group does not need it any more. Only its first run has an `inheritance`.
async fn live(shard: &Shard, generation: u64, inheritance: Option<&Inheritance>) -> Result<(), Error> {
    let (host, id) = (&shard.host, shard.id);
    let end = || {
        *lock(&shard.slot) = Slot::default();
        host.generations.set(id, Some(Note { generation, stage: Stage::Ended }))
    };
    // The write that has failed may still appear when the engine opens its files again.
    let has_run = lock(&shard.slot).is_readable;
    if has_run && host.local.stores.disk.room(0) == Room::Spent || host.local.stores.disk.batches().is_none()
    {
        return Err(Error::unavailable("the disk takes no writes"));
    }
    let table =
        host.local.view().bucket(id.bucket).map(|known| Arc::clone(known.bucket.table(*id.range().start())));
    let table = table.ok_or_else(bucket_deleted)?;
    let mut run = match block_in_place(|| open(shard, generation, inheritance)) {
        Ok(run) => run,
        Err(error) => {
            empty_table(shard, &table).await;
            if !is_damage(&error) {
                return Err(error);
            }
            tracing::error!(shard = %id, %error, "a replica has lost its log, and joins its group under a new id; check the disk");
            host.metrics.lost_logs.inc();
            return end();
        }
    };
    shard.wake_replica();
    let ended = tokio::select! {
        biased;
        ended = &mut run => ended,
        () = poll::run(shard) => run.await,
    };
    let served = ended.expect("only this task empties the slot");
    shard.queues.lock().events = None;
    let replica = lock(&shard.slot).replica.take();
    replica.into_iter().for_each(|replica| replica.close(shard, &host.local.view()));
    empty_table(shard, &table).await;
    served?;
    if !id.is_outlived(&host.local.view()) {
        return end();
    }
    *lock(&shard.slot) = Slot::default();
    // The halves rely on the parent's changes, which a restart could no longer replay.
    host.local.stores.make_durable().await?;
    host.generations.set(id, Some(Note { generation, stage: Stage::Retired }))
}

/// Gives the engine all that a closed replica has applied. The next replica, and the removal of the records, know only the engine.
async fn empty_table(shard: &Shard, table: &ShardTable) {
    while let Err(error) = block_in_place(|| table.checkpoint()) {
        warn_limited!(shard = %shard.id, %error, "a closed replica cannot store its last changes, and tries again");
        tokio::time::sleep(RETRY_AFTER).await;
    }
}

fn bucket_deleted() -> Error {
    Error::unavailable("the bucket was deleted")
}

fn open(
    shard: &Shard,
    generation: u64,
    inheritance: Option<&Inheritance>,
) -> Result<oneshot::Receiver<Result<(), Error>>, Error> {
    let (mut slot, view) = (shard.slot.lock(), shard.host.local.view());
    let ctx = ReplicaContext::of(shard, &view).ok_or_else(bucket_deleted)?;
    let run = slot.begin_run(Replica::open(&ctx, generation, inheritance)?, view.epoch());
    slot.publish(shard);
    Ok(run)
}

/// Forces the first records of a log to disk. They must never pass for a torn write.
async fn sync(shard: &Shard) -> Result<(), Error> {
    let (done, synced) = oneshot::channel();
    shard.host.local.stores.syncer.wait(Waiter::Marked(done));
    synced.await.map_err(|_| not_synced())
}

/// Removes the log and the records of an ended replica. Returns `false` if the layout first asks for a new replica or splits the shard.
async fn remove_records(shard: &Shard) -> Result<bool, Error> {
    let (local, id) = (&shard.host.local, shard.id);
    *lock(&shard.slot) = Slot::default();
    // After a split, a half that this node should have needs no removal, and the other one does its own.
    let goes_on = || {
        let view = local.view();
        !is_wanted(shard, &view) && !id.is_outgrown(&view)
    };
    let log = if local.view().layout.has_deleted(id.bucket) {
        shard.store.all_places()
    } else {
        shard.store.places()
    };
    local.stores.remove_range(Disk, log, goes_on).await?;
    for space in RecordSpace::ALL {
        local.stores.remove_range(Disk, (space.id_in(id.bucket), id.range()), goes_on).await?;
    }
    if !goes_on() {
        return Ok(false);
    }
    if let Some(known) = local.view().bucket(id.bucket) {
        // This drops the notes of damage.
        known.bucket.open_shard(id.number, id.of)?;
        known.bucket.shard().replace_range(id.range(), &[], &[])?;
        known.bucket.recount_within(&id.range());
        known.bucket.publish_totals(*id.range().start(), None);
    }
    // A sync would leave out the records that entries have removed.
    local.stores.make_durable().await.map(|()| true)
}
