//! Runs a request on the cell of one key, under the lock of its partition.

use bytes::Bytes;
use slipring_model::{Actor, Error, ErrorKind, Position};
use slipring_service::keyspace::Intent;
use slipring_service::{Cell, Cells, Context, InvalidCell, with_cell};
use slipring_tasks::DiskSeries;

use crate::bucket::records::execution::is_overwrite;
use crate::bucket::records::partition::Edit;
use crate::bucket::{CellAddress, Executed, Locked, QuorumReplica, Refusal};
use crate::failure::{damaged, too_late};

impl QuorumReplica {
    /// Runs a service's function on the cell of a key, and stores the change that it makes.
    ///
    /// `epoch` is that of the layout under which the request was made.
    #[inline(always)]
    pub fn execute<R>(
        &self,
        address: &CellAddress<'_>,
        context: Context,
        epoch: u64,
        run: impl FnOnce(&Context, &mut Cells<'_>) -> R,
    ) -> Result<Executed<R>, Refusal> {
        let mut partition = self.enter(address.position)?;
        partition.admit(epoch)?;
        // The read and the write may both access the disk.
        let _series = DiskSeries::begin();
        let keep = |cell: &[u8]| Some(Bytes::copy_from_slice(cell));
        self.execute_in(Locked { partition: &mut partition, batch: None }, address, context, (run, keep))
    }

    #[inline(always)]
    pub(crate) fn execute_in<R>(
        &self,
        Locked { partition, batch }: Locked<'_>,
        address: &CellAddress<'_>,
        mut context: Context,
        (run, keep): (impl FnOnce(&Context, &mut Cells<'_>) -> R, impl FnOnce(&[u8]) -> Option<Bytes>),
    ) -> Result<Executed<R>, Refusal> {
        context.random = partition.draw(address.actor);
        self.find_early_sums(partition, address.key, address.is_alone)?;
        let may_lack_keys = self.may_lack_keys(address);
        let (mut run, mut response, mut change, mut failure) = (Some(run), None, None, None);
        let mut is_late = false;
        self.read(address.position, address.key, &mut |record| {
            let decoded = with_cell(record, |cell| {
                let (next, shortened) =
                    (partition.next_dot(address.actor), partition.quorum.retired.shorten(&cell.context));
                let mut cells = Cells::new(cell, context.now_ms).before(next).shortened(shortened.as_ref());
                if may_lack_keys {
                    cells.expect_other_keys();
                }
                cells.expect_late_writes(partition.merges(address.is_alone));
                cells.expect_stand_ins(partition.has_stand_ins(address.is_alone));
                response = run.take().map(|run| run(&context, &mut cells));
                if let Some(made) = cells.header_change() {
                    let Some(wall_ms) = (address.wall_ms)() else { return is_late = true };
                    let intent = cells.stated_intent();
                    let overwrite = (is_overwrite(made) && intent.is_none_or(Intent::is_overwrite))
                        .then(|| partition.next_dot(address.actor));
                    let edit = Edit { intent, ..address.edit(made, partition.next_stamp(wall_ms, cell)) };
                    change = Some((partition.change(record, cell, &edit), overwrite));
                }
            });
            failure = decoded.err();
        })?;
        let Some(response) = response else {
            return Err(self.unreadable(address.position, address.key, failure));
        };
        if is_late {
            return Err(too_late().into());
        }
        let Some((difference, overwrite)) = &change else {
            return Ok(Executed { response, cell: None, is_changed: false, overwrite: None });
        };
        let at = self.at(address.position, address.key);
        self.store_one(Locked { partition, batch }, at, difference, Some(address.others))?;
        let cell = if address.is_alone { None } else { keep(&partition.scratch) };
        partition.trim_scratch();
        Ok(Executed { response, cell, is_changed: true, overwrite: *overwrite })
    }

    /// Runs a read on the cell of a key, under the layout `epoch`. The read also gets a random number.
    #[inline(always)]
    pub fn inspect(
        &self,
        (position, key, actor): (Position, &[u8], Actor),
        epoch: u64,
        mut run: impl FnMut(&Cell<'_>, u64) -> Result<(), Error>,
    ) -> Result<(), Refusal> {
        let mut partition = self.enter(position)?;
        partition.admit(epoch)?;
        let (random, mut response, mut failure) = (partition.draw(actor), None, None);
        self.read(position, key, &mut |record| {
            failure = with_cell(record, |cell| response = Some(run(cell, random))).err()
        })?;
        Ok(response.ok_or_else(|| self.unreadable(position, key, failure))??)
    }

    /// The refusal for a record that is no cell. Notes it for repair.
    #[cold]
    fn unreadable(&self, position: Position, key: &[u8], cause: Option<InvalidCell>) -> Refusal {
        let Some(cause) = cause else {
            return Error::new(ErrorKind::Internal, "the engine did not answer").into();
        };
        self.note_damage(position, key);
        damaged(cause).into()
    }
}
