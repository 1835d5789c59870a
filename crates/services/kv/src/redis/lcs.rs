//! LCS: compares two values.

use bytes::Bytes;
use slipring_service::redis_flags::{DIFFERS, READS, READS_OTHERS, STRINGS};
use slipring_service::{RedisCall, RedisCommand, RedisReply};

use super::{Made, SYNTAX, ask, command, error, refusal};
use crate::Kv;
use crate::common_runs::{Run, common_runs, memory};
use crate::request::{Found, Request, Response};

/// The memory of one comparison, which counts in no budget.
const MEMORY_BYTES_MAX: usize = 16 * 1024 * 1024;

pub(super) const COMMANDS: &[RedisCommand<Kv>] = &[command(
    "lcs",
    "key1 key2 [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]",
    DIFFERS | STRINGS | READS | READS_OTHERS,
    compare,
    (
        "7.0.0",
        "Returns the longest common subsequence of two values. In a quorum bucket, the keys need one hash tag.",
    ),
)];

#[derive(Default)]
struct Options {
    returns_length: bool,
    returns_runs: bool,
    with_lengths: bool,
    length_min: i64,
}

impl Options {
    fn read(call: &RedisCall<'_>) -> Result<Self, RedisReply> {
        let (mut options, mut at) = (Self::default(), 1);
        while let Some(option) = call.arguments.get(at) {
            match option.to_ascii_lowercase().as_slice() {
                b"len" => options.returns_length = true,
                b"idx" => options.returns_runs = true,
                b"withmatchlen" => options.with_lengths = true,
                b"minmatchlen" if at + 1 < call.arguments.len() => {
                    at += 1;
                    options.length_min = call.integer(at)?;
                }
                _ => return Err(SYNTAX),
            }
            at += 1;
        }
        if options.returns_length && options.returns_runs {
            return Err(error("ERR If you want both the length and indexes, please just use IDX."));
        }
        Ok(options)
    }

    fn reply(&self, first: &[u8], runs: &[Run]) -> RedisReply {
        let length = RedisReply::Integer(runs.iter().map(|run| run.length as i64).sum());
        if self.returns_length {
            return length;
        }
        if !self.returns_runs {
            let bytes = |run: &Run| first.get(run.first..run.first + run.length);
            let parts: Vec<&[u8]> = runs.iter().rev().filter_map(bytes).collect();
            return RedisReply::Text(parts.concat().into());
        }
        let long = runs.iter().filter(|run| run.length as i64 >= self.length_min);
        let runs = long.map(|run| self.described(run)).collect();
        let name = |name| RedisReply::Text(Bytes::from_static(name));
        RedisReply::Map(vec![(name(b"matches"), RedisReply::List(runs)), (name(b"len"), length)])
    }

    /// The first and last positions of a run in both values.
    fn described(&self, run: &Run) -> RedisReply {
        let integer = |number: usize| RedisReply::Integer(number as i64);
        let range = |from: usize| RedisReply::List(vec![integer(from), integer(from + run.length - 1)]);
        let mut parts = vec![range(run.first), range(run.second)];
        parts.extend(self.with_lengths.then(|| integer(run.length)));
        RedisReply::List(parts)
    }
}

fn compare(call: &RedisCall<'_>) -> Made {
    // Redis checks the kinds of the keys before the options.
    let options = Options::read(call);
    ask(Request::GetWith { keys: vec![call.bytes(0)] }, move |response| {
        if response == Response::OTHER_KIND {
            return error("ERR The specified keys must contain string values");
        }
        let options = match options {
            Ok(options) => options,
            Err(invalid) => return invalid,
        };
        let Response::Values(found) = response else { return refusal(&response) };
        let mut values =
            found.into_iter().map(|found| found.map_or_else(Bytes::new, |found: Found| found.value));
        let (first, second) = (values.next().unwrap_or_default(), values.next().unwrap_or_default());
        if memory(&first, &second) > MEMORY_BYTES_MAX {
            return error("ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len");
        }
        options.reply(&first, &common_runs(&first, &second))
    })
}
