//! A damaged table keeps no other node from becoming ready, is reported, and is rebuilt without a loss.

use slipring_model::Position;
use slipring_storage::Engine;

use super::{PATIENCE_MS, become_whole, has_value, keys, reports, require, set, status, write};
use crate::history::BucketKind;
use crate::violation::Violation;
use crate::world::World;

const BUCKET: BucketKind = BucketKind::Fsync;
const KEYS: usize = 20;

pub(crate) fn run(world: &mut World) -> Result<(), Violation> {
    for key in keys(KEYS) {
        write(world, 0, BUCKET, &key, set("value"))?;
    }
    world.run_for(200)?;
    let disk = world.host(0).disks.cells.clone();
    // One other replica is too few for a rebuild: it may lack a write that the absent one has acknowledged.
    world.kill(2, false);
    world.kill(1, false);
    world.kill(0, false);
    disk.damage_table(BUCKET.id(), &(Position(0)..=Position(u64::MAX / 2)));
    world.start(0);
    world.start(1);
    let is_ready =
        world.run_until(PATIENCE_MS, |world| world.node(1).is_some_and(|node| node.is_ready().is_ok()))?;
    require(is_ready, "half_alive", || "a healthy node waits for a damaged one".to_owned())?;
    world.run_until(PATIENCE_MS, |_| disk.has_damaged_table())?;
    let reasons = status(world, 1)?.stop_advice.wholeness.reasons;
    let is_reported = reasons.iter().any(|reason| reason.contains("damaged"))
        && !reports(world, 0, "slipring_damage_unrepaired 0")?;
    require(is_reported, "half_alive", || format!("damage is not reported, or was dropped: {reasons:?}"))?;
    world.start(2);
    world.run_until(PATIENCE_MS, |_| !disk.has_damaged_table())?;
    let lost = keys(KEYS).find(|key| !has_value(world, 0, BUCKET, key, "value"));
    require(lost.is_none(), "no_lost_write", || format!("the rebuilt table lacks {lost:?}"))?;
    become_whole(world)
}
