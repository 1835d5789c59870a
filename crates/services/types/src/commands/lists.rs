//! Commands that add to a list, read it, or change its middle.

use slipring_service::redis_flags::*;

use super::ranges::ranks;
use crate::call::Call;
use crate::command::{Command, command};
use crate::fault::{Done, NO_KEY, SYNTAX, ensure};
use crate::list::List;

pub(super) const COMMANDS: &[Command] = &[
    command("lindex", "key index", READS, get, ("1.0.0", "Returns the element at an index.")),
    command(
        "linsert",
        "key (BEFORE | AFTER) pivot element",
        ADDS | DENYOOM,
        insert,
        ("2.2.0", "Inserts an element beside another."),
    ),
    command("llen", "key", LOOKS | FAST, length, ("1.0.0", "Returns the number of elements.")),
    command(
        "lpos",
        "key element [RANK rank] [COUNT count] [MAXLEN length]",
        READS,
        find,
        ("6.0.6", "Returns the indices of an element."),
    ),
    command(
        "lpush",
        "key element...",
        PUSHES,
        |call| push(call, true, true),
        ("1.0.0", "Adds elements at the head."),
    ),
    command(
        "lpushx",
        "key element...",
        PUSHES,
        |call| push(call, true, false),
        ("2.2.0", "Adds elements at the head of a list that exists."),
    ),
    command(
        "lrange",
        "key start stop",
        READS,
        range,
        ("1.0.0", "Returns the elements from one index to another."),
    ),
    command(
        "lrem",
        "key count element",
        WRITE | RW | DELETE,
        remove,
        ("1.0.0", "Removes elements with a value."),
    ),
    command(
        "lset",
        "key index element",
        UPDATES | DENYOOM,
        set,
        ("1.0.0", "Replaces the element at an index."),
    ),
    command(
        "ltrim",
        "key start stop",
        WRITE | RW | DELETE,
        trim,
        ("1.0.0", "Keeps only the elements from one index to another."),
    ),
    command(
        "rpush",
        "key element...",
        PUSHES,
        |call| push(call, false, true),
        ("1.0.0", "Adds elements at the tail."),
    ),
    command(
        "rpushx",
        "key element...",
        PUSHES,
        |call| push(call, false, false),
        ("2.2.0", "Adds elements at the tail of a list that exists."),
    ),
];

const PUSHES: Flags = ADDS | DENYOOM | FAST;

fn open<'c>(call: &Call<'c>) -> Done<List<'c>> {
    List::open(call.keys, call.word(1))
}

/// The rank of an index, which may count from the end.
fn rank(index: i64, list: &List<'_>) -> Option<usize> {
    usize::try_from(if index < 0 { index + list.len() as i64 } else { index })
        .ok()
        .filter(|rank| *rank < list.len())
}

fn push(call: &mut Call<'_>, is_left: bool, creates: bool) -> Done {
    let (mut list, new) = (open(call)?, call.rest(2).iter());
    if creates || list.pages.exists {
        let end = list.end(is_left, 0);
        if is_left {
            list.splice(end, new.rev())?
        } else {
            list.splice(end, new)?
        }
        list.save(if is_left { "lpush" } else { "rpush" })?;
    }
    call.out.count(list.len());
    Ok(())
}

fn length(call: &mut Call<'_>) -> Done {
    let len = open(call)?.len();
    call.out.count(len);
    Ok(())
}

fn get(call: &mut Call<'_>) -> Done {
    let list = open(call)?;
    let found = if list.pages.exists { rank(call.integer(2)?, &list) } else { None };
    Ok(call.out.optional(found.map_or(Ok(None), |rank| list.at(rank))?.as_deref())?)
}

fn set(call: &mut Call<'_>) -> Done {
    let mut list = open(call)?;
    ensure(list.pages.exists, NO_KEY)?;
    let rank = rank(call.integer(2)?, &list).ok_or("ERR index out of range")?;
    list.splice(rank..rank + 1, [call.word(3)])?;
    call.out.ok();
    Ok(list.save("lset")?)
}

fn range(call: &mut Call<'_>) -> Done {
    let (first, last, list) = (call.integer(2)?, call.integer(3)?, open(call)?);
    let ranks = ranks(first, last, list.len());
    call.out.array(ranks.len());
    Ok(list.each(ranks, false, |element| call.out.bulk(element).map(|()| true))?)
}

fn trim(call: &mut Call<'_>) -> Done {
    let (first, last, mut list) = (call.integer(2)?, call.integer(3)?, open(call)?);
    let kept = ranks(first, last, list.len());
    list.splice(kept.end..list.len(), [])?;
    list.splice(0..kept.start, [])?;
    call.out.ok();
    Ok(list.save("ltrim")?)
}

fn insert(call: &mut Call<'_>) -> Done {
    let is_after = call.is(2, "after");
    ensure(is_after || call.is(2, "before"), SYNTAX)?;
    let (mut list, mut before) = (open(call)?, 0);
    list.each(0..list.len(), false, |element| {
        before += usize::from(element != call.word(3));
        Ok(element != call.word(3))
    })?;
    if before == list.len() {
        call.out.integer(-i64::from(list.pages.exists));
        return Ok(());
    }
    let rank = before + usize::from(is_after);
    list.splice(rank..rank, [call.word(4)])?;
    call.out.count(list.len());
    Ok(list.save("linsert")?)
}

fn remove(call: &mut Call<'_>) -> Done {
    let (count, mut list) = (call.integer_in(2, -i64::MAX..=i64::MAX)?, open(call)?);
    let wanted = if count == 0 { usize::MAX } else { count.unsigned_abs() as usize };
    let mut found = positions(&list, call.word(3), (count < 0, list.len()), 0, wanted)?;
    found.sort_unstable();
    // From the end, so that the ranks of the others stay.
    for run in found.chunk_by(|one, next| one + 1 == *next).rev() {
        let first = run.first().copied().unwrap_or_default();
        list.splice(first..first + run.len(), [])?;
    }
    call.out.count(found.len());
    if found.is_empty() { Ok(()) } else { Ok(list.save("lrem")?) }
}

fn find(call: &mut Call<'_>) -> Done {
    let (mut rank, mut count, mut looks) = (1, None, 0);
    for at in (3..call.len()).step_by(2) {
        match (call.option(at).as_str(), at + 1 < call.len()) {
            ("rank", true) => {
                rank = call.integer_in(at + 1, -i64::MAX..=i64::MAX)?;
                let zero = "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative \
                            to start from the end of the list";
                ensure(rank != 0, zero)?;
            }
            ("count", true) => count = Some(call.count(at + 1, 0, "ERR COUNT can't be negative")?),
            ("maxlen", true) => looks = call.count(at + 1, 0, "ERR MAXLEN can't be negative")?,
            _ => return Err(SYNTAX.into()),
        }
    }
    let (list, all_if_zero) = (open(call)?, |count| if count == 0 { usize::MAX } else { count });
    let (skipped, wanted) = (rank.unsigned_abs() as usize - 1, count.map_or(1, all_if_zero));
    let found = positions(&list, call.word(2), (rank < 0, all_if_zero(looks)), skipped, wanted)?;
    match count {
        Some(_) => call.out.array(found.len()),
        None if found.is_empty() => call.out.null(),
        None => {}
    }
    found.into_iter().for_each(|rank| call.out.count(rank));
    Ok(())
}

/// The ranks of some matches among the `looks` elements at one end.
fn positions(
    list: &List<'_>,
    value: &[u8],
    (is_reversed, looks): (bool, usize),
    mut skipped: usize,
    wanted: usize,
) -> Done<Vec<usize>> {
    let (mut found, mut seen) = (Vec::new(), 0);
    list.each(list.end(!is_reversed, looks), is_reversed, |element| {
        if element == value && skipped > 0 {
            skipped -= 1;
        } else if element == value {
            found.push(if is_reversed { list.len() - 1 - seen } else { seen });
        }
        seen += 1;
        Ok(found.len() < wanted)
    })?;
    Ok(found)
}
