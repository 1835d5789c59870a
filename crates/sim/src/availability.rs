//! Runs that check that data is served during the faults too, while machines come and go and no operator repairs anything.
//!
//! A storm may excuse any rejection. Here the faults come in `episodes`, each of which leaves a connected majority. So `probes` can
//! demand an answer at any time, and `progress` can demand that the cluster finishes its work or names a true obstacle.

mod cluster;
mod episodes;
mod probes;
mod progress;

use std::ops::Range;

use fastrand::Rng;
use slipring_model::Bug;

use crate::check::check_layouts;
use crate::plan::Plan;
use crate::report::Report;
use crate::run::{run_each, run_world};
use crate::world::{Size, World};
use cluster::Cluster;
use episodes::Episode;
use probes::PROBES_SERVED;

/// The seed, modulo their number, selects the first episode. Any of those before `Replacement` may follow it.
const EPISODES: [Episode; 8] = [
    Episode::Leave,
    Episode::AllowedStop,
    Episode::NetworkPartition,
    Episode::Flapping,
    Episode::FailedJoin,
    Episode::Copy,
    Episode::Replacement,
    Episode::Departures,
];
const ZONES: usize = 3;
/// Longer than the silence after which a vote moves, so that a node can be away without being given up.
const REPLACE_AFTER_MS: u64 = 8_000;

/// Runs one seed. The same seed and bug give the same report.
#[must_use]
pub fn run(seed: u64, bug: Option<Bug>) -> Report {
    let mut rng = Rng::with_seed(seed);
    let founders = 3 + seed as usize / EPISODES.len() % 3;
    let episodes = draw_episodes(seed, founders, &mut rng);
    let hosts = founders + episodes.iter().map(|episode| episode.fresh_hosts()).sum::<usize>();
    let mut world = World::new(seed, Size { founders, hosts }, None);
    // The operator of the other runs would recover a layout group that has lost its majority.
    world.outage.is_prolonged = true;
    for host in &mut world.hosts {
        let zone = if host.index < founders { host.index % ZONES } else { rng.usize(..ZONES) };
        host.zone = Some(format!("zone-{zone}"));
        host.replace_after_ms = if episodes.contains(&Episode::Departures) { 0 } else { REPLACE_AFTER_MS };
    }
    let planted = bug.map(Bug::plant);
    let mut report = run_world(world, Plan::default(), |world, _| {
        let mut cluster = Cluster::form(world, rng)?;
        progress::settle(&mut cluster)?;
        for episode in episodes {
            episode.play(&mut cluster)?;
            progress::settle(&mut cluster)?;
        }
        cluster.read_everything()?;
        check_layouts(&world.observations)
    });
    drop(planted);
    // Each is a read and a write.
    report.operations += 2 * report.counts.get(PROBES_SERVED).map_or(0, |served| *served as usize);
    report
}

/// Runs many seeds on this many threads. Calls `each` with every report, in no order.
pub fn run_all(seeds: Range<u64>, threads: usize, bug: Option<Bug>, each: impl FnMut(Report) + Send) {
    run_each(seeds, threads, |seed| run(seed, bug), each);
}

fn draw_episodes(seed: u64, founders: usize, rng: &mut Rng) -> Vec<Episode> {
    let first = *EPISODES.get(seed as usize % EPISODES.len()).expect("a remainder");
    let followers: Vec<Episode> =
        EPISODES.into_iter().take_while(|episode| *episode != Episode::Replacement).collect();
    let last = rng.choice(followers).expect("there are episodes");
    match first {
        // The departed stay members, so the cluster is never whole again.
        Episode::Departures => vec![first],
        Episode::Replacement => std::iter::repeat_n(first, founders).chain([last]).collect(),
        _ => vec![first, last],
    }
}
