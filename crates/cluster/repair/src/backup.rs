//! The part of a quorum bucket's replica in backups and restores, and the choice of that replica.
//!
//! Invariant: a page has every write that was acknowledged before its question. The replica first exchanges with so many others
//! that each write quorum has one of them.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use slipring_model::{BucketId, Error, ErrorKind, NodeId, Position, limits, planted};
use slipring_replica::{BucketView, CellAddress, Class, PIECE_RECORDS, Place, Refusal, View, keys_of};
use slipring_requests::{LocalNode, silent_stand_ins};
use slipring_service::SavedRecord;
use slipring_tasks::{Boxed, join_all, try_join_all};
use slipring_wire::{Load, Question, Save, SavedPage};
use tokio::time::Instant;

use crate::anti_entropy::{AntiEntropy, unknown_bucket};
use crate::hints::Hints;
use crate::spread::spread;

/// The bytes at which a page ends.
const PAGE_BYTES: usize = 1024 * 1024;
/// The time after which a page ends.
const PAGE_TIME: Duration = Duration::from_millis(500);
/// The time that a replica has for a page, with its exchanges.
const PATIENCE: Duration = Duration::from_secs(10);

/// The order in which the replicas of a position are asked.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    /// The same on every node, so that a repeated write reaches the replica that has made the first one.
    Layout,
    /// A read of this node's copy spares each record the way between two nodes.
    OwnFirst,
}

/// Backups and restores of quorum buckets on one node.
pub struct Backup {
    pub(crate) local: LocalNode,
    pub(crate) anti_entropy: Arc<AntiEntropy>,
    pub(crate) hints: Arc<Hints>,
}

impl Backup {
    /// The next records of a bucket, from any of their replicas.
    ///
    /// # Errors
    /// `Unavailable`: too few replicas of a partition answer.
    pub fn page(&self, bucket: BucketId, from: Position) -> Boxed<'_, Result<SavedPage, Error>> {
        Boxed::new(async move {
            let (began, mut page, mut bytes) =
                (Instant::now(), SavedPage { records: Vec::new(), next: Some(from) }, 0);
            // The last part may be one large record, and both must fit a response.
            while let Some(from) = page.next.filter(|_| bytes < PAGE_BYTES / 2 && began.elapsed() < PAGE_TIME)
            {
                let question = |epoch| Save { bucket, epoch, from };
                let mut part = self
                    .on_replica((bucket, from), Order::OwnFirst, question, |save| self.save(save))
                    .await?;
                bytes += part.records.iter().map(SavedRecord::bytes).sum::<usize>();
                page.records.append(&mut part.records);
                page.next = part.next;
            }
            Ok(page)
        })
    }

    /// Writes records of any partitions. Each cell follows its header.
    ///
    /// # Errors
    /// Some records have no write quorum. The caller may send all again.
    pub fn fill<'a>(&'a self, bucket: BucketId, records: &'a [SavedRecord]) -> Boxed<'a, Result<(), Error>> {
        Boxed::new(async move {
            let bits = self.local.view().bits;
            let position = |record: &SavedRecord| Position::of(&record.name);
            let fill = async |records: &[SavedRecord]| {
                let Some(first) = records.first() else { return Ok(0) };
                let question = |epoch| Load { bucket, epoch, records: records.to_vec() };
                self.on_replica((bucket, position(first)), Order::Layout, question, |load| self.load(load))
                    .await
            };
            let runs =
                records.chunk_by(|one, next| position(one).partition(bits) == position(next).partition(bits));
            try_join_all(runs.map(fill).collect::<Vec<_>>()).await.map(drop)
        })
    }

    /// The next records of this node's copy.
    ///
    /// # Errors
    /// `Unavailable`: it has no such copy, or too few other replicas answer.
    pub fn save(&self, Save { bucket, epoch, from }: Save) -> BoxFuture<'_, Result<SavedPage, Error>> {
        Box::pin(async move {
            let view = self.view_of(epoch).await?;
            let (known, place) = self.held(&view, bucket, from)?;
            // Planted bug: a backup reads one replica, without an exchange before.
            if !planted("SaveOneCopy") {
                self.catch_up(&view, known, place).await?;
            }
            let (end, began) = (from.partition(view.bits).end(view.bits), Instant::now());
            let (mut records, mut next, mut bytes) = (Vec::new(), Some(from), 0);
            while let Some(from) = next.filter(|_| bytes < PAGE_BYTES && began.elapsed() < PAGE_TIME) {
                let save = || known.bucket.quorum().save_some(from..=end, limits::CELL_BYTES_MAX);
                let (mut some, rest) = self.local.stores.budget.run(Class::Asked, save).await?;
                bytes += some.iter().map(SavedRecord::bytes).sum::<usize>();
                records.append(&mut some);
                next = rest;
            }
            // A node that has lost the partition during the read may have removed some records.
            if self.held(&self.local.view(), bucket, from)?.1.mine != place.mine {
                return Err(moving());
            }
            Ok(SavedPage { records, next: next.or(end.0.checked_add(1).map(Position)) })
        })
    }

    /// Writes records on this node, and then on a write quorum. Returns their number.
    ///
    /// # Errors
    /// `Conflict`: no restore fills the bucket. `Unavailable` or `Overloaded`: some records may be written.
    pub fn load(&self, Load { bucket, epoch, records }: Load) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(async move {
            let (local, view) = (&self.local, self.view_of(epoch).await?);
            if !view.layout.backups().restores.contains_key(&bucket) {
                return Err(Error::new(
                    ErrorKind::Conflict,
                    "the restore has ended, or its bucket was deleted",
                ));
            }
            let position = records.first().map_or(Position(0), |first| Position::of(&first.name));
            let (known, place) = self.held(&view, bucket, position)?;
            if records.iter().any(|record| {
                Position::of(&record.name).partition(view.bits) != position.partition(view.bits)
            }) {
                return Err(moving());
            }
            let (actor, mut cells) = (local.actor(known, place.mine.ok_or_else(moving)?), Vec::new());
            let others = local.room_of_others(&known.bucket.policy, || place.write_quorums(None));
            for keys in keys_of(&records, limits::CELL_BYTES_MAX)?.chunks(PIECE_RECORDS) {
                let load = || {
                    let (time, is_alone) = (&local.peering.time, false);
                    let address = CellAddress {
                        position,
                        key: &[],
                        actor,
                        is_alone,
                        others,
                        wall_ms: &|| Some(time.wall_ms()),
                    };
                    known.bucket.quorum().load(keys, &address, (time.agreed_ms(), view.epoch()))
                };
                match local.stores.budget.run(Class::Asked, load).await {
                    Ok(mut loaded) => cells.append(&mut loaded),
                    Err(Refusal::Stale) => return Err(moving()),
                    Err(Refusal::Failed(error)) => return Err(error),
                }
            }
            match spread((local, &self.hints), &view, bucket, cells).await? {
                0 => Ok(records.len() as u64),
                _ => Err(Error::unavailable(
                    "too few replicas have stored some keys: they are away, or lack room",
                )),
            }
        })
    }

    /// Fetches the writes that this node lacks.
    async fn catch_up(&self, view: &View, bucket: &BucketView, place: &Place) -> Result<(), Error> {
        let (me, peering) = (self.local.me, &self.local.peering);
        // Before the exchanges, so that these find the cells that a stand-in has just handed off.
        let mut silent = silent_stand_ins(&self.local, view, bucket.bucket.id).await?;
        silent.retain(|node| !place.is_held_by(*node));
        // All that answer take part, because a client may have asked for fewer acknowledgements than its bucket.
        let peers = place.replicas.iter().filter(|node| **node != me && peering.is_up(**node));
        let exchange = async |peer: &NodeId| {
            let exchanging = self
                .anti_entropy
                .exchange(view, (*peer, Class::Asked), bucket, |other| std::ptr::eq(other, place));
            tokio::time::timeout(PATIENCE / 2, exchanging).await == Ok(Ok(true))
        };
        let mut equal = vec![me];
        let exchanged = peers.map(async |peer| exchange(peer).await.then_some(*peer));
        equal.extend(join_all(exchanged.collect::<Vec<_>>()).await.into_iter().flatten());
        // The replica that is missing may have the only copy of a write that an outdated one has acknowledged.
        if equal.len() < place.replicas.len() {
            let doubted = peering.doubted_among(equal.clone(), PATIENCE / 4).await;
            equal.retain(|node| !doubted.contains(node));
        }
        let equal = equal.len();
        let needed = place.replicas.len() + 1 - usize::from(place.quorum.w);
        if let Some(node) = silent.first().filter(|_| equal >= needed && equal < needed + silent.len()) {
            return Err(Error::unavailable(format!(
                "so many nodes are away that they may hold all copies of a write to the sloppy bucket {}; start or replace node {}",
                bucket.bucket.name,
                node.short()
            )));
        }
        match equal >= needed {
            true => Ok(()),
            false => Err(Error::unavailable(format!(
                "a backup of the bucket {} needs {needed} replicas of each key, and some keys have {equal}; see `slipring status`",
                bucket.bucket.name
            ))),
        }
    }

    /// Asks the replicas of a position in turn, until one answers.
    async fn on_replica<Q: Question, F: Future<Output = Result<Q::Answer, Error>>>(
        &self,
        (bucket, position): (BucketId, Position),
        order: Order,
        question: impl Fn(u64) -> Q,
        answer_here: impl Fn(Q) -> F,
    ) -> Result<Q::Answer, Error> {
        let (local, view) = (&self.local, self.local.view());
        let (_, place) = view.place(bucket, position).ok_or_else(unknown_bucket)?;
        let mut failure = Error::unavailable("no replica of some keys is up; see `slipring status`");
        let mut replicas = place.replicas.to_vec();
        if order == Order::OwnFirst {
            replicas.sort_by_key(|node| *node != local.me);
        }
        for node in replicas.iter().filter(|node| **node == local.me || local.peering.is_up(**node)) {
            let answer = match *node == local.me {
                true => answer_here(question(view.epoch())).await,
                false => {
                    let asked = local.peering.ask(*node, question(view.epoch()), PATIENCE).await;
                    asked.map_err(|why| why.or("a replica does not answer"))
                }
            };
            match answer {
                Ok(answer) => return Ok(answer),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    async fn view_of(&self, epoch: u64) -> Result<Arc<View>, Error> {
        self.local.routing.at_least(epoch, self.local.timeouts.request).await;
        Some(self.local.view()).filter(|view| view.epoch() >= epoch).ok_or_else(moving)
    }

    fn held<'v>(
        &self,
        view: &'v View,
        bucket: BucketId,
        at: Position,
    ) -> Result<(&'v BucketView, &'v Place), Error> {
        self.local.peering.check_may_serve()?;
        let (known, place) = view.place(bucket, at).ok_or_else(unknown_bucket)?;
        let is_whole = place.mine.is_some()
            && place.is_held_by(self.local.me)
            && !known.bucket.quorum().is_closed(at.partition(view.bits));
        is_whole.then_some((known, place)).ok_or_else(moving)
    }
}

fn moving() -> Error {
    Error::unavailable("the layout is changing; try again")
}
