//! Scans: the records of packs, merged in order with the loose ones.

use std::ops::RangeInclusive;

use slipring_model::{BucketId, Position, record_name};

use super::{PackedEngine, codec, damaged, is_pack, pack_position};
use crate::{Engine, Error, RecordKey};

/// The receiver of a scan, as in [`Engine::scan`].
type Visitor<'v> = &'v mut dyn FnMut(Position, &[u8], Option<&[u8]>) -> bool;

/// A record of a pack that waits for its turn.
struct Unpacked {
    position: Position,
    name: Vec<u8>,
    /// `None` if the pack is damaged.
    cell: Option<Vec<u8>>,
}

impl Unpacked {
    fn place(&self) -> (Position, &[u8]) {
        (self.position, &self.name)
    }
}

/// One pass over a range of a bucket.
pub(super) struct Unpacker<'s> {
    bucket: BucketId,
    range: RangeInclusive<Position>,
    after: Option<(Position, &'s [u8])>,
    with: Visitor<'s>,
    /// The records of the packs at one position, last first.
    pending: Vec<Unpacked>,
    /// Present once the scan has ended early.
    outcome: Option<Result<(), Error>>,
}

impl<'s> Unpacker<'s> {
    pub(super) fn new(
        bucket: BucketId,
        range: RangeInclusive<Position>,
        after: Option<(Position, &'s [u8])>,
        with: Visitor<'s>,
    ) -> Self {
        let start = after.map_or(*range.start(), |(position, _)| position.max(*range.start()));
        Self { bucket, range: start..=*range.end(), after, with, pending: Vec::new(), outcome: None }
    }

    /// Scans `engine`. Uses the filters of `owner`, and adds each pack and each loose member to them.
    pub(super) fn run(mut self, engine: &dyn Engine, owner: Option<&PackedEngine>) -> Result<(), Error> {
        if self.range.is_empty() {
            return Ok(());
        }
        let bucket = self.bucket;
        let range = self.range.clone();
        let first_pack = pack_position(*range.start());
        let starts_at_pack = first_pack == *range.start();
        // Packs before `after` may contain records behind it.
        let after = self.after.filter(|_| !starts_at_pack);
        let learner = owner.filter(|owner| !owner.has_complete_filters());
        let visit = &mut |position, name: &[u8], record: Option<&[u8]>| {
            if is_pack(position, name) {
                if let Some(owner) = owner {
                    owner.packs.insert(position);
                }
                self.unpack(position, name, record);
            } else if self.is_wanted(position, name) {
                if let Some(owner) = learner {
                    owner.note_loose(position, name);
                }
                self.visit_loose(position, name, record);
            }
            self.outcome.is_none()
        };
        let at = RecordKey { bucket, position: first_pack, key: &[] };
        if !starts_at_pack && owner.is_none_or(|owner| owner.may_have_pack(at)) {
            engine.scan(bucket, first_pack..=first_pack, None, visit)?;
        }
        engine.scan(bucket, range, after, visit)?;
        while let Some(record) = self.pending.pop() {
            self.visit(record.position, &record.name, record.cell.as_deref());
        }
        self.outcome.unwrap_or(Ok(()))
    }

    fn is_wanted(&self, position: Position, name: &[u8]) -> bool {
        self.range.contains(&position) && self.after.is_none_or(|after| after < (position, name))
    }

    fn visit(&mut self, position: Position, name: &[u8], record: Option<&[u8]>) {
        if self.outcome.is_none() && !(self.with)(position, name, record) {
            self.outcome = Some(Ok(()));
        }
    }

    fn visit_pending_before(&mut self, position: Position, name: &[u8]) {
        while let Some(record) = self.pending.pop_if(|record| record.place() < (position, name)) {
            self.visit(record.position, &record.name, record.cell.as_deref());
        }
    }

    fn visit_loose(&mut self, position: Position, name: &[u8], record: Option<&[u8]>) {
        self.visit_pending_before(position, name);
        // A record that leaves its pack during the scan is met twice.
        if self.pending.last().is_none_or(|record| record.place() != (position, name)) {
            self.visit(position, name, record);
        }
    }

    fn unpack(&mut self, position: Position, header: &[u8], bytes: Option<&[u8]>) {
        self.visit_pending_before(position, header);
        match bytes.map(codec::decode) {
            Some(Ok(pack)) => {
                for (subkey, cell) in pack.records() {
                    let name =
                        subkey.map_or_else(|| header.to_vec(), |subkey| record_name::of_cell(header, subkey));
                    let position = Position::of(&name);
                    if self.is_wanted(position, &name) {
                        self.pending.push(Unpacked { position, name, cell: Some(cell.to_vec()) });
                    }
                }
            }
            _ => self.note_damage(position, header),
        }
        self.pending.sort_unstable_by(|one, other| other.place().cmp(&one.place()));
    }

    /// Shows a damaged pack as a damaged header, at the first position of the range at which records may be missing.
    fn note_damage(&mut self, position: Position, header: &[u8]) {
        let start = *self.range.start();
        let end = *self.range.end();
        // A scan for the members of one key ignores headers, and would take the key for empty.
        if start < end && pack_position(start) == pack_position(end) {
            let pack = RecordKey { bucket: self.bucket, position, key: header };
            self.outcome.get_or_insert(Err(damaged(pack)));
        } else {
            self.pending.push(Unpacked { position: position.max(start), name: header.to_vec(), cell: None });
        }
    }
}
