//! Transactions: several requests on records of one partition, under one lock and in one batch.
//!
//! A request on cells with subkeys is a transaction of its own: it changes the cells and the header of its key.
//!
//! All changes of a transaction share one timestamp. So if two transactions change the same records at the same time on
//! different replicas, the same one wins for every record.

mod records;

use bytes::Bytes;
use slipring_model::{Dot, Error, ErrorKind, Mutant, Position, Timestamp, limits, record_name};
use slipring_service::{Bundle, Cell, Cells, Change, Context, Scope, Subcells, digest_of};
use slipring_tasks::run_for;

use super::batch::Batch;
use super::live::Difference;
use super::live::Worth;
use super::moves::Refusal;
use super::{Bucket, CellAddress, Executed, Partition, decode, not_a_cell};
use crate::failure::damaged;
use records::{Records, Touched, check_size, record_beside, touch};

/// One request of a transaction.
pub struct Step<'s> {
    /// The name of the header of its key.
    pub key: Bytes,
    /// The cells of the key that it uses.
    pub scope: Scope,
    /// Runs the request. An error ends the transaction without effect.
    pub run: Run<'s>,
}

type Run<'s> = Box<dyn FnMut(&Context, &mut Cells<'_>) -> Result<(), Error> + 's>;

impl Step<'_> {
    /// The same request, which knows that this replica may have evicted its keys.
    fn expecting_other_keys(self) -> Self {
        let mut run = self.run;
        let run = move |context: &Context, cells: &mut Cells<'_>| {
            cells.expect_other_keys();
            run(context, cells)
        };
        Self { run: Box::new(run), ..self }
    }
}

/// Runs the requests of a transaction in order. Each sees the changes of those before it. Stores all changes or none.
///
/// `address` has the first key. With `is_all_or_none`, nothing is stored if one of the requests changes nothing.
///
/// The returned cell is a bundle with all changed cells. It is absent if this node has the only copy.
pub fn execute(
    bucket: &Bucket,
    address: &CellAddress<'_>,
    context: Context,
    epoch: u64,
    (steps, is_all_or_none): (Vec<Step<'_>>, bool),
) -> Result<Executed<Result<(), Error>>, Refusal> {
    let unchanged = |response| Executed { response, cell: None, is_changed: false, overwrite: None };
    let mut guard = bucket.enter(address.position)?;
    let partition = &mut *guard;
    partition.admit(epoch)?;
    let (mut records, mut bytes) = (Records::new(), 0);
    for step in &steps {
        touch(bucket, (&mut records, &mut bytes), address.position, &step.key, &step.scope)?;
    }
    let steps = match bucket.may_lack_keys(address) {
        true => steps.into_iter().map(Step::expecting_other_keys).collect(),
        false => steps,
    };
    let stamp = partition.shared_stamp(bucket, &records, (address.wall_ms)())?;
    let run = || partition.run_steps(steps, &mut records, (address, stamp), context);
    let is_complete = match run_for(bytes, run)? {
        Ok(is_complete) => is_complete,
        Err(error) => return Ok(unchanged(Err(error))),
    };
    records.retain(|_, touched| touched.difference.is_some());
    if records.is_empty() || is_all_or_none && !is_complete {
        return Ok(unchanged(Ok(())));
    }
    let cell = store_touched(bucket, partition, records, address)?;
    Ok(Executed { response: Ok(()), cell, is_changed: true, overwrite: None })
}

impl Partition {
    /// The timestamp for all changes of a transaction on these records.
    fn shared_stamp(&self, bucket: &Bucket, records: &Records, wall_ms: u64) -> Result<Timestamp, Error> {
        let mut last = self.last_stamp;
        for (name, touched) in records {
            let cell = decode(touched.record.as_deref());
            last = last.max(bucket.noting(Position::of(name), name, cell)?.last_stamp());
        }
        Ok(Timestamp::next(wall_ms, self.last_stamp, last))
    }

    /// Runs the requests in order. Returns whether each of them has changed something, or the error of the first one that failed.
    fn run_steps(
        &mut self,
        steps: Vec<Step<'_>>,
        records: &mut Records,
        (address, stamp): (&CellAddress<'_>, Timestamp),
        mut context: Context,
    ) -> Result<Result<bool, Error>, Error> {
        let (mut is_complete, mut bytes) = (true, 0);
        for mut step in steps {
            context.random = self.draw(address.actor);
            let (response, changes) = self.run_step(records, &mut step, (address, stamp), &context)?;
            if let Err(error) = response {
                return Ok(Err(error));
            }
            is_complete &= !changes.is_empty();
            for (name, record, now) in changes {
                let touched = records.entry(name).or_default();
                let size = |record: &Option<Vec<u8>>| record.as_ref().map_or(0, Vec::len);
                // All changed records travel together.
                let replaced = if touched.difference.is_some() { size(&touched.record) } else { 0 };
                bytes = bytes + size(&record) - replaced;
                let first = touched.difference.as_ref().map(|first| (first.before, first.was));
                let (before, was) = first.unwrap_or((now.before, now.was));
                *touched = Touched { record, difference: Some(Difference { before, was, ..now }) };
            }
            check_size(bytes)?;
        }
        Ok(Ok(is_complete))
    }

    /// Runs one request. Returns its new records: those of the cells, and then that of the header.
    #[expect(clippy::type_complexity, reason = "used once")]
    fn run_step(
        &mut self,
        records: &Records,
        step: &mut Step<'_>,
        (address, stamp): (&CellAddress<'_>, Timestamp),
        context: &Context,
    ) -> Result<(Result<(), Error>, Vec<(Bytes, Option<Vec<u8>>, Difference)>), Error> {
        let record = |name: &[u8]| records.get(name).and_then(|touched| touched.record.as_deref());
        let header = decode(record(&step.key))?;
        let cleared = header.cleared().unwrap_or_default();
        let mut beside = Subcells::new();
        let has_subkey = |name: &Bytes| record_name::split(name).1.is_some();
        if !step.scope.whole.is_empty() || step.scope.names.iter().any(has_subkey) {
            for name in records.keys() {
                if let (of, Some(subkey)) = record_name::split(name)
                    && of == step.key
                {
                    let cell = decode(record(name))?.after(&cleared);
                    beside.insert(Bytes::copy_from_slice(subkey), cell);
                }
            }
        }
        let others = others_of(records, &step.scope)?;
        let next = Dot { actor: address.actor, counter: self.counter + 1 };
        let mut cells = Cells::new(&header, context.now_ms).before(next).beside(&beside).with_others(&others);
        let response = (step.run)(context, &mut cells);
        if response.is_err() {
            return Ok((response, Vec::new()));
        }
        let changes_of_others = cells.take_changes_of_others();
        if changes_of_others.iter().any(|(name, _)| *name == step.key) {
            return Ok((Err(own_key_twice()), Vec::new()));
        }
        let (change, changes) = cells.into_changes();
        let mut made =
            Vec::with_capacity(changes.len() + changes_of_others.len() + usize::from(change.is_some()));
        for (name, change) in changes_of_others {
            let (before, header) = (record(&name).map_or(0, <[u8]>::len), decode(record(&name))?);
            let (record, difference) = self.change(before, header, &change, (address, stamp));
            made.push((name, record, difference));
        }
        for (subkey, change) in &changes {
            if subkey.len() > limits::SUBKEY_BYTES_MAX {
                return Ok((Err(long_subkey()), Vec::new()));
            }
            let name = Bytes::from(record_name::of_cell(&step.key, subkey));
            let cell = match beside.remove(subkey) {
                Some(cell) => cell,
                None if step.scope.whole.contains(&step.key) => Cell::default(),
                None => return Ok((Err(outside_footprint()), Vec::new())),
            };
            let before = record(&name).map_or(0, <[u8]>::len);
            let (record, difference) = self.change(before, cell, change, (address, stamp));
            made.push((name, record, difference));
        }
        if let Some(change) = &change {
            let before = record(&step.key).map_or(0, <[u8]>::len);
            let (record, difference) = self.change(before, header, change, (address, stamp));
            made.push((step.key.clone(), record, difference));
        }
        Ok((response, made))
    }

    /// Changes a cell. Returns its new record, and the difference from one of `before` bytes.
    fn change(
        &mut self,
        before: usize,
        cell: Cell<'_>,
        change: &Change,
        (address, stamp): (&CellAddress<'_>, Timestamp),
    ) -> (Option<Vec<u8>>, Difference) {
        let was = Worth::of(&cell);
        self.counter += 1;
        self.last_stamp = self.last_stamp.max(stamp);
        self.has_dead_cells |= matches!(change, Change::Clear { .. }) && !cell.context.is_empty();
        let changed = cell.changed(change, Dot { actor: address.actor, counter: self.counter }, stamp);
        let mut record = Vec::new();
        changed.encode(&mut record);
        let is_kept = !address.is_alone || !changed.is_bare() || changed.cleared().is_some();
        let difference = Difference { before, is_kept, was, is: Worth::of(&changed) };
        (is_kept.then_some(record), difference)
    }
}

/// The headers of other keys that a request uses.
fn others_of<'r>(records: &'r Records, scope: &Scope) -> Result<Subcells<'r>, Error> {
    let is_header = |name: &&Bytes| record_name::split(name).1.is_none();
    let header = |name: &Bytes| {
        let record = records.get(name).and_then(|touched| touched.record.as_deref());
        Ok((name.clone(), decode(record)?))
    };
    scope.names.iter().filter(is_header).map(header).collect()
}

/// The error for a subkey that is too long.
pub fn long_subkey() -> Error {
    let message = format!("a subkey has at most {} bytes; nothing was done", limits::SUBKEY_BYTES_MAX);
    Error::new(ErrorKind::Invalid, message)
}

fn own_key_twice() -> Error {
    let message = "the request names its own key as another key that it changes; nothing was done";
    Error::new(ErrorKind::Invalid, message)
}

fn outside_footprint() -> Error {
    let message =
        "the service changed a subkey that is not in the footprint of its request; nothing was changed";
    Error::new(ErrorKind::Internal, message)
}

/// Stores the changes of a transaction in one batch. Returns the bundle of the changed cells, if other replicas need
/// it.
fn store_touched(
    bucket: &Bucket,
    partition: &mut Partition,
    touched: Records,
    address: &CellAddress<'_>,
) -> Result<Option<Bytes>, Error> {
    let (mut batch, mut bundle, mut bytes) = (Batch::default(), Bundle::default(), 0);
    for (key, Touched { record, difference }) in touched {
        let Some(difference) = difference else { continue };
        let length = record.as_ref().map_or(0, Vec::len);
        bucket.check_room(&key, length, &difference, Some(address.others))?;
        bytes += key.len() + length;
        match record {
            Some(record) => {
                batch.add_record(Position::of(&key), &key, (difference.was, difference.is), Some(&record));
                if !address.is_alone {
                    bundle.0.insert(key, record.into());
                }
            }
            None => batch.add(Position::of(&key), &key, difference.was, None),
        }
    }
    check_size(bytes)?;
    // A failed write may still be visible.
    partition.commit();
    bucket.apply(partition, &batch)?;
    partition.tidy();
    Ok((!address.is_alone).then(|| bundle.encode()))
}

/// The copy of the header of a key, or the bundle of several records at one instant.
pub fn copy(bucket: &Bucket, position: Position, key: &Bytes, more: &Scope) -> Result<Option<Bytes>, Error> {
    if more.is_empty() {
        return bucket.cell(position, key);
    }
    let _unchanged = bucket.partition(position);
    let mut records = Records::new();
    touch(bucket, (&mut records, &mut 0), position, key, more)?;
    let cells = records.into_iter().filter_map(|(name, touched)| Some((name, touched.record?.into())));
    Ok(Some(Bundle(cells.collect()).encode()))
}

/// The digest of the same copy as [`copy`] returns.
pub fn digest(bucket: &Bucket, position: Position, key: &[u8], more: &Scope) -> Result<Option<u64>, Error> {
    if !more.is_empty() {
        let copy = copy(bucket, position, &Bytes::copy_from_slice(key), more)?;
        return copy.as_deref().map(digest_of).transpose().map_err(damaged);
    }
    let mut digest = Ok(None);
    bucket.read(position, key, &mut |record| digest = record.map(digest_of).transpose())?;
    bucket.noting(position, key, digest.map_err(damaged))
}

/// Merges all cells of a bundle in one batch.
pub(super) fn merge(bucket: &Bucket, position: Position, bundle: &[u8], epoch: u64) -> Result<(), Refusal> {
    let mut cells = Bundle::decode(bundle).map_err(|_| not_a_cell())?.0;
    if Mutant::SplitTransaction.is_planted() {
        cells.pop_last();
    }
    let mut guard = bucket.enter(position)?;
    let partition = &mut *guard;
    partition.admit(epoch)?;
    let mut batch = Batch::default();
    for (key, cell) in &cells {
        if key.len() > limits::RECORD_NAME_BYTES_MAX {
            return Err(Error::new(ErrorKind::Invalid, "the key is longer than 4096 bytes").into());
        }
        let record = record_beside(bucket, position, key)?;
        let merged = partition.merge(record.as_deref(), cell);
        bucket.add_merged(partition, &mut batch, (Position::of(key), key), merged)?;
    }
    bucket.store_merged(partition, &batch)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use slipring_model::{Actor, BucketId, BucketPolicy, Room};
    use slipring_service::Cell;
    use slipring_storage::{Engine, MemoryEngine};

    use super::*;

    const KEYS: [&[u8]; 3] = [b"{t}a", b"{t}b", b"{t}c"];

    fn bucket() -> Bucket {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
        let name = "default".parse().expect("a name");
        Bucket::open(BucketId(0), name, BucketPolicy::durable(), engine, 1).expect("a bucket")
    }

    fn run(
        bucket: &Bucket,
        by: u64,
        wall_ms: u64,
        (steps, is_all_or_none): (Vec<Step<'_>>, bool),
    ) -> Result<Executed<Result<(), Error>>, Refusal> {
        let key = KEYS[0];
        let actor = Actor { assignment: by, incarnation: 1 };
        let position = Position::of(key);
        let wall_ms = || wall_ms;
        let address =
            CellAddress { position, key, actor, is_alone: false, others: Room::Ample, wall_ms: &wall_ms };
        let context = Context { now_ms: 5, random: 0, default_ttl_ms: None, keeps_siblings: false };
        execute(bucket, &address, context, 1, (steps, is_all_or_none))
    }

    fn step(
        key: &'static [u8],
        run: impl FnMut(&Context, &mut Cells<'_>) -> Result<(), Error> + 'static,
    ) -> Step<'static> {
        Step { key: Bytes::from_static(key), scope: Scope::default(), run: Box::new(run) }
    }

    fn put(key: &'static [u8], value: &'static str) -> Step<'static> {
        let put = move |_: &Context, cells: &mut Cells<'_>| {
            cells.put(value, None);
            Ok(())
        };
        step(key, put)
    }

    fn values(bucket: &Bucket) -> [Option<Vec<u8>>; 3] {
        KEYS.map(|key| {
            let record = bucket.cell(Position::of(key), key).expect("read")?;
            let cell = Cell::decode(&record).expect("a cell");
            cell.value(0).map(|value| value.bytes.into_owned())
        })
    }

    #[test]
    fn request_sees_earlier_changes_and_an_error_drops_all() {
        let bucket = bucket();
        let appends = |_: &Context, cells: &mut Cells<'_>| {
            let old = cells.value().expect("it was written before").bytes.into_owned();
            cells.put([old, b"2".to_vec()].concat(), None);
            Ok(())
        };
        let steps = vec![put(KEYS[0], "1"), step(KEYS[0], appends), put(KEYS[1], "b")];
        assert!(run(&bucket, 1, 5, (steps, false)).expect("it ran").is_changed);
        let before = [Some(b"12".to_vec()), Some(b"b".to_vec()), None];
        assert_eq!(values(&bucket), before);
        let fails = |_: &Context, _: &mut Cells<'_>| Err(Error::unavailable("no"));
        let steps = vec![put(KEYS[2], "c"), step(KEYS[1], fails)];
        let executed = run(&bucket, 1, 5, (steps, false)).expect("it ran");
        assert!(executed.response.is_err() && !executed.is_changed);
        let nothing = |_: &Context, _: &mut Cells<'_>| Ok(());
        let steps = vec![put(KEYS[2], "c"), step(KEYS[1], nothing)];
        assert!(!run(&bucket, 1, 5, (steps, true)).expect("it ran").is_changed);
        assert_eq!(values(&bucket), before);
        let elsewhere = vec![put(KEYS[0], "x"), put(b"another", "x"), put(b"third", "x"), put(b"4", "x")];
        let Err(Refusal::Failed(error)) = run(&bucket, 1, 5, (elsewhere, false)) else {
            panic!("two partitions")
        };
        assert!(error.kind == ErrorKind::Invalid && error.message.contains("hash tag"), "{error}");
        assert_eq!(values(&bucket), before);
    }

    #[test]
    fn one_request_moves_a_value_to_another_key() {
        let bucket = bucket();
        run(&bucket, 1, 5, (vec![put(KEYS[0], "a")], false)).expect("it ran");
        let moves = |_: &Context, cells: &mut Cells<'_>| {
            let value = cells.value().expect("it was written before").bytes.into_owned();
            cells.other(KEYS[1]).put(value, None);
            cells.remove();
            Ok(())
        };
        let scope = Scope { names: vec![Bytes::from_static(KEYS[1])], whole: Vec::new() };
        let moves = Step { scope, ..step(KEYS[0], moves) };
        let executed = run(&bucket, 1, 5, (vec![moves, put(KEYS[2], "c")], true)).expect("it ran");
        assert_eq!(values(&bucket), [None, Some(b"a".to_vec()), Some(b"c".to_vec())]);
        assert_eq!(Bundle::decode(&executed.cell.expect("a bundle")).expect("a bundle").0.len(), 3);
    }

    #[test]
    fn transaction_on_more_than_one_message_holds_is_refused() {
        let bucket = bucket();
        let large = Bytes::from(vec![0; limits::TRANSACTION_BYTES_MAX / 2]);
        for key in [KEYS[0], KEYS[1]] {
            let large = large.clone();
            let put = move |_: &Context, cells: &mut Cells<'_>| {
                cells.put(large.clone(), None);
                Ok(())
            };
            assert!(run(&bucket, 1, 5, (vec![step(key, put)], false)).expect("one fits").is_changed);
        }
        let both = vec![put(KEYS[0], "a"), put(KEYS[1], "b")];
        let Err(Refusal::Failed(error)) = run(&bucket, 1, 5, (both, false)) else {
            panic!("both do not fit")
        };
        assert!(error.kind == ErrorKind::Invalid && error.message.contains("split it"), "{error}");
        let [key, other] = [KEYS[0], KEYS[1]].map(Bytes::from_static);
        let more = Scope { names: vec![other], whole: Vec::new() };
        assert!(copy(&bucket, Position::of(&key), &key, &more).is_err());
    }

    #[test]
    fn one_of_two_concurrent_transactions_wins_for_every_key() {
        for (one_ms, other_ms) in [(5, 5), (9, 5), (5, 9)] {
            let replicas = [bucket(), bucket()];
            // Earlier writes to a single key differ, so the timestamps of single writes would differ as well.
            run(&replicas[0], 1, 8, (vec![put(KEYS[2], "old")], false)).expect("it ran");
            let write = |at: usize, value, wall_ms| {
                let steps = KEYS.map(|key| put(key, value)).into();
                let executed = run(&replicas[at], at as u64 + 1, wall_ms, (steps, false)).expect("it ran");
                executed.cell.expect("a bundle")
            };
            let bundles = [write(0, "one", one_ms), write(1, "other", other_ms)];
            let [to_one, to_other] = [&bundles[1], &bundles[0]];
            replicas[0].merge(Position::of(KEYS[0]), KEYS[0], to_one, 1).expect("merged");
            replicas[1].merge(Position::of(KEYS[0]), KEYS[0], to_other, 1).expect("merged");
            let found = values(&replicas[1]);
            assert!(found.iter().all(|value| value == &found[0]), "{found:?}");
            assert_eq!(values(&replicas[0]), found);
            let names = vec![Bytes::from_static(KEYS[1]), Bytes::from_static(KEYS[2])];
            let more = Scope { names, whole: Vec::new() };
            let bundle = |bucket: &Bucket| {
                copy(bucket, Position::of(KEYS[0]), &Bytes::from_static(KEYS[0]), &more).expect("read")
            };
            assert_eq!(
                bundle(&replicas[0]).map(|copy| Bundle::decode(&copy).expect("a bundle").0.len()),
                Some(3)
            );
        }
    }

    /// Runs a request on the cells `a` and `b` of a key. Returns the bundle for the other replica.
    fn run_cells(bucket: &Bucket, by: u64, change: impl FnMut(&mut Cells<'_>) + 'static) -> Bytes {
        let key = Bytes::from_static(KEYS[0]);
        let names = ["a", "b"].map(|subkey| record_name::of_cell(&key, subkey.as_bytes()).into());
        let scope = Scope { names: names.into(), whole: Vec::new() };
        let mut change = change;
        let change = move |_: &Context, cells: &mut Cells<'_>| {
            change(cells);
            Ok(())
        };
        let steps = vec![Step { key, scope, run: Box::new(change) }];
        run(bucket, by, 5, (steps, false)).expect("it ran").cell.expect("it changed")
    }

    fn fields(bucket: &Bucket) -> Vec<String> {
        let (key, found) = (Bytes::from_static(KEYS[0]), Arc::new(parking_lot::Mutex::new(Vec::new())));
        let scope = Scope { names: Vec::new(), whole: vec![key.clone()] };
        let seen = Arc::clone(&found);
        let look = move |_: &Context, cells: &mut Cells<'_>| {
            let field = |(subkey, value): (&Bytes, slipring_service::Value<'_>)| {
                format!("{}={}", String::from_utf8_lossy(subkey), String::from_utf8_lossy(&value.bytes))
            };
            *seen.lock() = cells.all().map(field).collect();
            Ok(())
        };
        let steps = vec![Step { key, scope, run: Box::new(look) }];
        assert!(!run(bucket, 9, 5, (steps, false)).expect("it ran").is_changed);

        found.lock().clone()
    }

    fn merge_into(bucket: &Bucket, cells: &Bytes) {
        bucket.merge(Position::of(KEYS[0]), KEYS[0], cells, 1).expect("merged");
    }

    #[test]
    fn cells_change_independently_and_only_headers_count_as_keys() {
        let [one, other] = [bucket(), bucket()];
        let a = run_cells(&one, 1, |cells| cells.put_at("a", "1", None));
        let b = run_cells(&other, 2, |cells| cells.put_at("b", "2", None));
        assert_eq!((fields(&one), fields(&other)), (vec!["a=1".to_owned()], vec!["b=2".to_owned()]));
        merge_into(&one, &b);
        merge_into(&other, &a);
        assert_eq!((fields(&one), fields(&other)), (vec!["a=1".to_owned(), "b=2".to_owned()], fields(&one)));
        let position = Position::of(KEYS[0]);
        assert_eq!(one.live(position.partition(1), 1, 0), 1);
        assert_eq!(
            one.keys(Position(0)..=Position(u64::MAX / 2), 9, 0).expect("read").0.len()
                + one.keys(Position(u64::MAX / 2 + 1)..=Position(u64::MAX), 9, 0).expect("read").0.len(),
            1
        );
        run_cells(&one, 1, |cells| cells.remove_at("a"));
        assert_eq!(fields(&one), ["b=2"]);
    }

    #[test]
    fn clearing_deletes_the_cells_that_it_has_seen_and_no_others() {
        let [one, other] = [bucket(), bucket()];
        let first = run_cells(&one, 1, |cells| cells.put_at("a", "1", None));
        merge_into(&other, &first);
        let cleared = run_cells(&one, 1, |cells| cells.clear());
        assert!(fields(&one).is_empty());
        let late = run_cells(&other, 2, |cells| cells.put_at("b", "2", None));
        merge_into(&one, &late);
        merge_into(&other, &cleared);
        assert_eq!((fields(&one), fields(&other)), (vec!["b=2".to_owned()], vec!["b=2".to_owned()]));
        // A new key of that name does not have the old cells.
        run_cells(&one, 1, |cells| cells.clear());
        run_cells(&one, 1, |cells| cells.put_at("a", "3", None));
        merge_into(&one, &first);
        assert_eq!(fields(&one), ["a=3"]);
    }
}
