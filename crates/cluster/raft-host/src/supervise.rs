//! The task of a shard on this node: it begins a replica when the layout asks for one, runs it, and removes it afterwards.

use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use slipring_model::bucket::EngineKind::Disk;
use slipring_model::{Error, Mutant, Room};
use slipring_raft::{Vote, Voters};
use slipring_replica::{View, Waiter, is_damage};
use slipring_storage::RecordSpace;
use slipring_tasks::{block_in_place, let_others_run, lock, warn_limited};
use tokio::sync::oneshot;

use crate::generations::{Note, Stage};
use crate::poll;
use crate::queues::{Event, ROUND_SPACING};
use crate::replica::{Replica, ReplicaContext, Stepped, SyncKind, salvage_entries};
use crate::shard::{Report, Shard, Slot};
use crate::store::{Applied, Census, State, Store};

/// The rest after a failure.
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// The followers of a busy shard may learn of its last commit so much later, which saves a message to each for every entry.
const NOTICE_PAUSE: Duration = Duration::from_millis(5);

/// Supervises the shard until its bucket is deleted and its records are gone.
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
    let is_wanted = is_wanted(shard, &view);
    let is_active = note.is_some_and(|note| note.stage == Stage::Active);
    *shard.report.lock() = if is_wanted || is_active { Report::Closed } else { Report::Absent };
    match note {
        _ if view.layout.has_deleted(id.bucket) => {
            if note.is_some() {
                remove_records(shard).await?;
                host.generations.set(id, None)?;
            }
            return Ok(false);
        }
        Some(Note { generation, .. }) if is_active && view.bucket(id.bucket).is_some() => {
            // A view has all buckets. If each shard kept one, memory would grow with the square of their number.
            drop(view);
            live(shard, generation).await?;
        }
        _ if is_wanted => begin(shard, &view, note).await?,
        Some(Note { generation, stage: Stage::Ended }) => {
            if remove_records(shard).await? {
                host.generations.set(id, Some(Note { generation, stage: Stage::Removed }))?;
            }
        }
        _ => {
            drop(view);
            return Ok(epochs.changed().await.is_ok());
        }
    }
    Ok(true)
}

/// Whether the layout gives this node a replica.
fn is_wanted(shard: &Shard, view: &View) -> bool {
    let holders = view.layout.shard_holders(shard.id.bucket, shard.id.number);
    holders.is_some_and(|holders| holders.of(shard.host.local.me).is_some())
}

/// Begins the next generation. Records of an earlier one stay until pages replace them.
async fn begin(shard: &Shard, view: &View, last: Option<Note>) -> Result<(), Error> {
    let (local, id, store) = (&shard.host.local, shard.id, Store(shard.id));
    if !local.peering.may_serve() {
        // The notes may be those of an older copy of the data directory.
        tokio::time::sleep(RETRY_AFTER / 10).await;
        return Ok(());
    }
    let founders = view.layout.founders(id.bucket, id.number);
    let is_founding = last.is_none() && founders.contains(&local.me);
    let generation = last.map_or(u64::from(!is_founding), |last| {
        last.generation + u64::from(!Mutant::ReuseRaftId.is_planted())
    });
    let mut batch = store.batch();
    if last.is_some() {
        if let Some(ctx) = ReplicaContext::of(shard, view) {
            batch.gap(block_in_place(|| salvage_entries(store, local.stores.disk.as_ref(), ctx.bucket))?);
        }
        // Without its log, the changes of the last generation must be on disk.
        local.stores.checkpoint().await?;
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
    sync(shard, SyncKind::Marked).await.map_err(|_| not_synced())?;
    shard.host.generations.set(id, Some(Note { generation, stage: Stage::Active }))
}

/// Opens the replica, and runs it until it fails or the group does not need it any more.
async fn live(shard: &Shard, generation: u64) -> Result<(), Error> {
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
    match block_in_place(|| open(shard, generation)) {
        Err(error) if is_damage(&error) => {
            tracing::error!(shard = %id, %error, "a replica has lost its log, and joins its group under a new id; check the disk");
            host.metrics.lost_logs.inc();
            return end();
        }
        opened => opened?,
    }
    let served = {
        let mut serving = std::pin::pin!(serve(shard));
        tokio::select! {
            biased;
            served = &mut serving => served,
            () = poll::run(shard) => serving.await,
        }
    };
    shard.queues.lock().events = None;
    let replica = lock(&shard.slot).replica.take();
    replica.into_iter().for_each(|replica| replica.close(shard, &host.local.view()));
    served.and_then(|()| end())
}

fn open(shard: &Shard, generation: u64) -> Result<(), Error> {
    let (mut slot, view) = (shard.slot.lock(), shard.host.local.view());
    let ctx = ReplicaContext::of(shard, &view).ok_or_else(|| Error::unavailable("the bucket was deleted"))?;
    slot.replica = Some(Replica::open(&ctx, generation)?);
    publish(shard, &mut slot);
    Ok(())
}

async fn serve(shard: &Shard) -> Result<(), Error> {
    let (mut syncing, mut is_synced) = (None, false);
    let mut notice_pause = None;
    let mut spacing = None;
    while let Some(Stepped { sync: kind, has_more, are_notices_paused, awaits_spacing }) =
        step(shard, is_synced)?
    {
        if awaits_spacing && spacing.is_none() {
            spacing = Some(Box::pin(tokio::time::sleep(ROUND_SPACING)));
        }
        if are_notices_paused && notice_pause.is_none() {
            notice_pause = Some(Box::pin(tokio::time::sleep(NOTICE_PAUSE)));
        }
        if let Some(kind) = kind {
            syncing = Some(sync(shard, kind));
        }
        if has_more {
            shard.wake_replica.notify_one();
            tokio::task::yield_now().await;
        }
        is_synced = tokio::select! {
            biased;
            Some(synced) = OptionFuture::from(syncing.as_mut()) => synced.map(|()| true).map_err(|_| not_synced())?,
            Some(()) = OptionFuture::from(notice_pause.as_mut()) => {
                notice_pause = None;
                shard.post(Event::NoticePauseEnded);
                false
            }
            Some(()) = OptionFuture::from(spacing.as_mut()) => {
                spacing = None;
                false
            }
            () = shard.wake_replica.notified() => false,
        };
        if is_synced {
            syncing = None;
        } else {
            // The connections that are ready now add their jobs to the same proposal.
            let_others_run().await;
        }
    }
    Ok(())
}

/// Returns `None` if the replica must end.
fn step(shard: &Shard, is_synced: bool) -> Result<Option<Stepped>, Error> {
    let (mut slot, view) = (lock(&shard.slot), shard.host.local.view());
    let (Some(replica), Some(ctx)) = (&mut slot.replica, ReplicaContext::of(shard, &view)) else {
        return Ok(None);
    };
    let Some(holders) = view.layout.shard_holders(shard.id.bucket, shard.id.number) else { return Ok(None) };
    // A move ends only after the group has its target as voters. Voters that are newer than the layout show a later move.
    let is_left = holders.next.is_none() && holders.of(ctx.local.me).is_none();
    if is_left && replica.raft.log().voters().epoch <= view.epoch() {
        return Ok(None);
    }
    let stepped = replica.step(&ctx, is_synced);
    replica.end_long_run(&ctx);
    let stepped = stepped?;
    publish(shard, &mut slot);
    Ok(Some(stepped))
}

fn publish(shard: &Shard, slot: &mut Slot) {
    let Some(replica) = &slot.replica else { return };
    let (raft, (applied, totals)) = (&replica.raft, replica.raft.applied());
    slot.is_readable = replica.is_readable();
    // An entry that is not applied was not acknowledged, unless it is from before the start.
    let is_current = slot.is_only_copy || applied == raft.log().last();
    slot.is_only_copy = slot.is_readable && is_current && raft.is_only_voter();
    *shard.report.lock() = replica.report();
    shard
        .revision
        .send_if_modified(|revision| std::mem::replace(revision, totals.revision) != totals.revision);
}

fn sync(shard: &Shard, kind: SyncKind) -> oneshot::Receiver<()> {
    let (done, synced) = oneshot::channel();
    shard.host.local.stores.syncer.wait(match kind {
        SyncKind::Plain => Waiter::Client(done),
        SyncKind::Marked => Waiter::Marked(done),
    });
    synced
}

fn not_synced() -> Error {
    Error::unavailable("the log could not be forced to disk")
}

/// Removes the log and the records of an ended replica. Returns `false` if the layout wants a new one first.
async fn remove_records(shard: &Shard) -> Result<bool, Error> {
    let (local, id) = (&shard.host.local, shard.id);
    *lock(&shard.slot) = Slot::default();
    let goes_on = || !is_wanted(shard, &local.view());
    local.stores.remove_range(Disk, Store(id).places(), goes_on).await?;
    for space in RecordSpace::ALL {
        local.stores.remove_range(Disk, (space.id_in(id.bucket), id.range()), goes_on).await?;
    }
    if !goes_on() {
        return Ok(false);
    }
    if let Some(known) = local.view().bucket(id.bucket) {
        // This drops the notes of damage.
        known.bucket.shard().replace_range(id.range(), &[], &[])?;
        known.bucket.recount_within(&id.range());
        known.bucket.publish_totals(*id.range().start(), None);
    }
    // A sync would leave out the records that entries have removed.
    local.stores.checkpoint().await.map(|()| true)
}
