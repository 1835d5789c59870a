//! The purge of traces changes no value of a key in any state of some small scenes, and each mistake does.

#[cfg(test)]
mod record;
#[cfg(test)]
mod replica;
#[cfg(test)]
mod scene;

use bytes::Bytes;
use scene::{EXACT, Mistake, NO_RETURN, Scene};
use slipring_service::Change;

static PUT: Change = Change::Put { value: Bytes::from_static(b"10"), expires_at: None, seen: None };
static PUT_AGAIN: Change = Change::Put { value: Bytes::from_static(b"20"), expires_at: None, seen: None };
static DELETE: Change = Change::Remove { seen: None };
static INCREMENT: Change = Change::Add(1);

/// Three rounds are the fewest that free a trace.
fn scene(writes: &[(&'static Change, &'static [usize])]) -> Scene {
    Scene { writes: writes.to_vec(), rounds: 3, ..Scene::default() }
}

fn deletion() -> Scene {
    scene(&[(&PUT, &[0]), (&DELETE, &[0])])
}

/// The second deletion keeps the baseline of the first sum, after another replica has removed it with the trace.
fn counter() -> Scene {
    scene(&[(&INCREMENT, &[0]), (&DELETE, &[0]), (&DELETE, &[1]), (&INCREMENT, &[0])])
}

#[test]
fn deletion_survives_a_late_message_and_a_power_loss() {
    assert_eq!(Scene { has_late_message: true, fragile: Some(0), ..deletion() }.search(), None);
}

#[test]
fn concurrent_deletion_survives_a_late_message() {
    let concurrent = scene(&[(&PUT, &[0]), (&DELETE, &[1])]);
    assert_eq!(Scene { has_late_message: true, ..concurrent }.search(), None);
}

#[test]
fn new_value_survives_the_purge_with_stopped_clocks() {
    let again = scene(&[(&PUT, &[0]), (&DELETE, &[0, 1]), (&PUT_AGAIN, &[0, 1, 2])]);
    assert_eq!(Scene { rounds: 4, has_stopped_clocks: true, ..again }.search(), None);
}

#[test]
fn increment_of_a_deleted_value_stays_exact() {
    let increment = scene(&[(&PUT, &[0]), (&DELETE, &[0]), (&INCREMENT, &[1])]);
    assert_eq!(Scene { has_late_message: true, ..increment.clone() }.search(), None);
    assert_eq!(Scene { fragile: Some(0), ..increment }.search(), None);
}

#[test]
fn counter_that_begins_again_stays_exact() {
    assert_eq!(counter().search(), None);
    let again = scene(&[(&INCREMENT, &[0]), (&DELETE, &[0]), (&INCREMENT, &[0])]);
    assert_eq!(Scene { fragile: Some(0), ..again }.search(), None);
}

/// A replica sends an unsynced tombstone under the epoch that has sealed it, and loses power. The tombstone arrives after the
/// exchanges of the next round. If it counted as seen by all, it would give way to a newer cell that still has the deleted value.
#[test]
fn deletion_that_only_a_message_holds_stays_in_force() {
    let increment = scene(&[(&PUT, &[0]), (&DELETE, &[0]), (&INCREMENT, &[1])]);
    assert_eq!(Scene { has_late_message: true, fragile: Some(0), ..increment }.search(), None);
}

#[test]
fn mistake_brings_back_a_value_or_changes_a_counter() {
    let scenes = [
        (Mistake::NoFence, Scene { has_late_message: true, ..deletion() }, NO_RETURN),
        (Mistake::RetryKeepsCell, Scene { has_late_message: true, ..deletion() }, NO_RETURN),
        (Mistake::ConfirmBeforeSync, Scene { fragile: Some(0), ..deletion() }, NO_RETURN),
        (Mistake::ConfirmByMajority, deletion(), NO_RETURN),
        (Mistake::SumWithoutOrigin, counter(), EXACT),
    ];
    for (mistake, scene, property) in scenes {
        let found = Scene { mistake: Some(mistake), ..scene }.search();
        println!("{mistake:?}: {found:?}");
        assert_eq!(found.map(|(broken, _)| broken), Some(property), "{mistake:?}");
    }
}
