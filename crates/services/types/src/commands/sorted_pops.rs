//! Commands that take the lowest or highest members of sorted sets, at once or when there are some.

use bytes::Bytes;
use slipring_service::redis_flags::*;

use super::list_pops::{AWAITED, ManyPops};
use crate::call::Call;
use crate::command::{Command, Find, command};
use crate::fault::{Done, NOT_POSITIVE, SYNTAX, ensure};
use crate::sorted_set::SortedSet;

pub(super) const COMMANDS: &[Command] = &[
    command(
        "bzmpop",
        "timeout numkeys key... (MIN | MAX) [COUNT count]",
        TAKES | BLOCKING,
        |call| pop_many(call, 2),
        ("7.0.0", "As ZMPOP, and waits for a member."),
    )
    .with(&[(Find::Counted(2), TAKES)]),
    command(
        "bzpopmax",
        "key... timeout",
        TAKES | FAST | BLOCKING,
        |call| wait(call, false),
        ("5.0.0", "Takes the highest member of the first set that has one, or waits."),
    )
    .with(AWAITED),
    command(
        "bzpopmin",
        "key... timeout",
        TAKES | FAST | BLOCKING,
        |call| wait(call, true),
        ("5.0.0", "Takes the lowest member of the first set that has one, or waits."),
    )
    .with(AWAITED),
    command(
        "zmpop",
        "numkeys key... (MIN | MAX) [COUNT count]",
        TAKES,
        |call| pop_many(call, 1),
        ("7.0.0", "Takes members from the first set that has some."),
    )
    .with(&[(Find::Counted(1), TAKES)]),
    command(
        "zpopmax",
        "key [count]",
        TAKES | FAST,
        |call| pop(call, false),
        ("5.0.0", "Takes the members with the highest scores."),
    ),
    command(
        "zpopmin",
        "key [count]",
        TAKES | FAST,
        |call| pop(call, true),
        ("5.0.0", "Takes the members with the lowest scores."),
    ),
];

/// Removes members from one end, and writes them with their scores. With `is_nested`, each is an array.
fn take(
    call: &mut Call<'_>,
    mut set: SortedSet<'_>,
    (is_low, count): (bool, usize),
    is_nested: bool,
) -> Done {
    let count = count.min(set.len());
    let ranks = if is_low { 0..count } else { set.len() - count..set.len() };
    set.each(ranks.clone(), !is_low, |member, score| {
        if is_nested {
            call.out.array(2);
        }
        call.out.bulk(member)?;
        call.out.double(score).map(|()| true)
    })?;
    if count > 0 {
        set.remove_ranks(ranks)?;
        set.save(if is_low { "zpopmin" } else { "zpopmax" })?;
    }
    Ok(())
}

/// The first of some sets that has members.
fn first<'c>(call: &Call<'c>, keys: &[Bytes]) -> Done<Option<SortedSet<'c>>> {
    for key in keys {
        if let Some(set) = call.awaited(SortedSet::open(call.keys, key))?.filter(|set| set.len() > 0) {
            return Ok(Some(set));
        }
    }
    Ok(None)
}

fn pop(call: &mut Call<'_>, is_low: bool) -> Done {
    ensure(call.len() <= 3, SYNTAX)?;
    let count = if call.len() == 3 { call.count(2, 0, NOT_POSITIVE)? } else { 1 };
    let (set, is_nested) = (SortedSet::open(call.keys, call.word(1))?, call.len() == 3 && call.out.is_resp3);
    call.out.array(count.min(set.len()) * if is_nested { 1 } else { 2 });
    take(call, set, (is_low, count), is_nested)
}

fn wait(call: &mut Call<'_>, is_low: bool) -> Done {
    let (keys, timeout_ms) = (call.some(1, call.len() - 2), call.timeout(call.len() - 1)?);
    let Some(set) = first(call, keys)? else {
        call.block(keys, timeout_ms, true);
        return Ok(());
    };
    call.out.array(3);
    call.out.bulk(&set.pages.key)?;
    take(call, set, (is_low, 1), false)
}

fn pop_many(call: &mut Call<'_>, at: usize) -> Done {
    let pops = ManyPops::read(call, at, ["min", "max"])?;
    let Some(set) = first(call, pops.keys)? else {
        pops.find_none(call);
        return Ok(());
    };
    call.out.array(2);
    call.out.bulk(&set.pages.key)?;
    call.out.array(pops.count.min(set.len()));
    take(call, set, (pops.is_low, pops.count), true)
}
