//! Runs in which Redis clients use collections and scripts: those that are `merging` in a quorum bucket, and lists and streams, which
//! are `ordered`, in a strong one. Every third strong run has `backlogs` instead.

mod backlogs;
pub(crate) mod console;
mod merging;
mod ordered;

use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use slipring_model::BucketPolicy;
use slipring_node::Builder;

use crate::guest::{Guest, GuestClient, GuestFactory};
use crate::report::Report;
use crate::run::{Options, run_each, run_with};
use crate::violation::Violation;
use console::{Console, Exchange, Log};

/// Runs one seed. The same seed and options give the same report.
#[must_use]
pub fn run(seed: u64, is_strong: bool, options: &Options) -> Report {
    let load = match is_strong {
        false => Load::Merging,
        true if seed % 3 == 2 => Load::Backlogs,
        true => Load::Ordered,
    };
    run_with(seed, options, Some(&guests(load)))
}

/// Runs many seeds on this many threads. Calls `each` with every report, in no order.
pub fn run_all(
    seeds: std::ops::Range<u64>,
    threads: usize,
    (is_strong, options): (bool, &Options),
    each: impl FnMut(Report) + Send,
) {
    run_each(seeds, threads, |seed| run(seed, is_strong, options), each);
}

pub(crate) fn on_quorum() -> GuestFactory {
    guests(Load::Merging)
}

pub(crate) fn on_strong() -> GuestFactory {
    guests(Load::Ordered)
}

fn guests(load: Load) -> GuestFactory {
    Arc::new(move || Arc::new(Clients { load, log: Log::default(), broken: Mutex::default() }))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Load {
    Merging,
    Ordered,
    Backlogs,
}

struct Clients {
    load: Load,
    log: Log,
    /// The first rule that a client has seen broken.
    broken: Mutex<Option<Violation>>,
}

impl Guest for Clients {
    fn install(&self, builder: Builder) -> Builder {
        builder
    }

    fn policy(&self) -> BucketPolicy {
        // The simulator also cuts the power of all hosts at the same time.
        let durable = BucketPolicy::durable();
        if self.load == Load::Merging { durable } else { BucketPolicy::strong() }
    }

    fn work(self: Arc<Self>, mut client: GuestClient) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut console = Console::new(&client, &self.log, false);
            while client.workload.is_open() {
                if self.load == Load::Backlogs {
                    backlogs::step(&mut client.rng, &mut console).await;
                } else if self.load == Load::Merging {
                    if client.workload.has_pipelines() && client.rng.u8(..3) == 0 {
                        merging::send_pipeline(&mut client.rng, &mut console).await;
                    }
                    merging::step(&mut client.rng, &mut console).await;
                } else if let Err(violation) = ordered::step(&mut client, &mut console).await {
                    self.broken.lock().get_or_insert(violation);
                }
            }
        })
    }

    /// The clients end with the workload.
    fn close(&self) {}

    fn finish(self: Arc<Self>, client: GuestClient) -> BoxFuture<'static, bool> {
        Box::pin(async move {
            let mut console = Console::new(&client, &self.log, true);
            let reads = match self.load {
                Load::Merging => merging::last_reads(),
                Load::Ordered => ordered::last_reads(),
                Load::Backlogs => backlogs::last_reads(),
            };
            for words in reads {
                if console.ask(&words).await.is_none() {
                    return false;
                }
            }
            true
        })
    }

    fn requests(&self) -> usize {
        self.log.lock().len()
    }

    fn check(&self) -> Result<(), Violation> {
        let history = self.log.lock();
        self.broken.lock().take().map_or(Ok(()), Err)?;
        history.iter().try_for_each(Exchange::check_error)?;
        match self.load {
            Load::Merging => merging::check(&history),
            Load::Ordered => ordered::check(&history),
            Load::Backlogs => backlogs::check(&history),
        }
    }
}

#[cfg(test)]
mod tests {
    use slipring_model::Bug;

    use super::*;

    #[test]
    fn bugs_in_objects_and_flushes_are_caught() {
        let plan = serde_json::from_str(r#"{"faults": []}"#).unwrap();
        let options = Options { plan: Some(plan), ..Options::default() };
        for (bug, checkers) in [
            (Bug("LeakObject"), &["pages"][..]),
            (Bug("RenameKeepsOwner"), &["pages", "no_broken_answer", "serving"]),
            (Bug("ReadFlushedKey"), &["atomic_flush"]),
        ] {
            let planted = bug.plant();
            let violation = [2, 5, 8].into_iter().find_map(|seed| run(seed, true, &options).verdict.err());
            drop(planted);
            assert!(
                violation.as_ref().is_some_and(|found| checkers.contains(&found.checker)),
                "{bug:?}: {violation:?}"
            );
        }
    }

    #[test]
    fn collections_keep_their_promises_under_faults() {
        for (seed, is_strong) in (0..12).map(|seed| (seed, seed >= 9)) {
            let report = run(seed, is_strong, &Options::default());
            assert!(report.verdict.is_ok() && report.operations > 100, "{}", report.story());
        }
    }
}
