//! A custom service: the best score of each player.
//!
//! Normally, one replica at a time raises a score. If nodes fail or are cut off, two replicas may raise the
//! same player's score concurrently, and the cell then holds both values. A service that reads all of them
//! and keeps the best loses nothing. A service that reads only the latest one does: [`CARELESS`] has that
//! bug, and the simulator finds it.

use serde::{Deserialize, Serialize};
use slipring::prelude::*;

/// Keeps the best score of each player.
#[derive(Debug)]
pub struct Scores {
    sees_latest_only: bool,
}

/// The correct service.
pub static SCORES: Scores = Scores { sees_latest_only: false };
/// The service with a bug: of concurrent scores it reads only the latest one.
pub static CARELESS: Scores = Scores { sees_latest_only: true };

/// A request of a client. Its key is the player.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Raises a player's best score, unless it is already higher. Response: the best score.
    Raise {
        /// The score.
        score: u64,
    },
    /// Returns a player's best score; 0 if there is none.
    Best,
    /// Deletes a player's score.
    Forget,
}

impl Scores {
    fn best(&self, cells: &Cells<'_>) -> u64 {
        let score = |bytes: &[u8]| bytes.try_into().map_or(0, u64::from_be_bytes);
        if self.sees_latest_only {
            return cells.value().map_or(0, |value| score(&value.bytes));
        }
        cells.siblings().map(score).max().unwrap_or(0)
    }
}

/// `SCORE.RAISE player score` and `SCORE.BEST player`.
const COMMANDS: &[RedisCommand<Scores>] = &[
    RedisCommand {
        name: "score.raise",
        arguments: "key score",
        summary: "Raises the best score of a player, unless it is already higher.",
        since: "1.0.0",
        flags: redis_flags::READS_AND_UPDATES,
        run: |call| {
            let score = call.text(0).parse();
            let score = score.map_err(|_| RedisReply::error("ERR the score must be a whole number"))?;
            Ok(RedisRequest::new(Request::Raise { score }, shown))
        },
    },
    RedisCommand {
        name: "score.best",
        arguments: "key",
        summary: "Returns the best score of a player.",
        since: "1.0.0",
        flags: redis_flags::READS,
        run: |_| Ok(RedisRequest::new(Request::Best, shown)),
    },
];

fn shown(score: u64) -> RedisReply {
    i64::try_from(score).map_or_else(|_| RedisReply::Text(score.to_string().into()), RedisReply::Integer)
}

impl Service for Scores {
    type Request = Request;
    type Response = u64;

    const NAME: &'static str = "scores";
    const READS_SIBLINGS: bool = true;

    fn access(&self, request: &Request) -> Access {
        match request {
            Request::Best => Access::Read,
            Request::Raise { .. } | Request::Forget => Access::ReadModifyWrite,
        }
    }

    fn redis_commands(&self) -> &'static [RedisCommand<Self>] {
        COMMANDS
    }

    fn execute(&self, _context: &Context, request: Request, cells: &mut Cells<'_>) -> u64 {
        let best = self.best(cells);
        match request {
            Request::Best => best,
            Request::Raise { score } => {
                let raised = best.max(score);
                // Also written if the score is no higher, because this merges concurrent values into one.
                cells.put(raised.to_be_bytes().to_vec(), None);
                raised
            }
            Request::Forget => {
                cells.remove();
                0
            }
        }
    }
}
