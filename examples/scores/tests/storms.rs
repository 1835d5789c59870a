//! The service under random faults: no acknowledged score is lost, and the bug of the careless service is
//! found.

use slipring::policy::{Durability, OnConflict};
use slipring::prelude::*;
use slipring_example_scores::{CARELESS, Request, SCORES, Scores};
use slipring_sim::{Answer, Exchange, Rng, Scenario, Simulation};

/// Several players. After many attempts a player rarely beats the own best score, and only then can a score
/// be lost.
const PLAYERS: u32 = 8;
/// More hosts than copies, so that some requests are forwarded.
const HOSTS: usize = 5;
/// With majorities, one replica at a time raises a score, apart from rare moments.
const MAJORITY: u8 = 2;
/// With a single acknowledgement, both sides of a partition raise it.
const ONE: u8 = 1;

/// Clients raise scores. At the end, each player's best score must be at least the best one that was
/// acknowledged before the read.
struct Contest(&'static Scores);

impl Scenario for Contest {
    type Service = Scores;

    fn service(&self) -> &'static Scores {
        self.0
    }

    fn request(&self, rng: &mut Rng) -> (Bytes, Request) {
        let player = name(rng.u32(0..PLAYERS));
        let request = if rng.bool() { Request::Raise { score: rng.u64(1..100_000) } } else { Request::Best };
        (player, request)
    }

    fn last_requests(&self) -> Vec<(Bytes, Request)> {
        (0..PLAYERS).map(|number| (name(number), Request::Best)).collect()
    }

    fn check(&self, history: &[Exchange<Scores>]) -> Result<(), String> {
        let best = |player: &Bytes, is_counted: &dyn Fn(&Exchange<Scores>) -> bool| {
            let scores = history.iter().filter(|exchange| is_counted(exchange));
            let raised = scores.filter_map(|exchange| match &exchange.request {
                Request::Raise { score } if exchange.key == player => Some(*score),
                _ => None,
            });
            raised.max().unwrap_or(0)
        };
        for exchange in history.iter().filter(|exchange| exchange.is_last) {
            let Some((_, Answer::Done(last))) = &exchange.answer else { continue };
            let player = &exchange.key;
            let asked_ms = exchange.asked_ms;
            let is_told = |raise: &Exchange<Scores>| match raise.answer {
                Some((told_ms, Answer::Done(_))) => told_ms < asked_ms,
                _ => false,
            };
            let acked = best(player, &is_told);
            let attempted = best(player, &|raise| !matches!(raise.answer, Some((_, Answer::Refused(_)))));
            if !(acked..=attempted).contains(last) {
                return Err(format!("{player:?}'s best is {last}, but {acked} was acknowledged"));
            }
        }
        Ok(())
    }
}

fn name(player: u32) -> Bytes {
    format!("player {player}").into()
}

fn simulation(service: &'static Scores, acks: u8) -> Simulation<Contest> {
    Simulation::of(Contest(service)).hosts(HOSTS).bucket(BucketPolicy {
        durability: Durability::Fsync,
        on_conflict: OnConflict::Siblings,
        read_acks: Some(acks),
        write_acks: Some(acks),
        ..BucketPolicy::durable()
    })
}

#[test]
fn no_acknowledged_score_is_lost() {
    for acks in [MAJORITY, ONE] {
        simulation(&SCORES, acks).seeds(0..30).run();
    }
}

#[test]
fn the_careless_service_is_found_out() {
    let report = simulation(&CARELESS, ONE).seeds(0..30).first_failure().expect("the bug is found");
    println!("{report}");
    assert!(report.story().contains("was acknowledged"), "{report}");
}
