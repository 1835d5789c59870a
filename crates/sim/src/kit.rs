//! The kit for authors: runs any service in simulated clusters, under `cargo test`.

mod load;

use std::fmt::{self, Debug};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use slipring_model::BucketPolicy;
use slipring_service::Service;

use crate::guest::{Guest, GuestFactory};
use crate::report::Report;
use crate::run::{Options, run_with};
use crate::shrink::shrink;
use load::Load;

/// How many runs the reduction of a failure may take.
const SHRINK_TRIES: usize = 40;
/// The environment variable with the only seed to run; all seeds run when it is absent.
const SEED_VARIABLE: &str = "SLIPRING_SEED";

/// The clients of a service, and the rule for its answers.
pub trait Scenario: Send + Sync + 'static {
    /// The service.
    type Service: Service<Request: Clone + Debug + Sync, Response: Clone + Debug + Sync>;

    /// The service, as nodes run it.
    fn service(&self) -> &'static Self::Service;

    /// The next request of a client, with its key. Everything drawn must come from `rng`.
    fn request(&self, rng: &mut fastrand::Rng) -> (Bytes, RequestOf<Self>);

    /// The last requests with their keys: every host receives them after all faults.
    fn last_requests(&self) -> Vec<(Bytes, RequestOf<Self>)>;

    /// Checks the answers to all clients against the promises of the service.
    ///
    /// # Errors
    /// A description of the broken promise, for people.
    fn check(&self, history: &[Exchange<Self::Service>]) -> Result<(), String>;
}

/// The requests of a scenario's clients.
pub type RequestOf<S> = <<S as Scenario>::Service as Service>::Request;

/// One request and its answer.
#[derive(Clone, Debug)]
pub struct Exchange<S: Service> {
    /// The client's name, which tells its host.
    pub client: String,
    /// The key.
    pub key: Bytes,
    /// The request.
    pub request: S::Request,
    /// When the client sent the request, in milliseconds since the run began.
    pub asked_ms: u64,
    /// The answer and its time. None when the host died first: then the request may have had its effect.
    pub answer: Option<(u64, Answer<S::Response>)>,
    /// Whether it is one of the last requests, after all faults.
    pub is_last: bool,
}

/// The answer to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Answer<R> {
    /// The service's response.
    Done(R),
    /// The request had no effect.
    Refused(String),
    /// The request may have had its effect.
    Unknown(String),
}

/// A run that has broken a promise. Its `Display` is one line with the seed and the promise.
#[derive(Debug)]
pub struct Failure(Report);

impl Failure {
    /// The whole run for people: the verdict, the faults, then every event with its time.
    #[must_use]
    pub fn story(&self) -> String {
        self.0.story()
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A scenario, and the seeds to run it with.
pub struct Simulation<S: Scenario> {
    scenario: Arc<S>,
    policy: BucketPolicy,
    seeds: Range<u64>,
    options: Options,
}

impl<S: Scenario> Simulation<S> {
    /// Fifty seeds of `scenario` on a bucket with three copies on disk and majorities. Each write waits for the disks
    /// (`Durability::Fsync`), because the simulator also cuts the power of all hosts at the same time.
    #[must_use]
    pub fn of(scenario: S) -> Self {
        Self {
            scenario: Arc::new(scenario),
            policy: BucketPolicy::durable(),
            seeds: 0..50,
            options: Options::default(),
        }
    }

    /// Uses a bucket with this policy instead. Its service is set to the scenario's. With [`BucketPolicy::strong`], every run
    /// also checks the invariants of Raft for each shard.
    #[must_use]
    pub fn bucket(mut self, policy: BucketPolicy) -> Self {
        self.policy = policy;
        self
    }

    /// Runs these seeds instead.
    #[must_use]
    pub fn seeds(mut self, seeds: Range<u64>) -> Self {
        self.seeds = seeds;
        self
    }

    /// Runs this many hosts. Without this, there are 3 hosts, and 5 for every fifth seed.
    #[must_use]
    pub fn hosts(mut self, hosts: usize) -> Self {
        self.options.hosts = Some(hosts);
        self
    }

    /// Runs every seed, or only the one in the environment variable.
    ///
    /// # Panics
    /// At the first seed that breaks a promise, with its story.
    pub fn run(&self) {
        if let Some(Failure(report)) = self.first_failure() {
            let seed = report.seed;
            panic!("{}\nReplay it with {SEED_VARIABLE}={seed}", report.story());
        }
    }

    /// The first seed that breaks a promise, with the fewest faults that still make it fail.
    #[must_use]
    pub fn first_failure(&self) -> Option<Failure> {
        let guests = self.guests();
        let run = |seed: u64, options: &Options| run_with(seed, options, Some(&guests));
        let asked = std::env::var(SEED_VARIABLE).ok().and_then(|seed| seed.parse().ok());
        let mut seeds = asked.map_or(self.seeds.clone(), |seed: u64| seed..seed + 1);
        let failing =
            seeds.find_map(|seed| Some(run(seed, &self.options)).filter(|report| report.verdict.is_err()));
        let again = |seed, plan| run(seed, &Options { plan: Some(plan), ..self.options.clone() });
        failing.map(|report| Failure(shrink(report, SHRINK_TRIES, again)))
    }

    /// Uses these faults in every run instead of drawing them.
    #[cfg(test)]
    pub(crate) fn faults(mut self, plan: crate::plan::Plan) -> Self {
        self.options.plan = Some(plan);
        self
    }

    /// The clients and the rule of the scenario, for a run.
    pub(crate) fn guests(&self) -> GuestFactory {
        let scenario = Arc::clone(&self.scenario);
        let policy = BucketPolicy { service: S::Service::NAME.to_owned(), ..self.policy.clone() };
        Arc::new(move || {
            let guest: Arc<dyn Guest> = Arc::new(Load::new(Arc::clone(&scenario), policy.clone()));
            guest
        })
    }
}

#[cfg(test)]
mod tests {
    use slipring_kv::Request;
    use slipring_kv::{KV, Kv};
    use slipring_model::Bug;

    use super::*;
    use crate::plan::{Fault, Plan};

    /// Clients that write and never read.
    struct Blind;

    impl Scenario for Blind {
        type Service = Kv;

        fn service(&self) -> &'static Kv {
            &KV
        }

        fn request(&self, rng: &mut fastrand::Rng) -> (Bytes, Request) {
            // With few keys, a later write would hide most that a replica has missed.
            (rng.u16(..).to_string().into(), Request::set(rng.u64(..).to_string().into()))
        }

        fn last_requests(&self) -> Vec<(Bytes, Request)> {
            Vec::new()
        }

        fn check(&self, _: &[Exchange<Kv>]) -> Result<(), String> {
            Ok(())
        }
    }

    #[test]
    fn replicas_of_a_strong_bucket_are_checked_too() {
        let mut simulation = Simulation::of(Blind).bucket(BucketPolicy::strong().with_shards(2)).seeds(0..2);
        simulation.run();
        let blackout = Fault::KillAll { down_ms: 500, loses_power: true };
        simulation = simulation.faults(Plan { faults: vec![(2_000, blackout)] });
        simulation.options.mutant = Some(Bug("SyncNothing"));
        assert!(simulation.first_failure().is_some(), "disks that lose committed entries");
    }

    #[test]
    fn different_replicas_are_found_without_reads() {
        Simulation::of(Blind).seeds(0..10).run();
        // The host has acknowledged the writes that it loses, so no hint brings them back.
        let loss = Fault::Kill { host: 0, down_ms: 500, loses_power: true };
        let plan = Plan { faults: vec![(2_000, loss)] };
        let mut simulation =
            Simulation::of(Blind).bucket(crate::history::buffered()).faults(plan).seeds(0..3);
        simulation.run();
        simulation.options.mutant = Some(Bug("SkipExchange"));
        let failure = simulation.first_failure().expect("replicas that never compare");
        assert!(failure.0.verdict.is_err_and(|violation| violation.checker == "convergence"));
    }
}
