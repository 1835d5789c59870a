//! A hint stays while its replica lacks the newest write, also if the replica misses one during the delivery.

use slipring_model::Room;

use super::{has_value, key_of, reports, require, set, write};
use crate::history::BucketKind;
use crate::violation::Violation;
use crate::world::World;

const BUCKET: BucketKind = BucketKind::Buffered;
const TARGET: usize = 2;

pub(crate) fn run(world: &mut World) -> Result<(), Violation> {
    let key = key_of(world, 0, BUCKET)?;
    let disk = world.host(TARGET).disks.cells.clone();
    disk.set_room(Room::Spent);
    write(world, 0, BUCKET, &key, set("first"))?;
    world.run_for(200 + world.seed % 5 * 50)?;
    // The target takes the first value. Its acknowledgement waits, and arrives together with its refusal of the second one.
    disk.set_room(Room::Ample);
    (0..TARGET).for_each(|host| world.network.block(TARGET, host));
    world.run_until(600, |world| has_value(world, TARGET, BUCKET, &key, "first"))?;
    disk.set_room(Room::Spent);
    write(world, 0, BUCKET, &key, set("second"))?;
    world.run_for(50)?;
    (0..TARGET).for_each(|host| world.network.unblock(TARGET, host));
    world.run_for(2_000)?;
    require(!has_value(world, TARGET, BUCKET, &key, "second"), "drill", || {
        "a full disk took a write".to_owned()
    })?;
    let has_hint = reports(world, 0, "slipring_hints_waiting 1")?;
    require(has_hint, "hints", || {
        format!("host {TARGET} lacks the newest value of {key}, and no hint says so")
    })
}
