//! A backup has an acknowledged write, also if the first replica of its key lacks that write.

use slipring_model::{Position, Room};
use slipring_node::Internals;
use slipring_node::backup::{SavedPage, Step};

use super::{PATIENCE_MS, has_value, key_of, node, require, set, write};
use crate::history::BucketKind;
use crate::violation::Violation;
use crate::world::World;

const BUCKET: BucketKind = BucketKind::Buffered;
const STALE: usize = 0;

pub(crate) fn run(world: &mut World) -> Result<(), Violation> {
    let (key, disk) = (key_of(world, STALE, BUCKET)?, world.host(STALE).disks.cells.clone());
    write(world, STALE, BUCKET, &key, set("first"))?;
    disk.set_room(Room::Spent);
    world.run_for(2_000)?;
    write(world, 1, BUCKET, &key, set("second"))?;
    require(!has_value(world, STALE, BUCKET, &key, "second"), "drill", || {
        "a full disk took a write".to_owned()
    })?;
    // In every second run the replica can catch up. Otherwise another one must answer.
    if world.seed % 2 == 1 {
        disk.set_room(Room::Ample);
    }
    let step = Step::Page(BUCKET.id(), Position::of(key.as_bytes()));
    let (asked, question) = (node(world, STALE)?, postcard::to_vec(&(0_u64, step)).expect("plain data"));
    let answer = world
        .run_task(STALE, PATIENCE_MS, async move { Internals::of(&asked).backup_step(&question).await })?;
    let page = answer.and_then(Result::ok).and_then(|answer| postcard::from_bytes::<SavedPage>(&answer).ok());
    let saved = page.iter().flat_map(|page| &page.records).find(|record| record.name == key);
    let value = saved.and_then(|record| record.writes.last()?.value.clone());
    require(value.as_deref() == Some(b"second"), "backup", || format!("the backup has {value:?} for {key}"))
}
