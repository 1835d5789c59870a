//! Commands for ranges of a sorted set.

use std::ops::Range;

use slipring_model::Error;
use slipring_service::redis_flags::*;

use super::ranges::{By, Interval};
use super::set_algebra::STORES;
use super::sorted_sets::{begin_members, collect, open, store, write_member};
use crate::call::Call;
use crate::command::{Command, Find, KeySpec, command};
use crate::fault::{Done, SYNTAX, ensure};
use crate::sorted_set::SortedSet;

pub(super) const COMMANDS: &[Command] = &[
    command(
        "zcount",
        "key min max",
        READS | FAST,
        |call| count(call, By::Score),
        ("2.0.0", "Returns the number of members in a range of scores."),
    ),
    command(
        "zlexcount",
        "key min max",
        READS | FAST,
        |call| count(call, By::Member),
        ("2.8.9", "Returns the number of members between two strings."),
    ),
    command(
        "zrange",
        "key start stop [BYSCORE | BYLEX] [REV] [LIMIT (offset count)] [WITHSCORES]",
        READS,
        |call| list(call, None),
        ("1.2.0", "Returns the members in a range."),
    ),
    command(
        "zrangebylex",
        "key min max [LIMIT (offset count)]",
        READS,
        |call| list(call, Some((By::Member, false))),
        ("2.8.9", "Returns the members between two strings."),
    ),
    command(
        "zrangebyscore",
        "key min max [WITHSCORES] [LIMIT (offset count)]",
        READS,
        |call| list(call, Some((By::Score, false))),
        ("1.0.5", "Returns the members in a range of scores."),
    ),
    command(
        "zrangestore",
        "destination source min max [BYSCORE | BYLEX] [REV] [LIMIT (offset count)]",
        STORES,
        copy,
        ("6.2.0", "Stores the members in a range."),
    )
    .with(COPIED),
    command(
        "zremrangebylex",
        "key min max",
        REMOVES,
        |call| remove(call, By::Member, "zremrangebylex"),
        ("2.8.9", "Removes the members between two strings."),
    ),
    command(
        "zremrangebyrank",
        "key start stop",
        REMOVES,
        |call| remove(call, By::Rank, "zremrangebyrank"),
        ("2.0.0", "Removes the members in a range of ranks."),
    ),
    command(
        "zremrangebyscore",
        "key min max",
        REMOVES,
        |call| remove(call, By::Score, "zremrangebyscore"),
        ("1.2.0", "Removes the members in a range of scores."),
    ),
    command(
        "zrevrange",
        "key start stop [WITHSCORES]",
        READS,
        |call| list(call, Some((By::Rank, true))),
        ("1.2.0", "Returns the members in a range of ranks, from the highest score."),
    ),
    command(
        "zrevrangebylex",
        "key max min [LIMIT (offset count)]",
        READS,
        |call| list(call, Some((By::Member, true))),
        ("2.8.9", "Returns the members between two strings, from the last."),
    ),
    command(
        "zrevrangebyscore",
        "key max min [WITHSCORES] [LIMIT (offset count)]",
        READS,
        |call| list(call, Some((By::Score, true))),
        ("2.2.0", "Returns the members in a range of scores, from the highest."),
    ),
];

const REMOVES: Flags = WRITE | RW | DELETE;
pub(super) const COPIED: &[KeySpec] = &[(Find::Range(1, 1), OVERWRITES), (Find::Range(2, 2), READS)];

struct Query {
    interval: Interval,
    is_reversed: bool,
    has_scores: bool,
    offset: i64,
    /// All members if it is negative.
    limit: i64,
}

impl Query {
    /// Reads the words after the key at `key_at`. `fixed` is the order that the name of the command says.
    fn read(call: &Call<'_>, key_at: usize, fixed: Option<(By, bool)>) -> Done<Self> {
        let (mut by, mut is_reversed) = fixed.unzip();
        let (mut has_scores, mut offset, mut limit, mut at) = (false, 0, -1, key_at + 3);
        while at < call.len() {
            match call.option(at).as_str() {
                "withscores" if key_at == 1 => has_scores = true,
                "limit" if at + 2 < call.len() => {
                    (offset, limit) = (call.integer(at + 1)?, call.integer(at + 2)?);
                    at += 2;
                }
                "rev" if is_reversed.is_none() => is_reversed = Some(true),
                "bylex" if by.is_none() => by = Some(By::Member),
                "byscore" if by.is_none() => by = Some(By::Score),
                _ => return Err(SYNTAX.into()),
            }
            at += 1;
        }
        let (by, is_reversed) = (by.unwrap_or(By::Rank), is_reversed.unwrap_or(false));
        ensure(
            limit == -1 || by != By::Rank,
            "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
        )?;
        ensure(
            !has_scores || by != By::Member,
            "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
        )?;
        let (low, high) =
            if is_reversed && by != By::Rank { (key_at + 2, key_at + 1) } else { (key_at + 1, key_at + 2) };
        Ok(Self { interval: Interval::read(call, by, low, high)?, is_reversed, has_scores, offset, limit })
    }

    fn ranks(&self, set: &SortedSet<'_>) -> Result<Range<usize>, Error> {
        let all = self.interval.ranks(set)?;
        if let Interval::Ranks(..) = self.interval {
            return Ok(if self.is_reversed { set.len() - all.end..set.len() - all.start } else { all });
        }
        let skipped = usize::try_from(self.offset).unwrap_or(usize::MAX).min(all.len());
        let count = usize::try_from(self.limit).unwrap_or(usize::MAX).min(all.len() - skipped);
        let start = if self.is_reversed { all.end - skipped - count } else { all.start + skipped };
        Ok(start..start + count)
    }
}

fn list(call: &mut Call<'_>, fixed: Option<(By, bool)>) -> Done {
    let (query, set) = (Query::read(call, 1, fixed)?, open(call)?);
    let ranks = query.ranks(&set)?;
    begin_members(&mut call.out, ranks.len(), query.has_scores);
    Ok(set.each(ranks, query.is_reversed, |member, score| {
        write_member(&mut call.out, member, query.has_scores.then_some(score))
    })?)
}

fn copy(call: &mut Call<'_>) -> Done {
    let (query, set) = (Query::read(call, 2, None)?, SortedSet::open(call.keys, call.word(2))?);
    let members = collect(call, &set, query.ranks(&set)?)?;
    store(call, call.word(1), &members, "zrangestore")
}

fn count(call: &mut Call<'_>, by: By) -> Done {
    let ranks = Interval::read(call, by, 2, 3)?.ranks(&open(call)?)?;
    call.out.count(ranks.len());
    Ok(())
}

fn remove(call: &mut Call<'_>, by: By, event: &'static str) -> Done {
    let (interval, mut set) = (Interval::read(call, by, 2, 3)?, open(call)?);
    let ranks = interval.ranks(&set)?;
    call.out.count(ranks.len());
    if !ranks.is_empty() {
        set.remove_ranks(ranks)?;
        set.save(event)?;
    }
    Ok(())
}
