//! A comparison of several systems: the same work for each of them, in turns and with fresh processes.

use std::panic::resume_unwind;

use anyhow::{Context, Result, bail};
use indicatif::{ProgressBar, ProgressStyle};
use parking_lot::Mutex;

use crate::peer::{Peer, Server};
use crate::sample::Sample;

/// Systems, and the work that is measured on each.
pub(crate) struct Comparison {
    /// The name for `--only`, and that of the plot.
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    pub(crate) loads: Vec<String>,
    /// The others are compared with the first one. Slipring comes last.
    pub(crate) peers: Vec<Box<dyn Peer>>,
    pub(crate) rounds: u32,
    /// The work of one round on a system that has just started.
    pub(crate) work: Box<Work>,
}

type Work = dyn Fn(&mut Server<'_>) -> Result<Round> + Sync;

/// The figures of one round on one system.
#[derive(Default)]
pub(crate) struct Round {
    /// One for each load.
    pub(crate) samples: Vec<Sample>,
    /// Other figures, with their names and units.
    pub(crate) figures: Vec<(String, f64)>,
}

/// The figures of all rounds.
pub(crate) struct Results {
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    pub(crate) loads: Vec<String>,
    /// The systems with their versions.
    pub(crate) systems: Vec<(String, Vec<Round>)>,
    /// Systems without results, and the reasons.
    pub(crate) notes: Vec<String>,
}

impl Comparison {
    /// The number of rounds on all systems together.
    pub(crate) fn steps(&self) -> u64 {
        u64::from(self.rounds) * self.peers.len() as u64
    }

    /// Measures all systems in turns. A system that fails is left out, with a note. Only Slipring must not fail.
    pub(crate) fn run(self, progress: &ProgressBar) -> Result<Results> {
        let Self { name, title, loads, peers, rounds, work } = self;
        let (mut notes, mut systems) = (Vec::new(), Vec::new());
        for mut peer in peers {
            match progress.suspend(|| peer.install()) {
                Ok(version) => systems.push((peer, version, Vec::new())),
                Err(error) => notes.push(note(&*peer, error)?),
            }
        }
        for round in 1..=rounds {
            progress.set_message(format!("{name}, round {round} of {rounds}"));
            let outcomes = in_turns(systems.iter().map(|(peer, ..)| &**peer), &*work);
            progress.inc(outcomes.len() as u64);
            for ((peer, version, mut results), outcome) in
                std::mem::take(&mut systems).into_iter().zip(outcomes)
            {
                match outcome {
                    Ok(result) => {
                        results.push(result);
                        systems.push((peer, version, results));
                    }
                    Err(error) => notes.push(note(&*peer, error)?),
                }
            }
        }
        let named = |(peer, version, rounds): (Box<dyn Peer>, String, _)| {
            (format!("{} {version}", peer.name()), rounds)
        };
        Ok(Results { name, title, loads, systems: systems.into_iter().map(named).collect(), notes })
    }
}

/// Runs comparisons with a progress bar. Fails if a system is missing, because each ratio needs both sides.
pub(crate) fn run_all(comparisons: Vec<Comparison>) -> Result<Vec<Results>> {
    let style = ProgressStyle::with_template("{elapsed_precise} {bar:30} {pos}/{len} {msg}")?;
    let progress = ProgressBar::new(comparisons.iter().map(Comparison::steps).sum()).with_style(style);
    let run = |comparison: Comparison| match comparison.run(&progress)? {
        results if results.notes.is_empty() => Ok(results),
        results => bail!(results.notes.join("; ")),
    };
    let results = comparisons.into_iter().map(run).collect();
    progress.finish_and_clear();
    results
}

/// One round. Only one system has load at a time: from its start until its work ends, or calls [`Server::let_others_run`].
fn in_turns<'p>(peers: impl Iterator<Item = &'p dyn Peer>, work: &Work) -> Vec<Result<Round>> {
    let machine = &Mutex::new(());
    std::thread::scope(|scope| {
        let run = |peer| scope.spawn(move || work(&mut Server::start_in_turn(peer, machine.lock())?));
        let threads: Vec<_> = peers.map(run).collect();
        threads.into_iter().map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic))).collect()
    })
}

/// The reason why a system is left out. An error of Slipring ends the run.
fn note(peer: &dyn Peer, error: anyhow::Error) -> Result<String> {
    let name = peer.name();
    if name.starts_with("Slipring") {
        return Err(error).context(name);
    }
    Ok(format!("{name} was not measured: {error:#}"))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::load::Endpoint;
    use crate::processes::Processes;
    use crate::protocol::Protocol;

    /// A system without processes, which fails if it has no version.
    struct Sample(&'static str, &'static str);

    impl Peer for Sample {
        fn name(&self) -> &'static str {
            self.0
        }

        fn install(&mut self) -> Result<String> {
            Ok(self.1.to_owned())
        }

        fn start(&self, _: &Path, _: &mut Processes) -> Result<Endpoint> {
            anyhow::ensure!(!self.1.is_empty(), "it is broken");
            Ok(Endpoint { hosts: Vec::new(), protocol: Protocol::Memcached, ports: Vec::new(), slots: None })
        }
    }

    fn compare(peers: Vec<Box<dyn Peer>>) -> Result<Results> {
        let work = Box::new(|_: &mut Server<'_>| Ok(Round::default()));
        Comparison { name: "a", title: "A", loads: Vec::new(), peers, rounds: 3, work }
            .run(&ProgressBar::hidden())
    }

    #[test]
    fn systems_take_turns_within_a_round() {
        static TURNS: Mutex<String> = Mutex::new(String::new());
        let work = |server: &mut Server<'_>| {
            for _ in 0..3 {
                // In this time, the other thread begins to wait.
                std::thread::sleep(std::time::Duration::from_millis(200));
                TURNS.lock().push_str(server.name());
                server.let_others_run();
            }
            Ok(Round::default())
        };
        let peers: [&dyn Peer; 2] = [&Sample("x", "1"), &Sample("y", "1")];
        assert_eq!(in_turns(peers.into_iter(), &work).len(), 2);
        assert!(["xyxyxy", "yxyxyx"].contains(&TURNS.lock().as_str()));
    }

    #[test]
    fn a_failing_peer_is_noted_and_the_others_go_on() {
        let results = compare(vec![Box::new(Sample("x", "")), Box::new(Sample("y", "1"))]).expect("y works");
        assert_eq!(results.notes, ["x was not measured: x does not start: it is broken"]);
        assert_eq!(results.systems.len(), 1);
        assert_eq!((&*results.systems[0].0, results.systems[0].1.len()), ("y 1", 3));
        assert!(compare(vec![Box::new(Sample("Slipring", ""))]).is_err());
    }
}
