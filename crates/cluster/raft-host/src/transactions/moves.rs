//! Copies the pages of renamed collections into the shards of their new keys, a piece at a time.
//!
//! Invariant: the transaction locks both objects before it stores the first piece. So no upkeep removes a page.

use std::collections::BTreeMap;
use std::mem::take;

use slipring_model::{Moment, Position};
use slipring_replica::fetched::{Found, Wanted};
use slipring_replica::{Divided, ObjectMove};
use slipring_service::ledger::{RecordChange, ShardWrites};

use super::attempt::{Attempt, Failure};

/// The bytes of one step. The last piece for each shard joins the commit.
const PIECE_BYTES: usize = 1024 * 1024;

/// Stages the pages of all moves, and adds the rest to the writes. `renew` gives the deadline after each full piece.
pub(super) async fn copy(
    attempt: &mut Attempt,
    divided: &mut Divided,
    shards: u8,
    mut renew: impl FnMut() -> Moment,
) -> Result<(), Failure> {
    let mut by_shard = BTreeMap::<u8, Vec<ObjectMove>>::new();
    for moved in take(&mut divided.moves) {
        by_shard.entry(Position::of(&moved.to).shard(shards)).or_default().push(moved);
    }
    for (shard, moves) in by_shard {
        // Each piece has the anchors, so the prepared transaction keeps the locks of the objects.
        let anchors: Vec<RecordChange> =
            moves.iter().enumerate().map(|(number, moved)| moved.anchor(number)).collect();
        let mut piece = ShardWrites { changes: anchors.clone(), ..ShardWrites::default() };
        let mut new_objects: Vec<Wanted> = moves.iter().map(|moved| cells(&moved.to, None, 0)).collect();
        for moved in &moves {
            let mut question = Some(cells(&moved.from, None, PIECE_BYTES));
            while let Some(wanted) = question.take() {
                let add = |_, _, found: Vec<Found>| {
                    for found in found {
                        let Found::Cells { records, next, .. } = found else { continue };
                        for (name, record) in records {
                            piece.changes.extend(moved.page(&name, &record, piece.changes.len()));
                        }
                        question = next.map(|next| cells(&moved.from, Some(next), PIECE_BYTES));
                    }
                };
                attempt.lock(vec![wanted], &[], add).await?;
                if piece.bytes() >= PIECE_BYTES {
                    attempt.lock(take(&mut new_objects), &[], |_, _, _| {}).await?;
                    let changes = std::mem::replace(&mut piece.changes, anchors.clone());
                    attempt
                        .stage(Position::of(&moved.to), ShardWrites { changes, ..ShardWrites::default() })
                        .await?;
                    attempt.deadline = renew();
                }
            }
        }
        divided.writes.entry(shard).or_default().changes.splice(..0, piece.changes);
    }
    Ok(())
}

fn cells(object: &bytes::Bytes, from: Option<Position>, bytes: usize) -> Wanted {
    let from = from.unwrap_or_else(|| *Position::of(object).of_cells().start());
    Wanted::Cells { owner: object.clone(), from, bytes }
}
