//! The timer of an idle node rests, and a first request wakes it. So that request ends at its time limit, and no later.

use super::{key_of, perform, require, run, set};
use crate::check::no_late_write::REQUEST_TIMEOUT_MS;
use crate::history::{BucketKind, Outcome};
use crate::violation::Violation;
use crate::world::World;

const BUCKET: BucketKind = BucketKind::Buffered;
/// Two intervals of the timer, and the steps of the simulator.
const LATE_MS: u64 = 30;

fn write_without_answers(world: &mut World) -> Result<(), Violation> {
    let key = key_of(world, 0, BUCKET)?;
    // The write meets the rest at another point for each seed.
    world.run_for(1_000 + world.seed * 20)?;
    (1..super::HOSTS).for_each(|host| world.network.block(host, 0));
    let began_ms = world.journal.now_ms();
    let outcome = perform(world, 0, BUCKET, &key, set("value"))?;
    let took_ms = world.journal.now_ms() - began_ms;
    let is_in_time =
        matches!(outcome, Outcome::Unknown(_)) && took_ms.abs_diff(REQUEST_TIMEOUT_MS) <= LATE_MS;
    require(is_in_time, "time_limit", || format!("the write ended as {outcome:?} after {took_ms} ms"))
}

#[test]
fn first_request_of_an_idle_node_ends_in_time() {
    for report in (0..6).map(|seed| run(write_without_answers, seed, None)) {
        assert_eq!(report.verdict, Ok(()), "{}", report.story());
    }
}
