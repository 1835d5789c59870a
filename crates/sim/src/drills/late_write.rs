//! No late write: once a write has reached its time limit, it cannot replace a newer value.

use super::{key_of, perform, require, set, write};
use crate::history::{Action, BucketKind, Outcome};
use crate::violation::Violation;
use crate::world::World;

const BUCKET: BucketKind = BucketKind::Buffered;
/// The delay of the forwarded write. It arrives shortly after the newer one is acknowledged.
const DELAY_MS: u64 = 1_400;

pub(crate) fn run(world: &mut World) -> Result<(), Violation> {
    let key = key_of(world, 0, BUCKET)?;
    write(world, 1, BUCKET, &key, set("first"))?;
    world.network.slow(1, 0, DELAY_MS);
    let outcome = perform(world, 1, BUCKET, &key, set("older"))?;
    require(matches!(outcome, Outcome::Unknown(_)), "drill", || {
        format!("the slow write ended as {outcome:?}")
    })?;
    write(world, 2, BUCKET, &key, set("newer"))?;
    world.run_for(DELAY_MS)?;
    let found = perform(world, 2, BUCKET, &key, Action::Get)?;
    require(found == Outcome::Found(Some("newer".to_owned())), "no_late_write", || {
        format!("{key} ends as {found:?}")
    })
}
