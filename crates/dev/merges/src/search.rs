//! Generates histories, and shrinks those that fail.

use std::collections::BTreeSet;
use std::panic::catch_unwind;

use fastrand::Rng;
use slipring_oracle::cases::{CELLS, Family, KEYS, REDIS, STRINGS};

use crate::case::{Case, Part, Step};
use crate::run::{Verdict, run};

/// A check ends after this many different failures.
const FAILURES_MAX: usize = 10;
/// Longer than the TTL of a start state, and shorter than its renewal.
const PAST_FIRST_DEADLINE: Step = Step::Wait { seconds: 250 };

/// Which pairs of requests to run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Breadth {
    /// The main requests that fit the type of the start state, and each variant against itself and `DEL`.
    Main,
    /// All requests that fit that type, and all requests of all types on a missing key.
    All,
}

/// Runs the cases.
///
/// # Panics
/// A replica disagrees with the oracle. The shrunk histories are printed.
pub fn check(cases: impl IntoIterator<Item = Case>) {
    let mut failures = BTreeSet::new();
    for case in cases {
        if let Some(history) = failure(case)
            && failures.insert(history.clone())
        {
            println!("{history}\n");
        }
        if failures.len() == FAILURES_MAX {
            break;
        }
    }
    assert!(failures.is_empty(), "the oracle rejects the {} histories above", failures.len());
}

/// Runs a case. Returns its shrunk history if it fails.
#[must_use]
pub fn failure(case: Case) -> Option<String> {
    attempt(&case).err().map(|problem| shrink(case, problem))
}

fn attempt(case: &Case) -> Verdict {
    catch_unwind(|| run(case))
        .unwrap_or_else(|panic| Err(format!("panic: {:?}", panic.downcast_ref::<String>())))
}

/// Removes steps as long as the case fails, and describes the rest.
fn shrink(case: Case, problem: String) -> String {
    // An expected journal fits only the whole history.
    let is_fixed = case.steps.iter().any(|step| matches!(step, Step::Journal(_)));
    for at in (0..case.steps.len()).rev().filter(|_| !is_fixed) {
        let mut shorter = case.clone();
        shorter.steps.remove(at);
        if let Err(problem) = attempt(&shorter) {
            return shrink(shorter, problem);
        }
    }
    format!("{case}\n  {problem}")
}

/// Each ordered pair of requests from each start state, under each schedule.
pub fn pairs(breadth: Breadth) -> impl Iterator<Item = Case> {
    let mut triples = Vec::new();
    for family in REDIS.into_iter().chain([&CELLS]) {
        let mut requests = Vec::new();
        for rival in rivals(family) {
            requests.extend(rival.requests);
            requests.extend(rival.variants.iter().filter(|_| breadth == Breadth::All));
        }
        for start in family.starts {
            for earlier in &requests {
                triples.extend(requests.iter().map(|later| [*start, *earlier, *later]));
            }
            for variant in family.variants.iter().filter(|_| breadth == Breadth::Main) {
                triples.extend([[*start, variant, variant], [*start, variant, "DEL k"]]);
            }
        }
    }
    triples.into_iter().flat_map(move |[start, earlier, later]| schedules(start, earlier, later, breadth))
}

/// The families whose requests can change the start states of a family.
fn rivals(family: &'static Family) -> Vec<&'static Family> {
    match family.starts {
        starts if starts == CELLS.starts => vec![family],
        starts if starts == KEYS.starts => REDIS.to_vec(),
        _ => vec![family, &KEYS],
    }
}

/// The later request has seen nothing of the earlier one, or half of its records, or runs after the first deadline.
#[must_use]
pub fn schedules(
    start: &'static str,
    earlier: &'static str,
    later: &'static str,
    breadth: Breadth,
) -> Vec<Case> {
    let send = |part| Step::Send { from: 0, to: 1, part };
    let mut betweens = vec![vec![]];
    let is_one_record = STRINGS.starts.contains(&start) || STRINGS.requests.contains(&earlier);
    if !is_one_record {
        betweens.extend([vec![send(Part::Headers)], vec![send(Part::Members)]]);
    }
    if start.contains("200") || earlier.contains("100") {
        betweens.push(vec![PAST_FIRST_DEADLINE, Step::Sweep(1)]);
    }
    let case = |between| {
        let mut steps = vec![Step::Run(0, start), Step::Exchange, Step::Run(0, earlier)];
        steps.extend(between);
        steps.extend([Step::Run(1, later), Step::Exchange, Step::Sweep(0)]);
        if breadth == Breadth::All {
            steps.extend([PAST_FIRST_DEADLINE, Step::Purge, Step::Purge, Step::Purge, Step::Exchange]);
        }
        let mut case = Case::new(steps);
        case.settings.is_custom = CELLS.starts.contains(&start);
        case
    };
    betweens.into_iter().map(case).collect()
}

/// A random history on two or three replicas. It draws from a few requests, so that they meet often.
#[must_use]
pub fn sequence(seed: u64) -> Case {
    let mut rng = Rng::with_seed(seed);
    let mut case = Case::new(Vec::new());
    case.replicas = rng.usize(2..=3);
    case.is_global = rng.u8(..4) > 0;
    case.settings.is_custom = rng.u8(..8) == 0;
    case.settings.default_ttl_ms = (!case.settings.is_custom && rng.u8(..8) == 0).then_some(150_000);
    let family = if case.settings.is_custom { &CELLS } else { pick(&mut rng, &REDIS) };
    let mut requests = Vec::new();
    for _ in 0..rng.usize(3..8) {
        let rival = if rng.u8(..3) == 0 { family } else { pick(&mut rng, &rivals(family)) };
        let is_variant = !rival.variants.is_empty() && rng.u8(..4) == 0;
        requests.push(pick(&mut rng, if is_variant { rival.variants } else { rival.requests }));
    }
    case.steps.extend([Step::Run(0, pick(&mut rng, family.starts)), Step::Exchange]);
    for _ in 0..rng.usize(5..30) {
        let from = rng.usize(..case.replicas);
        let to = (from + rng.usize(1..case.replicas)) % case.replicas;
        let name = pick(&mut rng, &['a', 'a', 'b', 'c', '1']);
        let part =
            pick(&mut rng, &[Part::All, Part::Headers, Part::Headers, Part::Members, Part::Member(name)]);
        case.steps.push(match rng.u8(..24) {
            0..10 => Step::Run(from, pick(&mut rng, &requests)),
            10..16 => Step::Send { from, to, part },
            16 => Step::Delay { from, to, part },
            17 | 18 => Step::Arrive,
            19 => Step::Wait { seconds: pick(&mut rng, &[60, 120, 250]) },
            20 => Step::Sweep(from),
            21 => Step::Exchange,
            _ => Step::Purge,
        });
    }
    case.steps.extend([Step::Exchange, Step::Purge, Step::Purge, Step::Purge, Step::Exchange]);
    case
}

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    *rng.choice(choices).expect("there are choices")
}

/// A long history in which three regions count in one field and delete it. The last region is cut off for most of it.
#[must_use]
pub fn counting(seed: u64) -> Case {
    let mut rng = Rng::with_seed(seed);
    let requests = ["HINCRBY k a 1", "HINCRBY k a 1", "HINCRBY k a 1", "DEL k", "HDEL k a", "HSET k a 6"];
    let mut steps = vec![Step::Run(2, "HINCRBY k a 5"), Step::Exchange, Step::Run(2, "HINCRBY k a 1")];
    for _ in 0..12 {
        let from = pick(&mut rng, &[0, 1]);
        let to = 1 - from;
        steps.push(Step::Run(from, pick(&mut rng, &requests)));
        match pick(&mut rng, &[0, 1, 2, 2, 2, 3, 4]) {
            0 => steps.push(Step::Send { from, to, part: Part::All }),
            1 => steps.push(Step::Sweep(from)),
            // Two messages cross.
            2 => steps.extend([
                Step::Delay { from: to, to: from, part: Part::Members },
                Step::Send { from, to, part: Part::All },
                Step::Arrive,
            ]),
            3 => steps.push(Step::Restart(from)),
            _ => {}
        }
    }
    steps.push(Step::Exchange);
    Case::new(steps).with_replicas(3)
}
