//! Compares the target with the snapshot: all keys of both sides once, and from then on each key that has changed.
//!
//! Values that expire meanwhile are left out, because the target drops them by its own clock.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use slipring_formats::rdb::{Piece, Record, Value};
use slipring_interchange::Digest;
use slipring_model::{BucketId, Position, record_name};
use slipring_service::{Kind, SavedRecord};
use slipring_snapshot::{PIECE_ELEMENTS, View};

use super::sender::{Database, Sender, Sent, TURN};
use crate::transfer::fetch::{Fetched, Measured, PAGE_KEYS, Scan};
use crate::transfer::records::key_of;
use crate::transfer::report::{Report, Sample};

/// The changed keys are compared this often, so few are left for the switch.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A field that expires within this time may be gone before its key is read to the end.
const HORIZON_MS: u64 = 60_000;
/// The clock of the target is known to this accuracy.
const CLOCK_ERROR_MS: u64 = 1000;

pub(super) struct Comparison {
    pub(super) differences: Sample,
    /// Whether the pass over all keys has begun, and its next page of the snapshot.
    has_begun: bool,
    next: Option<(BucketId, Position)>,
    /// The databases in which the pass has yet to look for keys that the snapshot lacks.
    scans: VecDeque<(Database, Scan)>,
    checked_at: Instant,
}

/// A key, and its header if the target should have it.
type Expected = (Bytes, Option<SavedRecord>);

impl Comparison {
    pub(super) fn new(sender: &Sender<'_>) -> Self {
        Self {
            differences: Sample::default(),
            has_begun: false,
            next: sender.databases.keys().next().map(|first| (*first, Position(0))),
            scans: sender.databases.values().map(|database| (database.clone(), Scan::new())).collect(),
            checked_at: Instant::now(),
        }
    }

    /// Continues the pass over all keys for one turn. Returns the share that is done, or `None` at the end.
    pub(super) fn continue_pass(
        &mut self,
        sender: &mut Sender<'_>,
        view: View<'_>,
    ) -> anyhow::Result<Option<f64>> {
        /// The look for further keys takes about this share of the time.
        const SCAN_SHARE: f64 = 0.2;
        let began = Instant::now();
        if !std::mem::replace(&mut self.has_begun, true) {
            // The pass finds each key that does not fit again.
            sender.report = Report::default();
        }
        let mut next = self.next;
        while let Some((bucket, _)) = next.filter(|_| began.elapsed() < TURN) {
            let mut keys = Vec::new();
            while let Some((_, from)) = next.filter(|(same, _)| *same == bucket && keys.len() < PAGE_KEYS) {
                let page = view.page(bucket, from)?;
                for header in page.records.into_iter().filter(|record| record_name::is_key(&record.name)) {
                    match sender.misfit(view, bucket, &header)? {
                        Some(misfit) => sender.report.reject(misfit, &key_of(&header)),
                        None => keys.push((key_of(&header), Some(header))),
                    }
                }
                next = sender.place_after(bucket, page.next);
            }
            self.compare(sender, view, bucket, keys)?;
        }
        self.next = next;
        if let Some((bucket, from)) = next {
            return Ok(Some((1.0 - SCAN_SHARE) * sender.share_before(bucket, from)));
        }
        while let Some((database, scan)) = self.scans.front_mut().filter(|_| began.elapsed() < TURN) {
            let Some(keys) = scan.next(&mut sender.target.fetcher.server, database.number)? else {
                self.scans.pop_front();
                continue;
            };
            for key in keys.iter().filter(|key| !sender.target.is_cursor(database.number, key)) {
                let name = Bytes::copy_from_slice(&database.together.name(key));
                if view.record(database.bucket.id, &name)?.is_none() {
                    self.differences.add(key);
                }
            }
        }
        Ok((!self.scans.is_empty()).then_some(1.0 - SCAN_SHARE))
    }

    pub(super) fn check_changed_if_due(
        &mut self,
        sender: &mut Sender<'_>,
        view: View<'_>,
    ) -> anyhow::Result<()> {
        if !self.has_begun {
            // The pass will see them.
            sender.unchecked.clear();
        } else if self.checked_at.elapsed() >= CHECK_INTERVAL {
            self.check_changed(sender, view)?;
        }
        Ok(())
    }

    /// Compares the keys that were sent since their last comparison. Of a large one that got only changes, it compares the length.
    pub(super) fn check_changed(&mut self, sender: &mut Sender<'_>, view: View<'_>) -> anyhow::Result<()> {
        let mut whole = BTreeMap::<BucketId, Vec<Expected>>::new();
        let mut large = BTreeMap::<BucketId, Vec<SavedRecord>>::new();
        for ((bucket, name), sent) in std::mem::take(&mut sender.unchecked) {
            match view.record(bucket, &name)? {
                Some(header) if sender.misfit(view, bucket, &header)?.is_some() => {}
                Some(header) if sent == Sent::Changes && View::length(&header)? > PIECE_ELEMENTS => {
                    large.entry(bucket).or_default().push(header);
                }
                header => whole
                    .entry(bucket)
                    .or_default()
                    .push((record_name::key_of(&name).into_owned().into(), header)),
            }
        }
        for (bucket, mut keys) in whole {
            while !keys.is_empty() {
                self.compare(sender, view, bucket, keys.split_off(keys.len().saturating_sub(PAGE_KEYS)))?;
            }
        }
        for (bucket, headers) in large {
            let keys: Vec<Bytes> = headers.iter().map(key_of).collect();
            let database = sender.number_of(bucket);
            for (header, measured) in headers.iter().zip(sender.target.fetcher.measure(database, &keys)?) {
                let is_equal =
                    measured.kind == header.kind().name() && measured.size == View::length(header)? as u64;
                if !is_equal && !View::has_expiring_fields(header) && !may_have_expired(sender, header) {
                    self.differences.add(measured.key);
                }
            }
        }
        self.checked_at = Instant::now();
        Ok(())
    }

    fn compare(
        &mut self,
        sender: &mut Sender<'_>,
        view: View<'_>,
        bucket: BucketId,
        expected: Vec<Expected>,
    ) -> anyhow::Result<()> {
        let horizon_ms = sender.target.now_ms() + HORIZON_MS;
        // A key that should be small is dumped without a look at its size, which halves the commands.
        let mut measured = Vec::with_capacity(expected.len());
        let mut large = Vec::new();
        for (key, header) in &expected {
            let kind = header.as_ref().map_or(Kind::String, SavedRecord::kind).name().to_owned();
            let one = Measured { key, kind, size: header.as_ref().map_or(Ok(0), View::length)? as u64 };
            if one.is_large() {
                large.push(key.clone());
            } else {
                measured.push(one);
            }
        }
        // `None` for a value that no export writes.
        let mut found = BTreeMap::<Bytes, Option<Digest>>::new();
        let database = sender.number_of(bucket);
        measured.extend(sender.target.fetcher.measure(database, &large)?);
        sender.target.fetcher.fetch_measured(database, measured, &mut |fetched| {
            match fetched {
                Fetched::Record(Record::Piece(piece)) => {
                    found
                        .entry(piece.key.clone())
                        .or_default()
                        .get_or_insert_default()
                        .add(&piece, horizon_ms);
                }
                Fetched::Record(Record::Skipped { key, .. }) => drop(found.insert(key, None)),
                Fetched::Absent(key) => drop(found.remove(&key)),
                Fetched::Record(Record::Library(_) | Record::Attribute { .. }) => {}
            }
            Ok(sender.feed.keep_up()?)
        })?;
        for (key, header) in expected {
            let mut wanted = Digest::default();
            let mut ids = Vec::new();
            for piece in header.iter().flat_map(|header| view.pieces(bucket, header, 0, 0)) {
                wanted.add(&without_deleted_pending(piece?, &mut ids), horizon_ms);
                sender.feed.keep_up()?;
            }
            let is_equal = found.get(&key).copied().unwrap_or(Some(Digest::default())) == Some(wanted);
            if !is_equal && !header.is_some_and(|header| may_have_expired(sender, &header)) {
                self.differences.add(&key);
            }
        }
        Ok(())
    }
}

fn may_have_expired(sender: &Sender<'_>, header: &SavedRecord) -> bool {
    header.expires_at().is_some_and(|at_ms| at_ms <= sender.target.now_ms() + CLOCK_ERROR_MS)
}

/// Removes the pending entries that a stream no longer has, as a [`Digest`] needs. `ids` has the entries of the earlier pieces.
fn without_deleted_pending(mut piece: Piece, ids: &mut Vec<(u64, u64)>) -> Piece {
    if let Value::Stream(stream) = &mut piece.value {
        ids.extend(stream.entries.iter().map(|(id, _)| *id));
        for consumer in stream.groups.iter_mut().flat_map(|group| &mut group.consumers) {
            consumer.pending.retain(|pending| ids.binary_search(&pending.id).is_ok());
        }
    }
    piece
}
