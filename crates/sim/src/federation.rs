//! Runs with several clusters: their clients compete for names, while nodes and whole clusters die and the members change.
//!
//! Three clusters form a federation, and a fourth may join it. One or two of them have three nodes, so representatives fail over.

mod clients;
pub mod clocks;
mod clusters;
pub mod global;
mod regions;
mod storm;
mod stranger;

use std::ops::Range;
use std::sync::Arc;

use slipring_federation::{Federation, Put};
use slipring_model::Bug;

use crate::report::Report;
use crate::run::run_each;
use crate::violation::Violation;
use clients::Clients;
use clusters::{Clusters, SETTLING_MS};

/// The time between two deaths of a proposer, counted from its request, and the latest of them, in milliseconds.
const DEATH_STEP_MS: usize = 12;
const DEATH_MS_MAX: u64 = 180;

/// Runs one seed. The same seed and mutant give the same report.
#[must_use]
pub fn run(seed: u64, mutant: Option<Bug>) -> Report {
    let _planted = mutant.map(Bug::plant);
    run_with(seed, |clusters| {
        clusters.clients.open();
        storm::rage(clusters, true)?;
        clusters.clients.close();
        clusters.heal()?;
        check(clusters)
    })
}

/// Runs many seeds on this many threads. Calls `each` with every report, in no order.
pub fn run_all(seeds: Range<u64>, threads: usize, each: impl FnMut(Report) + Send) {
    run_each(seeds, threads, |seed| run(seed, None), each);
}

/// Kills a proposer after each step of its request. Its name must end stored or free, while it stays dead.
#[must_use]
pub fn run_dying_proposers(seed: u64) -> Report {
    run_with(seed, |clusters| {
        let (proposer, rival) = (clusters.host_of(2), clusters.host_of(1));
        for after_ms in (0..DEATH_MS_MAX).step_by(DEATH_STEP_MS) {
            let (name, clients) = (format!("name-{after_ms}"), Arc::clone(&clusters.clients));
            let first = clients.put(&clusters.federation(proposer)?, &name, "dying", false);
            clusters.world.spawn_on(proposer, async { drop(first.await) });
            clusters.run_for(after_ms)?;
            clusters.world.kill(proposer, true);
            let second = clients.put(&clusters.federation(rival)?, &name, "living", true);
            let outcome = match clusters.run_task(rival, second)? {
                Ok(Put::Won) => "names that a dead proposer left free",
                Ok(_) => "names stored for a dead proposer",
                Err(error) => return Err(Violation::new("no_stuck_name", format!("{name}: {error}"))),
            };
            clusters.world.journal.count(outcome, 1);
            clusters.heal()?;
        }
        check(clusters)
    })
}

/// A proposer wins a name while a rival is cut off, and dies before its notice arrives. The rival must then find that decision.
#[must_use]
pub fn run_lost_notice(seed: u64, mutant: Option<Bug>) -> Report {
    let _planted = mutant.map(Bug::plant);
    run_with(seed, |clusters| {
        let (winner, rival, clients) =
            (clusters.host_of(2), clusters.host_of(1), Arc::clone(&clusters.clients));
        let (network, around_rival) =
            (Arc::clone(&clusters.world.network), clusters.ways(|from, to| (from == 1) != (to == 1)));
        around_rival.iter().for_each(|(from, to)| network.block(*from, *to));
        let late = clients.put(&clusters.federation(rival)?, "name", "rival", true);
        clusters.world.spawn_on(rival, async { drop(late.await) });
        let first = clients.put(&clusters.federation(winner)?, "name", "winner", true);
        let has_won = clusters.run_task(winner, first)? == Ok(Put::Won);
        clusters.world.journal.count("names won", has_won.into());
        clusters.world.kill(winner, true);
        clusters
            .ways(|from, to| from == 2 && to != 2)
            .into_iter()
            .for_each(|(from, to)| network.block(from, to));
        around_rival.iter().for_each(|(from, to)| network.unblock(*from, *to));
        clusters.run_for(3_000)?;
        clusters.heal()?;
        check(clusters)
    })
}

/// A cluster that is no member sends decisions to one that is.
#[must_use]
pub fn run_stranger(seed: u64) -> Report {
    run_with(seed, stranger::intrude)
}

fn run_with(seed: u64, course: impl FnOnce(&mut Clusters<'_>) -> Result<(), Violation>) -> Report {
    Clusters::run(seed, Clients::default(), course)
}

/// After all faults, each request learns its outcome, and each member knows each name.
fn check(clusters: &mut Clusters<'_>) -> Result<(), Violation> {
    let members = clusters.members();
    let Some(first) = members.first().map(|cluster| clusters.host_of(*cluster)) else {
        return Err(Violation::new("members", "no cluster is a member".to_owned()));
    };
    let repeating = Arc::clone(&clusters.clients).repeat_unknown(clusters.federation(first)?);
    clusters.run_task(first, repeating)?.map_err(|story| Violation::new("no_stuck_name", story))?;
    let end_ms = clusters.world.journal.now_ms() + SETTLING_MS;
    for cluster in members {
        let host = clusters.host_of(cluster);
        let federation: Arc<Federation> = clusters.federation(host)?;
        while let Err(story) =
            clusters.run_task(host, Arc::clone(&clusters.clients).knows_all(Arc::clone(&federation)))?
        {
            if clusters.world.journal.now_ms() > end_ms {
                return Err(Violation::new("all_learn", format!("cluster {cluster}: {story}")));
            }
            clusters.run_for(1_000)?;
        }
    }
    Ok(())
}
