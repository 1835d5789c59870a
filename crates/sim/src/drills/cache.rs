//! A cache may lose a key, but it serves no replaced or deleted value once the cluster is whole.

use super::{HOSTS, become_whole, keys, perform, require, set, write};
use crate::history::{Action, BucketKind, Outcome};
use crate::violation::Violation;
use crate::world::World;

const BUCKET: BucketKind = BucketKind::Cache;
const AWAY: usize = 2;
const KEYS: usize = 24;

pub(crate) fn run(world: &mut World) -> Result<(), Violation> {
    for key in keys(KEYS) {
        write(world, 0, BUCKET, &key, set("first"))?;
    }
    world.run_for(200)?;
    let others = || (0..HOSTS).filter(|host| *host != AWAY);
    for host in others() {
        world.network.block(host, AWAY);
        world.network.block(AWAY, host);
    }
    world.run_for(3_000)?;
    // With deletions alone, the others evict no key that has a value.
    let is_deletion = |number: usize| world.seed % 2 == 1 || number.is_multiple_of(2);
    let changes: Vec<Action> =
        (0..KEYS).map(|number| if is_deletion(number) { Action::Delete } else { set("second") }).collect();
    for (key, change) in keys(KEYS).zip(changes) {
        write(world, 0, BUCKET, &key, change)?;
    }
    // The others evict everything.
    for limit in [64, 0] {
        others().for_each(|host| {
            world.host(host).process.iter().for_each(|process| process.memory.set_limit(limit))
        });
        world.run_for(600)?;
    }
    world.network.heal();
    become_whole(world)?;
    for (host, key) in (0..HOSTS).flat_map(|host| keys(KEYS).map(move |key| (host, key))) {
        let found = perform(world, host, BUCKET, &key, Action::Get)?;
        let is_current = found == Outcome::Found(None) || found == Outcome::Found(Some("second".to_owned()));
        require(is_current, "no_replaced_value", || format!("host {host} answers {found:?} for {key}"))?;
    }
    Ok(())
}
