//! Commands that take elements from the ends of lists, at once or when there are some.

use bytes::Bytes;
use slipring_service::redis_flags::*;

use crate::call::Call;
use crate::command::{Command, Find, KeySpec, command};
use crate::fault::{Done, NOT_POSITIVE, SYNTAX, ensure};
use crate::list::List;

pub(super) const COMMANDS: &[Command] = &[
    command(
        "blmove",
        "source destination (LEFT | RIGHT) (LEFT | RIGHT) timeout",
        MOVES | BLOCKING,
        move_between_sides,
        ("6.2.0", "As LMOVE, and waits for an element."),
    )
    .with(MOVED),
    command(
        "blmpop",
        "timeout numkeys key... (LEFT | RIGHT) [COUNT count]",
        TAKES | BLOCKING,
        |call| pop_many(call, 2),
        ("7.0.0", "As LMPOP, and waits for an element."),
    )
    .with(&[(Find::Counted(2), TAKES)]),
    command(
        "blpop",
        "key... timeout",
        TAKES | BLOCKING,
        |call| wait(call, true),
        ("2.0.0", "Takes the head of the first list that has one, or waits."),
    )
    .with(AWAITED),
    command(
        "brpop",
        "key... timeout",
        TAKES | BLOCKING,
        |call| wait(call, false),
        ("2.0.0", "Takes the tail of the first list that has one, or waits."),
    )
    .with(AWAITED),
    command(
        "brpoplpush",
        "source destination timeout",
        MOVES | BLOCKING,
        |call| move_one(call, [false, true], 3),
        ("2.2.0", "As RPOPLPUSH, and waits for an element."),
    )
    .with(MOVED),
    command(
        "lmove",
        "source destination (LEFT | RIGHT) (LEFT | RIGHT)",
        MOVES,
        move_between_sides,
        ("6.2.0", "Moves an element from an end of one list to an end of another."),
    )
    .with(MOVED),
    command(
        "lmpop",
        "numkeys key... (LEFT | RIGHT) [COUNT count]",
        TAKES,
        |call| pop_many(call, 1),
        ("7.0.0", "Takes elements from the first list that has some."),
    )
    .with(&[(Find::Counted(1), TAKES)]),
    command(
        "lpop",
        "key [count]",
        TAKES | FAST,
        |call| pop(call, true),
        ("1.0.0", "Takes elements from the head."),
    ),
    command(
        "rpop",
        "key [count]",
        TAKES | FAST,
        |call| pop(call, false),
        ("1.0.0", "Takes elements from the tail."),
    ),
    command(
        "rpoplpush",
        "source destination",
        MOVES,
        |call| move_one(call, [false, true], 3),
        ("1.2.0", "Moves the tail of one list to the head of another."),
    )
    .with(MOVED),
];

const MOVES: Flags = TAKES | DENYOOM;
pub(super) const MOVED: &[KeySpec] = &[(Find::Range(1, 1), TAKES), (Find::Range(2, 2), ADDS)];
pub(super) const AWAITED: &[KeySpec] = &[(Find::Range(1, -2), TAKES)];

/// The arguments of a command that takes several elements from one of several keys.
pub(super) struct ManyPops<'c> {
    pub(super) keys: &'c [Bytes],
    /// Whether the side is the first of its two words.
    pub(super) is_low: bool,
    pub(super) count: usize,
    /// Present if the command blocks.
    pub(super) timeout_ms: Option<u64>,
}

impl<'c> ManyPops<'c> {
    /// `at` is the index of the number of keys. A time limit may be before it.
    pub(super) fn read(call: &Call<'c>, at: usize, sides: [&str; 2]) -> Done<Self> {
        let keys = call.some(at + 1, call.count(at, 1, "ERR numkeys should be greater than 0")?);
        let after = at + 1 + keys.len();
        let (is_low, mut count) = (side(call, after, sides)?, 1);
        if call.len() > after + 1 {
            ensure(call.is(after + 1, "count") && call.len() > after + 2, SYNTAX)?;
            count = call.count(after + 2, 1, "ERR count should be greater than 0")?;
            ensure(call.len() == after + 3, SYNTAX)?;
        }
        Ok(Self { keys, is_low, count, timeout_ms: (at > 1).then(|| call.timeout(1)).transpose()? })
    }

    pub(super) fn find_none(&self, call: &mut Call<'_>) {
        match self.timeout_ms {
            Some(timeout_ms) => call.block(self.keys, timeout_ms, true),
            None => call.out.null_array(),
        }
    }
}

const SIDES: [&str; 2] = ["left", "right"];

/// Whether a word is the first of two.
fn side(call: &Call<'_>, at: usize, [first, second]: [&str; 2]) -> Done<bool> {
    ensure(call.is(at, first) || call.is(at, second), SYNTAX).map(|()| call.is(at, first))
}

/// Removes elements from one end, and writes them.
fn take(call: &mut Call<'_>, mut list: List<'_>, is_left: bool, count: usize) -> Done {
    let ranks = list.end(is_left, count);
    list.each(ranks.clone(), !is_left, |element| call.out.bulk(element).map(|()| true))?;
    list.splice(ranks, [])?;
    if count > 0 { Ok(list.save(if is_left { "lpop" } else { "rpop" })?) } else { Ok(()) }
}

/// The first of some lists that has elements.
fn first<'c>(call: &Call<'c>, keys: &[Bytes]) -> Done<Option<List<'c>>> {
    for key in keys {
        if let Some(list) = call.awaited(List::open(call.keys, key))?.filter(|list| list.len() > 0) {
            return Ok(Some(list));
        }
    }
    Ok(None)
}

fn pop(call: &mut Call<'_>, is_left: bool) -> Done {
    if call.len() > 3 {
        return Err(call.wrong_arity());
    }
    let count = (call.len() == 3).then(|| call.count(2, 0, NOT_POSITIVE)).transpose()?;
    match (first(call, call.some(1, 1))?, count) {
        (None, None) => call.out.null(),
        (None, Some(_)) => call.out.null_array(),
        (Some(list), _) => {
            count.into_iter().for_each(|count| call.out.array(count.min(list.len())));
            take(call, list, is_left, count.unwrap_or(1))?;
        }
    }
    Ok(())
}

fn wait(call: &mut Call<'_>, is_left: bool) -> Done {
    let (keys, timeout_ms) = (call.some(1, call.len() - 2), call.timeout(call.len() - 1)?);
    let Some(list) = first(call, keys)? else {
        call.block(keys, timeout_ms, true);
        return Ok(());
    };
    call.out.array(2);
    call.out.bulk(&list.pages.key)?;
    take(call, list, is_left, 1)
}

fn pop_many(call: &mut Call<'_>, at: usize) -> Done {
    let pops = ManyPops::read(call, at, SIDES)?;
    let Some(list) = first(call, pops.keys)? else {
        pops.find_none(call);
        return Ok(());
    };
    call.out.array(2);
    call.out.bulk(&list.pages.key)?;
    call.out.array(pops.count.min(list.len()));
    take(call, list, pops.is_low, pops.count)
}

fn move_between_sides(call: &mut Call<'_>) -> Done {
    move_one(call, [side(call, 3, SIDES)?, side(call, 4, SIDES)?], 5)
}

/// The word at `timeout_at` is the time limit, if the command has one.
fn move_one(call: &mut Call<'_>, [is_from_left, is_to_left]: [bool; 2], timeout_at: usize) -> Done {
    let timeout_ms = (timeout_at < call.len()).then(|| call.timeout(timeout_at)).transpose()?;
    let Some(source) = first(call, call.some(1, 1))? else {
        match timeout_ms.filter(|_| call.client.waiter.is_some()) {
            Some(timeout_ms) => call.block(call.some(1, 1), timeout_ms, true),
            None => call.out.null(),
        }
        return Ok(());
    };
    let (mut target, element) =
        (List::open(call.keys, call.word(2))?, source.at(source.end(is_from_left, 1).start)?);
    // The push comes first, so a list that is both source and destination never becomes empty, and keeps its expiry.
    target.splice(target.end(is_to_left, 0), element.as_ref())?;
    target.save(if is_to_left { "lpush" } else { "rpush" })?;
    take(call, if call.word(1) == call.word(2) { target } else { source }, is_from_left, 1)
}
