//! Transactions: several requests on records of one partition, under one lock and in one batch.
//!
//! A request on cells with subkeys is a transaction of its own: it changes the cells and the header of its key.
//!
//! All changes of a transaction share one timestamp. So if two transactions change the same records at the same time on
//! different replicas, the same one wins for every record.

mod on_demand;
pub(super) mod records;
mod removal;
mod writing;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use slipring_clients::Reservation;
use slipring_model::{Dot, Error, ErrorKind, Mutant, Position, Timestamp, limits, record_name};
use slipring_service::keyspace::{Write, is_continued};
use slipring_service::{
    Bundle, Cell, Cells, Change, Context, Kind, Queried, Query, Rules, Scope, Subcells, digest_of,
};
use slipring_tasks::run_for;

use super::batch::Batch;
use super::dead_cells::Headers;
use super::live::Difference;
use super::moves::Refusal;
use super::partition::Edit;
use super::room::{Demand, Purpose};
use super::{Bucket, CellAddress, Executed, Partition, decode, not_a_cell};
use crate::failure::{damaged, too_late};
pub use on_demand::{Runner, Uses, execute_on_demand, keeps_a_member};
use records::{Records, Touched, cells_of, check_size, record_beside, touch};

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
    steps: (Vec<Step<'_>>, bool),
) -> Result<Executed<Result<(), Error>>, Refusal> {
    let mut partition = bucket.enter(address.position)?;
    partition.admit(epoch)?;
    execute_in(bucket, &mut partition, address, context, steps, false)
}

/// As [`execute`], for one request with a query. `step` makes the request from the answers, which are of the same instant.
///
/// # Errors
/// `Stale` also if the order of the key is not ready.
pub fn execute_query<'s>(
    bucket: &Bucket,
    address: &CellAddress<'_>,
    (context, epoch): (Context, u64),
    (query, rules): (&Query, &'static dyn Rules),
    step: impl FnOnce(Queried) -> Step<'s>,
) -> Result<Executed<Result<(), Error>>, Refusal> {
    let mut partition = bucket.enter(address.position)?;
    partition.admit(epoch)?;
    partition.summaries.release(address.key);
    let queried = super::orders::answer(bucket, &Bytes::copy_from_slice(address.key), query, rules)?
        .ok_or(Refusal::Stale)?;
    execute_in(bucket, &mut partition, address, context, (vec![step(queried)], false), true)
}

/// With `has_query`, the only request has a query, so this copy has all cells that a quorum has of its key.
fn execute_in(
    bucket: &Bucket,
    partition: &mut Partition,
    address: &CellAddress<'_>,
    context: Context,
    (steps, is_all_or_none): (Vec<Step<'_>>, bool),
    has_query: bool,
) -> Result<Executed<Result<(), Error>>, Refusal> {
    let unchanged = |response| Executed { response, cell: None, is_changed: false, overwrite: None };
    let (mut records, mut bytes) = (Records::new(), 0);
    let memory = bucket.reservation();
    for step in &steps {
        bucket.find_early_sums(partition, &step.key, address.is_alone)?;
        touch(bucket, (&mut records, &mut bytes), address.position, &step.key, &step.scope, &memory)?;
    }
    let mut steps = match bucket.may_lack_keys(address) {
        true => steps.into_iter().map(Step::expecting_other_keys).collect(),
        false => steps,
    };
    let has_whole = steps.iter().any(|step| !step.scope.whole.is_empty());
    let stamp = partition.shared_stamp(bucket, &records, (address.wall_ms)().ok_or_else(too_late)?)?;
    let run = || partition.run_steps(&mut steps, &mut records, address, stamp, context);
    let ran = run_for(bytes, run);
    partition.tidy();
    let is_complete = match ran? {
        Ok(is_complete) => is_complete,
        Err(error) => return Ok(unchanged(Err(error))),
    };
    if has_query && partition.merges(address.is_alone) && must_remove_singly(bucket, address, &records)? {
        for step in &mut steps {
            step.scope.whole.push(step.key.clone());
        }
        return execute_in(bucket, partition, address, context, (steps, is_all_or_none), false);
    }
    records.retain(|_, touched| touched.difference.is_some());
    if records.is_empty() || is_all_or_none && !is_complete {
        return Ok(unchanged(Ok(())));
    }
    // A request on all cells of a key does not load the dead ones, and a new record may replace one.
    for (name, touched) in records.iter_mut().filter(|(name, _)| has_whole && record_name::is_cell(name)) {
        if let Some(difference) = touched.difference.as_mut().filter(|difference| difference.before == 0) {
            difference.was =
                partition.counts_of(&decode(record_beside(bucket, address.position, name)?.as_deref())?);
        }
    }
    let cell = store_touched(bucket, partition, records, Purpose::Write, (address, !address.is_alone))?;
    Ok(Executed { response: Ok(()), cell, is_changed: true, overwrite: None })
}

/// Whether a request with a query has cleared its key, perhaps because it has counted no other cell. It then runs again with all cells,
/// if they fit, so that it removes none that is still on its way.
fn must_remove_singly(bucket: &Bucket, address: &CellAddress<'_>, records: &Records) -> Result<bool, Error> {
    let Some((name, Touched { record, difference: Some(_) })) = records.get_key_value(address.key) else {
        return Ok(false);
    };
    let stored = bucket.cell(address.position, name)?;
    let is_cleared = decode(record.as_deref())?.cleared() != decode(stored.as_deref())?.cleared();
    // Half of the limit is left for the request's own changes.
    let mut bytes = limits::TRANSACTION_BYTES_MAX / 2;
    Ok(stored.is_some() && is_cleared && cells_of(bucket, name, &mut bytes).is_ok())
}

impl Partition {
    /// The timestamp for all changes of a transaction on these records.
    fn shared_stamp(&self, bucket: &Bucket, records: &Records, wall_ms: u64) -> Result<Timestamp, Error> {
        let mut last = Timestamp::default();
        for (name, touched) in records {
            let cell = decode(touched.record.as_deref());
            last = last.max(bucket.noting(Position::of(name), name, cell)?.last_stamp());
        }
        Ok(Timestamp::next(wall_ms, self.stamp_floor(), last))
    }

    /// Runs the requests in order. Returns whether each of them has changed something, or the error of the first one that failed.
    fn run_steps(
        &mut self,
        steps: &mut [Step<'_>],
        records: &mut Records,
        address: &CellAddress<'_>,
        stamp: Timestamp,
        mut context: Context,
    ) -> Result<Result<bool, Error>, Error> {
        let (mut is_complete, mut bytes) = (true, 0);
        for step in steps {
            context.random = self.draw(address.actor);
            let (response, changes) = self.run_step(records, step, address, stamp, &context)?;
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
    pub(super) fn run_step(
        &mut self,
        records: &Records,
        step: &mut Step<'_>,
        address: &CellAddress<'_>,
        stamp: Timestamp,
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
        let shortened = self.retired.shorten(&header.context);
        let cells = Cells::new(&header, context.now_ms).before(next).shortened(shortened.as_ref());
        let mut cells = cells.beside(&beside).with_others(&others);
        let merges = self.merges(address.is_alone);
        cells.expect_late_writes(merges);
        let response = (step.run)(context, &mut cells);
        if response.is_err() {
            return Ok((response, Vec::new()));
        }
        let changes_of_others = cells.take_writes_of_others();
        if changes_of_others.iter().any(|(name, _)| *name == step.key) {
            return Ok((Err(own_key_twice()), Vec::new()));
        }
        let (change, changes) = cells.into_writes(merges && step.scope.whole.contains(&step.key));
        let mut made = Vec::with_capacity(changes.len() + changes_of_others.len() + 1);
        let mut make = |name: Bytes, cell: &Cell<'_>, edit: Edit<'_>| {
            let difference = match record_name::is_cell(&name) {
                true => self.change_member(record(&name), cell, &edit),
                false => self.change(record(&name), cell, &Edit { key: &name, ..edit }),
            };
            made.push((name, self.record(&difference).map(<[u8]>::to_vec), difference));
        };
        // A restored member leaves its collection as it is.
        let kind = if !changes.is_empty() && matches!(change, Some(Write { change: Change::Put { .. }, .. }))
        {
            header.kind()
        } else {
            Kind::String
        };
        let edit = |change| Edit { kind, ..address.write(change, stamp) };
        for (name, change) in changes_of_others {
            make(name.clone(), &decode(record(&name))?, address.write(&change, stamp));
        }
        for (subkey, change) in &changes {
            if subkey.len() > limits::SUBKEY_BYTES_MAX {
                return Ok((Err(long_subkey()), Vec::new()));
            }
            let cell = match beside.remove(subkey) {
                Some(cell) => cell,
                None if step.scope.whole.contains(&step.key) => Cell::default(),
                None => return Ok((Err(outside_footprint()), Vec::new())),
            };
            make(record_name::of_cell(&step.key, subkey).into(), &cell, edit(change));
        }
        // The header comes last, so that its context covers the cells.
        if let Some(change) = &change {
            let has_cells = !changes.is_empty();
            make(step.key.clone(), &header, Edit { has_cells, ..edit(change) });
        }
        Ok((response, made))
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

/// Stores the changes of a transaction in one batch. Returns the bundle of the changed cells, if it is needed.
fn store_touched(
    bucket: &Bucket,
    partition: &mut Partition,
    touched: Records,
    purpose: Purpose,
    (address, needs_bundle): (&CellAddress<'_>, bool),
) -> Result<Option<Bytes>, Error> {
    let (mut batch, mut bundle, mut bytes) = (Batch::default(), Bundle::default(), 0);
    let mut demand = Demand::default();
    for (key, Touched { record, difference }) in touched {
        let Some(difference) = difference else { continue };
        let length = record.as_ref().map_or(0, Vec::len);
        bucket.add_demand(&mut demand, &key, length, &difference)?;
        bytes += key.len() + length;
        batch.add_record(Position::of(&key), &key, &difference, record.as_deref());
        if let Some(record) = record.filter(|_| needs_bundle) {
            bundle.0.insert(key, record.into());
        }
    }
    check_size(bytes)?;
    // The other replicas see only the cells, and recognize a consumer by the value that it ends.
    let purpose = if demand.ends_value { purpose } else { Purpose::Write };
    bucket.admit(&demand, purpose, Some(address.others))?;
    bucket.store_batch(partition, &batch)?;
    Ok(needs_bundle.then(|| bundle.encode()))
}

/// The copy of the header of a key, or the bundle of several records at one instant.
pub fn copy(bucket: &Bucket, position: Position, key: &Bytes, more: &Scope) -> Result<Option<Bytes>, Error> {
    if more.is_empty() {
        return bucket.cell(position, key);
    }
    let _unchanged = bucket.partition(position);
    let mut records = Records::new();
    // The write of these records may have happened, so their copy cannot be rejected.
    touch(bucket, (&mut records, &mut 0), position, key, more, &Reservation::default())?;
    let cells = records.into_iter().filter_map(|(name, touched)| Some((name, touched.record?.into())));
    Ok(Some(Bundle(cells.collect()).encode()))
}

/// The current copy of the records in an earlier one. `None` unless each of them has seen all that it had then.
pub fn copy_again(bucket: &Bucket, key: &Bytes, earlier: &Bytes) -> Option<Bytes> {
    let _unchanged = bucket.partition(Position::of(key));
    let again = |name: &Bytes, earlier: &Bytes| {
        let now = bucket.cell(Position::of(name), name).ok()??;
        let descends = Cell::decode(&now).ok()?.context.descends(&Cell::decode(earlier).ok()?.context);
        descends.then_some(now)
    };
    let Ok(Bundle(cells)) = Bundle::decode(earlier) else { return again(key, earlier) };
    let cells = cells.iter().map(|(name, earlier)| Some((name.clone(), again(name, earlier)?)));
    Some(Bundle(cells.collect::<Option<_>>()?).encode()).filter(|bundle| check_size(bundle.len()).is_ok())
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
    if bucket.evictor.is_some() {
        drop_evicted(bucket, partition, position, &mut cells)?;
    }
    let (mut batch, mut headers) = (Batch::default(), Headers::default());
    let mut demand = Demand::default();
    for (key, cell) in &cells {
        if key.len() > limits::RECORD_NAME_BYTES_MAX {
            return Err(Error::new(ErrorKind::Invalid, "the key is longer than 4096 bytes").into());
        }
        let record = record_beside(bucket, position, key)?;
        if record.is_none() && partition.floors.epoch > 0 && headers.is_dead(bucket, key, cell)? {
            continue;
        }
        let header = headers.of_member(bucket, key)?;
        let merged = partition.merge(record.as_deref(), cell, header).map(|mut merged| {
            // A header that replaces the stored one has come together with its members.
            merged.may_disagree &=
                partition.scratch != *cell || !merged.difference.as_ref().is_some_and(|new| new.is.is_live);
            merged
        });
        if !record_name::is_cell(key) && merged.as_ref().is_ok_and(|merged| merged.difference.is_some()) {
            headers.set(key, &partition.scratch);
        }
        let header = headers.of_member(bucket, key)?;
        bucket.add_merged(partition, &mut batch, &mut demand, key, header, merged)?;
    }
    bucket.admit(&demand, Purpose::consume_if(demand.ends_value), None)?;
    bucket.store_batch(partition, &batch)?;
    Ok(())
}

/// Drops the changes of collections that this cache has evicted. It would otherwise have only some of their members.
fn drop_evicted(
    bucket: &Bucket,
    partition: &mut Partition,
    position: Position,
    cells: &mut BTreeMap<Bytes, Bytes>,
) -> Result<(), Error> {
    let mut evicted = BTreeSet::new();
    for (name, cell) in cells.iter().filter(|(name, _)| !record_name::is_cell(name)) {
        let record = record_beside(bucket, position, name)?;
        let is_missing = record.is_none() && bucket.has_forgotten();
        if bucket.is_overlooked(name, record.as_deref(), cell) {
            bucket.evict_overlooked(partition, Position::of(name))?;
            evicted.insert(name.clone());
        } else if is_missing && Cell::decode(cell).is_ok_and(|header| is_continued(&header)) {
            evicted.insert(name.clone());
        }
    }
    cells.retain(|name, _| !evicted.contains(record_name::split(name).0));
    Ok(())
}

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;
