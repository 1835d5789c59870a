//! A small hash is one record. If that is damaged, its node fetches all members, although it no longer knows their names.

use std::sync::Arc;

use slipring_model::Position;
use slipring_storage::{Engine, scan_unpacked};

use super::{PATIENCE_MS, become_whole, key_of, node, reports, require};
use crate::history::BucketKind;
use crate::violation::Violation;
use crate::workload::redis::Redis;
use crate::world::World;

const BUCKET: BucketKind = BucketKind::Fsync;

pub(crate) fn run(world: &mut World) -> Result<(), Violation> {
    let key = key_of(world, 0, BUCKET)?;
    ask(world, format!("HSET {key} a 1 b 2 c 3 d 4"))?;
    world.run_for(200)?;
    let disk = world.host(0).disks.cells.clone();
    let range = Position::of(key.as_bytes()).of_cells();
    let cells = || {
        let mut cells = Vec::new();
        let scanned = scan_unpacked(&disk, BUCKET.id(), range.clone(), &mut |_, _, cell| {
            cells.push(cell.map(<[u8]>::to_vec));
            true
        });
        scanned.ok().map(|()| cells)
    };
    let before = cells();
    require(before.as_ref().is_some_and(|cells| cells.len() == 5), "drill", || format!("{before:?}"))?;

    if world.seed.is_multiple_of(2) {
        disk.flip_bit(0);
    } else {
        disk.damage_table(BUCKET.id(), &(*range.start()..=*range.start()));
    }
    require(cells().is_none(), "drill", || "the damage has missed the pack".to_owned())?;
    let reply = ask(world, format!("HMGET {key} a b c d"))?;
    let is_right = reply.as_ref().is_none_or(|values| values == &["1", "2", "3", "4"]);
    require(is_right, "no_lost_write", || format!("a damaged hash is read as {reply:?}"))?;

    // The first readable state must be whole, because it counts in quorums.
    world.run_until(PATIENCE_MS, |_| !disk.has_damaged_table() && cells().is_some())?;
    require(cells() == before, "no_lost_write", || format!("the repaired hash has {:?}", cells()))?;
    become_whole(world)?;
    require(reports(world, 0, "slipring_damage_unrepaired 0")?, "half_alive", || "damage is left".to_owned())
}

/// The reply of the first host, unless it is an error.
fn ask(world: &mut World, line: String) -> Result<Option<Vec<String>>, Violation> {
    let node = node(world, 0)?;
    let workload = Arc::clone(&world.workload);
    let task = async move {
        let words: Vec<&str> = line.split(' ').collect();
        Redis::new(node, "drill".to_owned(), workload).ask_any(BUCKET.id(), &words).await?.ok()
    };
    Ok(world.run_task(0, PATIENCE_MS, task)?.flatten())
}
