//! The leaderboard under random faults: no acknowledged score is lost, and a board that was reset stays empty.

use slipring::policy::{Durability, OnConflict};
use slipring::prelude::*;
use slipring_example_leaderboard::{LEADERBOARD, Leaderboard, Request};
use slipring_sim::{Answer, Exchange, Rng, Scenario, Simulation};

const BOARDS: u32 = 3;
const PLAYERS: u32 = 6;

/// Clients raise scores. One of the boards is also reset.
struct Season;

impl Scenario for Season {
    type Service = Leaderboard;

    fn service(&self) -> &'static Leaderboard {
        &LEADERBOARD
    }

    fn request(&self, rng: &mut Rng) -> (Bytes, Request) {
        let board = rng.u32(0..BOARDS);
        let player = format!("player {}", rng.u32(0..PLAYERS));
        let request = match rng.u8(0..10) {
            0 if board == 0 => Request::Reset,
            0..=2 => Request::Top { count: 3 },
            _ => Request::Raise { player, score: rng.u64(1..100_000) },
        };
        (name(board), request)
    }

    fn last_requests(&self) -> Vec<(Bytes, Request)> {
        (0..BOARDS).map(|board| (name(board), Request::Top { count: PLAYERS as usize })).collect()
    }

    fn check(&self, history: &[Exchange<Leaderboard>]) -> Result<(), String> {
        for last in history.iter().filter(|exchange| exchange.is_last) {
            let Some((_, Answer::Done(ranking))) = &last.answer else { continue };
            let board = || history.iter().filter(|exchange| exchange.key == last.key);
            let resets = || board().filter(|exchange| exchange.request == Request::Reset);
            // The begin of the last reset that was acknowledged, and the end of the last one that may have happened.
            let began = resets().filter(|reset| done_ms(reset).is_some()).map(|reset| reset.asked_ms).max();
            let ended = resets().map(end_ms).max().unwrap_or(0);
            for number in 0..PLAYERS {
                let player = format!("player {number}");
                let found = ranking.iter().find(|(name, _)| *name == player).map_or(0, |(_, best)| *best);
                let raises = || board().filter_map(|raise| Some((raise, score_of(raise, &player)?)));
                let is_kept = |(raise, _): &(&Exchange<_>, u64)| {
                    raise.asked_ms > ended && done_ms(raise).is_some_and(|at_ms| at_ms < last.asked_ms)
                };
                let least = raises().filter(is_kept).map(|(_, score)| score).max().unwrap_or(0);
                if found < least {
                    return Err(format!("{player} has {found}, but {least} was acknowledged"));
                }
                if found > 0 && began.is_some_and(|reset| raises().all(|(raise, _)| end_ms(raise) < reset)) {
                    return Err(format!("{player} has {found}, which was reset"));
                }
            }
        }
        Ok(())
    }
}

fn score_of(exchange: &Exchange<Leaderboard>, of: &str) -> Option<u64> {
    match &exchange.request {
        Request::Raise { player, score } if player == of => Some(*score),
        _ => None,
    }
}

/// The time of the answer, if the request was done.
fn done_ms(exchange: &Exchange<Leaderboard>) -> Option<u64> {
    match exchange.answer {
        Some((at_ms, Answer::Done(_))) => Some(at_ms),
        _ => None,
    }
}

/// The time after which the request has no effect any more.
fn end_ms(exchange: &Exchange<Leaderboard>) -> u64 {
    match exchange.answer {
        Some((at_ms, Answer::Done(_) | Answer::Refused(_))) => at_ms,
        _ => u64::MAX,
    }
}

fn name(board: u32) -> Bytes {
    format!("board {board}").into()
}

#[test]
fn scores_survive_faults_and_resets_last() {
    let policy = BucketPolicy {
        durability: Durability::Fsync,
        on_conflict: OnConflict::Siblings,
        ..BucketPolicy::durable()
    };
    Simulation::of(Season).hosts(5).bucket(policy).seeds(0..30).run();
}
