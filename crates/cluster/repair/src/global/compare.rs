//! Compares this node's partitions of a global bucket with another cluster, as an exchange does with a replica.
//!
//! It fills a new member, and covers writes without a note: after an overflow, a restart, or a refusal.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use slipring_model::{Backoff, BucketId, Error, ErrorKind, PartitionId, Position, planted};
use slipring_replica::{BucketView, Class, Place, View};
use slipring_service::Cell;
use slipring_tasks::warn_limited;
use slipring_wire::{CompareClusters, Differences};
use tokio::time::{Instant, sleep};

use super::catalogue::named;
use super::message::{Named, Question, Records};
use super::neighbour::Neighbour;
use super::send::BATCH_BYTES;
use super::{Global, INTERVAL};
use crate::anti_entropy::{PAGE_KEYS, PARTITIONS_AT_ONCE, Partner, Received, Search, rest, unknown_bucket};
use crate::spread::spread;

/// The searches that run at the same time, and the positions that each exchanges at once. Together they fit a link.
const SEARCHES: usize = 8;
const POSITIONS: usize = 3;
/// The partitions of one search. Each begins under a new view, so that a round of the purge voids little work.
const SEARCH_PARTITIONS: usize = PARTITIONS_AT_ONCE / SEARCHES;
/// The attempts of one search.
const ATTEMPTS: usize = 3;
/// The most doublings of the interval, which doubles after each comparison with records that could not be stored.
const DOUBLINGS_MAX: u32 = 5;
/// The limit of the doubled interval.
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// Another cluster as the partner of one search.
struct Cluster<'c> {
    global: &'c Global,
    neighbour: &'c Neighbour,
    view: &'c View,
    bucket: &'c BucketView,
    named: Named,
}

impl Global {
    /// Runs while both clusters are members.
    pub(super) async fn compare_regularly(&self, neighbour: &Neighbour, interval: Duration) {
        let mut last = BTreeMap::<BucketId, (Instant, u32)>::new();
        // Planted bug: clusters never compare their global buckets.
        while !planted("SkipClusterExchange") {
            sleep(interval.min(INTERVAL / 5)).await;
            let outboxes: Vec<_> = neighbour
                .outboxes
                .lock()
                .iter()
                .map(|(id, outbox)| (*id, outbox.is_open, outbox.unsent.has_lost()))
                .collect();
            last.retain(|bucket, _| outboxes.iter().any(|(id, ..)| id == bucket));
            for (bucket, is_open, has_lost) in outboxes {
                let (interval, known) = (
                    if has_lost { interval.min(2 * INTERVAL) } else { interval },
                    last.get(&bucket).copied(),
                );
                // Each comparison sends a full cluster all that it lacks, so those become rare.
                let has_waited = |(at, refusals): (Instant, u32)| {
                    at.elapsed() >= Backoff::new(interval, BACKOFF_MAX.max(interval)).delay_after(refusals)
                };
                let is_due = (has_lost || neighbour.compares) && known.is_none_or(has_waited);
                if is_open && is_due && self.local.peering.may_serve() {
                    let refusals = match self.compare_outbox(neighbour, bucket, has_lost).await {
                        true => known.map_or(0, |(_, refusals)| refusals.min(DOUBLINGS_MAX - 1)) + 1,
                        false => 0,
                    };
                    last.insert(bucket, (Instant::now(), refusals));
                }
            }
        }
        std::future::pending().await
    }

    /// Compares the partitions that this node leads. Lost notes may concern each partition that it holds.
    ///
    /// Returns whether a cluster could not store some records.
    async fn compare_outbox(&self, neighbour: &Neighbour, bucket: BucketId, has_lost: bool) -> bool {
        let (peering, me) = (&self.local.peering, self.local.me);
        let leads =
            |place: &Place| place.replicas.iter().find(|node| peering.is_reachable(**node)) == Some(&me);
        let mut ranges = self.ranges(neighbour, bucket, leads);
        if has_lost {
            // These come last, because their leaders have probably compared them by then.
            ranges.extend(self.ranges(neighbour, bucket, |place| place.is_held_by(me) && !leads(place)));
            neighbour.with_outbox(bucket, |outbox| {
                outbox.unsent.begin_comparison();
                outbox.progress = (0, ranges.len() as u32);
            });
        }
        let compared = self.compare(neighbour, bucket, &ranges, has_lost).await;
        let is_refused = compared.as_ref().is_err_and(|error| error.kind == ErrorKind::Overloaded);
        let problem = compared.err().map(|error| format!("a comparison is incomplete: {}", error.message));
        if let Some(problem) = &problem {
            let cluster = neighbour.title.lock().clone();
            warn_limited!(
                cluster,
                bucket = bucket.0,
                problem,
                "a global bucket may differ from another cluster"
            );
        }
        neighbour.with_outbox(bucket, |outbox| {
            if has_lost && problem.is_none() {
                outbox.unsent.end_comparison();
            }
            outbox.comparison_problem = problem;
        });
        is_refused
    }

    /// Compares the partitions of which this node is the first replica. Returns the number of clusters with which that has failed.
    ///
    /// # Errors
    /// `Unavailable`: the node serves no copy, or has another layout.
    pub fn compare_for_round(
        &self,
        CompareClusters { epoch, bucket, clusters }: CompareClusters,
    ) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(async move {
            self.purge.view_of(epoch).await?;
            let mut failed = 0;
            for member in clusters {
                let neighbour =
                    self.neighbours.lock().get(&member).cloned().filter(|neighbour| neighbour.has_heard());
                let Some(neighbour) = neighbour else { return Ok(1) };
                let ranges =
                    self.ranges(&neighbour, bucket, |place| place.replicas.first() == Some(&self.local.me));
                failed += u64::from(self.compare(&neighbour, bucket, &ranges, false).await.is_err());
            }
            Ok(failed)
        })
    }

    /// Some partitions, in parts that each lie within one partition of the other cluster too.
    fn ranges(
        &self,
        neighbour: &Neighbour,
        bucket: BucketId,
        is_wanted: impl Fn(&Place) -> bool,
    ) -> Vec<RangeInclusive<Position>> {
        let view = self.local.view();
        let bits = bits(&view, neighbour);
        let parts = (0..1_u16 << bits).map(PartitionId).map(|part| part.start(bits)..=part.end(bits));
        parts
            .filter(|part| view.place(bucket, *part.start()).is_some_and(|(_, place)| is_wanted(place)))
            .collect()
    }

    /// A search that fails does not stop the others, so that a full cluster still gets all deletions.
    async fn compare(
        &self,
        neighbour: &Neighbour,
        bucket: BucketId,
        ranges: &[RangeInclusive<Position>],
        counts: bool,
    ) -> Result<(), Error> {
        let search = async |some: &[RangeInclusive<Position>]| {
            let mut searched = self.search(neighbour, bucket, some).await;
            for _ in 1..ATTEMPTS {
                if !searched.as_ref().is_err_and(|error| error.kind != ErrorKind::Overloaded)
                    || neighbour.with_outbox(bucket, |outbox| outbox.problem.is_none()) != Some(true)
                {
                    break;
                }
                neighbour.is_doubted.notify_one();
                sleep(INTERVAL / 2).await;
                searched = self.search(neighbour, bucket, some).await;
            }
            neighbour.with_outbox(bucket, |outbox| {
                outbox.progress.0 += if counts { some.len() as u32 } else { 0 }
            });
            searched
        };
        let searches: Vec<_> = ranges.chunks(SEARCH_PARTITIONS).map(search).collect();
        let results: Vec<_> = stream::iter(searches).buffer_unordered(SEARCHES).collect().await;
        results.into_iter().collect()
    }

    async fn search(
        &self,
        neighbour: &Neighbour,
        bucket: BucketId,
        ranges: &[RangeInclusive<Position>],
    ) -> Result<(), Error> {
        self.local.peering.check_may_serve()?;
        let view = &*self.local.view();
        let (bucket, bits) = (view.bucket(bucket).ok_or_else(unknown_bucket)?, bits(view, neighbour));
        let is_whole = |range: &RangeInclusive<Position>| {
            let place = view.place(bucket.bucket.id, *range.start());
            place.is_some_and(|(_, place)| place.is_held_by(self.local.me))
                && !bucket.bucket.quorum().is_closed(range.start().partition(view.bits))
                && range.start().partition(bits) == range.end().partition(bits)
        };
        if !ranges.iter().all(is_whole) {
            return Err(Error::unavailable("a partition has moved, or was split"));
        }
        let partner = &Cluster {
            global: self,
            neighbour,
            view,
            bucket,
            named: named(view, bucket).ok_or_else(unknown_bucket)?,
        };
        let mut search = Search {
            anti_entropy: &self.anti_entropy,
            partner,
            class: Class::Asked,
            bucket,
            bits,
            is_complete: true,
        };
        match (search.run(ranges).await?, search.is_complete) {
            (true, true) => Ok(()),
            (true, false) => Err(Error::new(
                ErrorKind::Overloaded,
                "one of the clusters cannot store some records: it lacks room or replicas",
            )),
            (false, _) => Err(Error::unavailable("the other cluster does not answer, or lacks replicas")),
        }
    }
}

impl Partner for Cluster<'_> {
    fn sums(&self, ranges: Vec<(Position, Position)>) -> BoxFuture<'_, Option<Vec<Option<[u64; 3]>>>> {
        let question = Question::Sums(self.named.clone(), ranges);
        async move { self.neighbour.ask(self.global.clusters().ok()?, &question).await.ok() }.boxed()
    }

    fn exchange(&self, range: RangeInclusive<Position>) -> BoxFuture<'_, Result<bool, Error>> {
        self.exchange_pages(range).boxed()
    }

    fn width(&self) -> usize {
        POSITIONS
    }
}

impl Cluster<'_> {
    async fn exchange_pages(&self, range: RangeInclusive<Position>) -> Result<bool, Error> {
        let Self { global, neighbour, view, bucket, named } = self;
        let ((mut from, end), mut received, mut failed) = (range.into_inner(), Received::default(), 0);
        loop {
            let read = || bucket.bucket.quorum().page(from..=end, PAGE_KEYS);
            let (page, next) = global.local.stores.budget.run(Class::Asked, read).await?;
            let to = next.map_or(end, |next| Position(next.0 - 1));
            let entries = received.beside(page.into_iter().map(|entry| (entry.key, entry.digest)).collect());
            let question = Question::Page(named.clone(), (from, to), entries);
            let Differences { missing, cells, next: more } =
                global.exchange_cells(neighbour, &named.0, question).await?;
            global.metrics.exchanged.inc_by((missing.len() + cells.len()) as u64);
            if !received.note(from, more, &cells) {
                return Ok(false);
            }
            // These were read after the question, so they are no older than the round of this view.
            failed += spread((&global.local, &global.hints), view, bucket.bucket.id, cells).await?;
            let wanted = missing.into_iter().filter(|name| (from..=to).contains(&Position::of(name)));
            failed += self.send_all(wanted).await?;
            match rest((from, to), more).or(next) {
                Some(next) => from = next,
                None => return Ok(failed == 0),
            }
        }
    }

    /// Sends the cells with these names. Returns the number of those that were not stored.
    async fn send_all(&self, names: impl Iterator<Item = bytes::Bytes>) -> Result<u64, Error> {
        let (mut names, mut failed) = (names.peekable(), 0);
        while names.peek().is_some() {
            let (mut records, mut bytes) = (Records::new(), 0);
            while let Some(name) = names.next_if(|_| bytes < BATCH_BYTES) {
                let Some(cell) = self.bucket.bucket.cell(Position::of(&name), &name)? else { continue };
                if cell.len() > self.bucket.bucket.quorum().sent_cell_bytes_max() {
                    failed += self.send_in_parts(&name, &cell).await?;
                    continue;
                }
                bytes += name.len() + cell.len();
                records.push((name, cell));
            }
            failed += self.global.store_there(self.neighbour, self.named.clone(), records).await?;
        }
        Ok(failed)
    }

    /// Sends a cell with concurrent values that together exceed what the bucket's cell level allows.
    async fn send_in_parts(&self, name: &bytes::Bytes, cell: &[u8]) -> Result<u64, Error> {
        let mut failed = 0;
        for part in Cell::decode(cell).iter().flat_map(Cell::parts) {
            let mut bytes = Vec::new();
            part.encode(&mut bytes);
            failed += match bytes.len() <= self.bucket.bucket.quorum().sent_cell_bytes_max() {
                true => {
                    self.global
                        .store_there(self.neighbour, self.named.clone(), vec![(name.clone(), bytes.into())])
                        .await?
                }
                false => 1,
            };
        }
        Ok(failed)
    }
}

fn bits(view: &View, neighbour: &Neighbour) -> u8 {
    neighbour.heard.borrow().as_ref().map_or(0, |heard| heard.bits).max(view.bits)
}
