//! Cells of keys that were cleared.
//!
//! They are dead: no request sees them. So the pages for other replicas leave them out, and each replica removes its
//! own ones in the background. The cells of an expired key live until a clearing covers them. Otherwise a replica that has
//! missed a longer time to live could remove them.
//!
//! A dead cell that other replicas may still need is *buried* instead: it becomes a tombstone, which travels and waits for the purge.

use bytes::Bytes;
use slipring_model::{Error, PartitionId, Position, record_name};
use slipring_replication::PageEntry;
use slipring_service::{Cell, Content};

use crate::bucket::records::live::Difference;
use crate::bucket::records::scan::PieceSize;
use crate::bucket::records::verdicts::{Found, Headers, Verdicts, dead_among};
use crate::bucket::write_set::WriteSet;
use crate::bucket::{QuorumReplica, decode};
use crate::budget::Backlog;

/// The result of one piece of removal.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Swept {
    /// The headers of keys that have cells and no value. They need a clearing.
    pub ended: Vec<Bytes>,
    /// The removed or buried records, among all records of the piece.
    pub found: Backlog,
    /// The position to continue at.
    pub next: Option<Position>,
}

/// Takes the dead cells out of a page. `cells` are all cells of the page, in its order.
pub(crate) fn take_out(
    bucket: &QuorumReplica,
    page: &mut Vec<PageEntry<Bytes>>,
    cells: Vec<Found>,
) -> Result<(), Error> {
    let Verdicts { dead, half_dead, ended } = dead_among(bucket, cells, |name| bucket.doubt_key(name))?;
    if let Some(name) = dead.first().or(half_dead.first()).map(|cell| &cell.name).or(ended.first()) {
        bucket.partition(Position::of(name)).has_dead_cells = true;
    }
    let mut dead = dead.iter().peekable();
    page.retain(|entry| dead.next_if(|dead| dead.name == entry.key).is_none());
    Ok(())
}

/// Whether cells of a partition may have died since the last call.
pub fn take_note(bucket: &QuorumReplica, partition: PartitionId) -> bool {
    std::mem::take(&mut bucket.partition(partition.start(bucket.bits)).has_dead_cells)
}

/// Notes that a sweep of a partition has not come to its end.
pub fn note_again(bucket: &QuorumReplica, partition: PartitionId) {
    bucket.partition(partition.start(bucket.bits)).has_dead_cells = true;
}

/// Removes the dead cells among the next records of a partition.
///
/// `is_alone` returns whether this node has the only copy. Then the header of a key without a value and without cells is
/// removed as well.
pub fn sweep_some(
    bucket: &QuorumReplica,
    from: Position,
    is_alone: impl Fn() -> bool,
) -> Result<Swept, Error> {
    let mut partition = bucket.partition(from);
    if partition.is_over {
        return Ok(Swept::default());
    }
    let is_alone = is_alone();
    let end = from.partition(bucket.bits).end(bucket.bits);
    let mut visited = 0;
    let (mut cells, mut headers, mut expired) = (Vec::new(), Vec::new(), Vec::new());
    let next = bucket.scan_piece(from..=end, PieceSize::USUAL, |position, name, record| {
        visited += 1;
        let Some(cell) = bucket.decode(position, name, record) else { return true };
        if record_name::is_cell(name) {
            cells.push(Found::of(position, name, &cell));
        } else if is_alone && cell.is_bare() && cell.cleared().is_some() {
            headers.push(Found::of(position, name, &cell));
        } else if is_unended(&cell) {
            expired.push(Bytes::copy_from_slice(name));
        }
        true
    })?;
    let (mut batch, mut bare) = (WriteSet::default(), WriteSet::default());
    let Verdicts { dead, half_dead, mut ended } = dead_among(bucket, cells, |name| bucket.doubt_key(name))?;
    expired.retain(|name| !ended.contains(name));
    ended.extend(expired);
    let merges = partition.merges(is_alone);
    let mut owners = Headers::default();
    for cell in dead {
        // Another replica may still be raising one of its sums.
        if merges && cell.has_counted {
            bury(bucket, &mut owners, &cell, &mut batch)?;
        } else {
            batch.remove(cell.position, &cell.name, cell.counts);
        }
    }
    for cell in half_dead.iter().filter(|_| partition.quorum.uses_intents) {
        bury(bucket, &mut owners, cell, &mut batch)?;
    }
    partition.has_dead_cells |= !ended.is_empty();
    bucket.store_all(&mut *partition, &batch)?;
    for header in headers {
        if has_cells(bucket, &header)? {
            partition.has_dead_cells = true;
        } else {
            bare.remove(header.position, &header.name, header.counts);
        }
    }
    bucket.store_all(&mut *partition, &bare)?;
    let found = Backlog { due: (batch.len() + bare.len() + ended.len()) as u64, kept: visited as u64 };
    Ok(Swept { ended, found, next })
}

fn bury(
    bucket: &QuorumReplica,
    headers: &mut Headers,
    cell: &Found,
    batch: &mut WriteSet,
) -> Result<(), Error> {
    let header = decode(headers.of_member(bucket, &cell.name)?)?;
    let stored = bucket.cell(cell.position, &cell.name)?;
    let buried = decode(stored.as_deref())?.buried(&header);
    let mut record = Vec::new();
    buried.encode(&mut record);
    let difference = Difference::between(stored.as_deref(), cell.counts, &buried);
    batch.add_record(cell.position, &cell.name, &difference, Some(&record));
    Ok(())
}

/// Whether a header has expired, and no clearing has followed. The purge removes only cleared ones.
pub(super) fn is_unended(header: &Cell<'_>) -> bool {
    header.is_spent()
        && header.cleared().is_some()
        && header.siblings.iter().any(|sibling| sibling.content != Content::Tombstone)
}

/// Whether there are any cells of the key with this header.
pub(super) fn has_cells(bucket: &QuorumReplica, header: &Found) -> Result<bool, Error> {
    let mut has_cells = false;
    bucket.scan_members(&header.name, header.position.of_cells(), |_, _| {
        has_cells = true;
        false
    })?;
    Ok(has_cells)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use slipring_model::limits::SCAN_PIECE_RECORDS;
    use slipring_model::{Actor, BucketId, BucketPolicy, Room};
    use slipring_service::{Cells, Context, Scope};
    use slipring_storage::{Engine, MemoryEngine};

    use super::*;
    use crate::bucket::transaction::{self, Step};
    use crate::bucket::{CellAddress, Clearing, DropTimes};

    const KEY: &[u8] = b"k";
    const FIELDS: usize = 3 * SCAN_PIECE_RECORDS;

    fn bucket() -> QuorumReplica {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
        let name = "default".parse().expect("a name");
        QuorumReplica::open(BucketId(0), name, BucketPolicy::durable(), engine, 1).expect("a bucket")
    }

    /// Runs a request on the key and all its cells.
    fn run(bucket: &QuorumReplica, is_alone: bool, change: impl Fn(&mut Cells<'_>)) -> Option<Bytes> {
        let actor = Actor { assignment: 1, incarnation: 1 };
        let position = Position::of(KEY);
        let address =
            CellAddress { position, key: KEY, actor, is_alone, others: Room::Ample, wall_ms: &|| Some(5) };
        let context = Context { now_ms: 5, random: 0, default_ttl_ms: None, keeps_siblings: false };
        let key = Bytes::from_static(KEY);
        let scope = Scope { names: Vec::new(), whole: vec![key.clone()] };
        let change = |_: &Context, cells: &mut Cells<'_>| {
            change(cells);
            Ok(())
        };
        let steps = vec![Step { key, scope, run: Box::new(change) }];
        transaction::execute(bucket, &address, context, 1, (steps, false)).expect("it ran").cell
    }

    fn put_fields(bucket: &QuorumReplica, is_alone: bool) -> Option<Bytes> {
        run(bucket, is_alone, |cells| {
            (0..FIELDS).for_each(|field| cells.put_at(field.to_string(), "v", None));
        })
    }

    fn partition() -> PartitionId {
        Position::of(KEY).partition(1)
    }

    /// Removes all dead cells. Returns the number of pieces, and the headers of keys that have ended.
    fn sweep(bucket: &QuorumReplica, is_alone: bool) -> (usize, Vec<Bytes>) {
        let (mut next, mut pieces, mut all) = (Some(partition().start(1)), 0, Vec::new());
        while let Some(from) = next {
            let swept = sweep_some(bucket, from, || is_alone).expect("nothing fails");
            (next, pieces) = (swept.next, pieces + 1);
            all.extend(swept.ended);
        }
        all.dedup();
        (pieces, all)
    }

    fn stored(bucket: &QuorumReplica) -> usize {
        let mut count = 0;
        let visit = &mut |_, _: &[u8], _: Option<&[u8]>| {
            count += 1;
            true
        };
        bucket.engine.scan(bucket.id, Position(0)..=Position(u64::MAX), None, visit).expect("read");
        count
    }

    fn compared(bucket: &QuorumReplica) -> usize {
        bucket.page(partition().start(1)..=partition().end(1), usize::MAX).expect("a page").0.len()
    }

    #[test]
    fn cells_of_a_cleared_key_are_removed_and_later_ones_stay() {
        for is_alone in [false, true] {
            let bucket = bucket();
            put_fields(&bucket, is_alone);
            assert!(!take_note(&bucket, partition()));
            run(&bucket, is_alone, |cells| cells.clear());
            assert!(take_note(&bucket, partition()) && !take_note(&bucket, partition()));
            run(&bucket, is_alone, |cells| cells.put_at("new", "v", None));
            assert_eq!((stored(&bucket), compared(&bucket)), (FIELDS + 2, 2));
            assert!(take_note(&bucket, partition()), "a comparison finds them again");
            assert!(sweep(&bucket, is_alone).0 > 3);
            assert_eq!((stored(&bucket), compared(&bucket)), (2, 2));
            run(&bucket, is_alone, |cells| cells.clear());
            sweep(&bucket, is_alone);
            assert_eq!(
                stored(&bucket),
                usize::from(!is_alone),
                "other replicas need the header of a deleted key"
            );
        }
    }

    #[test]
    fn cells_of_an_expired_key_wait_for_a_clearing() {
        let bucket = bucket();
        run(&bucket, false, |cells| cells.put("", Some(100)));
        put_fields(&bucket, false);
        let times = DropTimes { now_ms: 100, drop_ms: 100 };
        bucket.drop_some(partition(), times, |_| Some(false), &mut |_, _| {}).expect("it is dropped");
        assert!(take_note(&bucket, partition()));
        assert_eq!(sweep(&bucket, false).1, [KEY]);
        assert!(take_note(&bucket, partition()), "a later sweep looks again");
        assert_eq!((stored(&bucket), compared(&bucket)), (FIELDS + 1, FIELDS + 1));
        run(&bucket, false, |cells| cells.clear());
        assert_eq!(sweep(&bucket, false).1, [] as [Bytes; 0]);
        assert_eq!(stored(&bucket), 1);
    }

    #[test]
    fn clearing_of_a_bucket_covers_all_cells() {
        let bucket = bucket();
        put_fields(&bucket, false);
        let actor = Actor { assignment: 2, incarnation: 1 };
        let clearing =
            Clearing { actor, epoch: 1, is_alone: false, others: Room::Ample, wall_ms: &|| Some(9) };
        let mut next = Some(partition().start(1));
        let mut cleared = 0;
        while let Some(from) = next {
            let page = bucket.clear_some(from..=partition().end(1), &clearing).expect("it is cleared");
            (next, cleared) = (page.next, cleared + page.count);
        }
        assert_eq!(
            (cleared, sweep(&bucket, false).1),
            (1, Vec::new()),
            "one key, and nothing is left to clear"
        );
        assert_eq!(stored(&bucket), 1);
    }

    #[test]
    fn cells_without_a_header_stay() {
        let (source, bucket) = (bucket(), bucket());
        let bundle = put_fields(&source, false).expect("a bundle");
        let mut cells = slipring_service::Bundle::decode(&bundle).expect("a bundle").0;
        cells.remove(KEY).expect("a header");
        for (name, cell) in &cells {
            bucket.merge(Position::of(name), name, cell, 1).expect("merged");
        }
        sweep(&bucket, false);
        assert_eq!((stored(&bucket), compared(&bucket)), (FIELDS, FIELDS));
    }
}
