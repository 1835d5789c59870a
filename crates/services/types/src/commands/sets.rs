//! Commands for the members of one set.

use slipring_service::redis_flags::*;

use super::list_pops::MOVED;
use super::sampling;
use super::scan::{Scan, read_cursor, write_page};
use crate::call::Call;
use crate::command::{Command, command};
use crate::fault::{Done, NOT_POSITIVE, SYNTAX, ensure};
use crate::set::Set;

pub(super) const COMMANDS: &[Command] = &[
    command(
        "sadd",
        "key member...",
        ADDS | DENYOOM | FAST,
        add,
        ("1.0.0", "Adds members. Returns the number of new ones."),
    ),
    command("scard", "key", LOOKS | FAST, length, ("1.0.0", "Returns the number of members.")),
    command(
        "sismember",
        "key member",
        LOOKS | FAST,
        contains,
        ("1.0.0", "Returns 1 if the set has a member."),
    ),
    command("smembers", "key", READS | VARYING_ORDER, list, ("1.0.0", "Returns all members.")),
    command(
        "smismember",
        "key member...",
        READS | FAST,
        contains,
        ("6.2.0", "Returns for each member whether the set has it."),
    ),
    command(
        "smove",
        "source destination member",
        TAKES | FAST,
        move_one,
        ("1.0.0", "Moves a member to another set."),
    )
    .with(MOVED),
    command("spop", "key [count]", TAKES | FAST | VARYING, pop, ("1.0.0", "Takes random members.")),
    command("srandmember", "key [count]", READS | VARYING, random, ("1.0.0", "Returns random members.")),
    command(
        "srem",
        "key member...",
        WRITE | RW | DELETE | FAST,
        remove,
        ("1.0.0", "Removes members. Returns their number."),
    ),
    command(
        "sscan",
        "key cursor [MATCH pattern] [COUNT count]",
        READS | VARYING,
        scan,
        ("2.8.0", "Returns a page of members, and the next cursor."),
    ),
];

fn open<'c>(call: &Call<'c>) -> Done<Set<'c>> {
    Set::open(call.keys, call.word(1))
}

fn add(call: &mut Call<'_>) -> Done {
    change(call, Set::add, "sadd")
}

fn remove(call: &mut Call<'_>) -> Done {
    change(call, Set::remove, "srem")
}

fn change<'c>(
    call: &mut Call<'c>,
    one: fn(&mut Set<'c>, &[u8]) -> Result<bool, slipring_model::Error>,
    event: &'static str,
) -> Done {
    let (mut set, mut count) = (open(call)?, 0);
    for member in call.rest(2) {
        count += usize::from(one(&mut set, member)?);
    }
    call.out.count(count);
    Ok(set.save_if(count > 0, event)?)
}

fn length(call: &mut Call<'_>) -> Done {
    let len = open(call)?.len();
    call.out.count(len);
    Ok(())
}

fn contains(call: &mut Call<'_>) -> Done {
    let set = open(call)?;
    if call.is(0, "smismember") {
        call.out.array(call.len() - 2);
    }
    call.rest(2).iter().try_for_each(|member| Ok(set.has(member).map(|has| call.out.count(has.into()))?))
}

fn list(call: &mut Call<'_>) -> Done {
    let set = open(call)?;
    call.out.set(set.len());
    Ok(set.all(|member| call.out.bulk(member).map(|()| true))?)
}

fn move_one(call: &mut Call<'_>) -> Done {
    let (mut source, member) = (open(call)?, call.word(3));
    let target = source.pages.exists.then(|| Set::open(call.keys, call.word(2))).transpose()?;
    let has = source.has(member)?;
    if let Some(mut target) = target.filter(|_| has && call.word(1) != call.word(2)) {
        source.remove(member)?;
        source.save("srem")?;
        let is_new = target.add(member)?;
        target.save_if(is_new, "sadd")?;
    }
    call.out.count(has.into());
    Ok(())
}

fn pop(call: &mut Call<'_>) -> Done {
    ensure(call.len() <= 3, SYNTAX)?;
    let count = (call.len() == 3).then(|| call.count(2, 0, NOT_POSITIVE)).transpose()?;
    let (mut set, mut taken) = (open(call)?, Vec::new());
    sampling::each_rank(call.keys, count.unwrap_or(1) as i64, set.len(), |rank| {
        set.some(rank..rank + 1, |member| {
            call.collect(member).map(|member| taken.push(member)).map(|()| true)
        })
    })?;
    match count {
        Some(_) => call.out.set(taken.len()),
        None if taken.is_empty() => call.out.null(),
        None => {}
    }
    for member in &taken {
        set.remove(member)?;
        call.out.bulk(member)?;
    }
    if taken.is_empty() { Ok(()) } else { Ok(set.save("spop")?) }
}

fn random(call: &mut Call<'_>) -> Done {
    ensure(call.len() <= 3, SYNTAX)?;
    let count = (call.len() == 3).then(|| call.integer_in(2, -i64::MAX..=i64::MAX)).transpose()?;
    let (set, out) = (open(call)?, &mut call.out);
    match count {
        Some(count) => out.array(sampling::size(count, set.len())),
        None if set.len() == 0 => out.null(),
        None => {}
    }
    let write = |rank| set.some(rank..rank + 1, |member| out.bulk(member).map(|()| true));
    Ok(sampling::each_rank(call.keys, count.unwrap_or(1), set.len(), write)?)
}

fn scan(call: &mut Call<'_>) -> Done {
    let cursor = read_cursor(call.word(2))?;
    let set = open(call)?;
    let mut scan = Scan::of_collection(call, set.pages.exists)?;
    let (ranks, next) = set.table.page(&set.pages, cursor, scan.count)?;
    write_page(&mut call.out, next, |out| {
        let mut count = 0;
        let write = |member: &[u8]| {
            if scan.matches(member) {
                count += 1;
                out.bulk(member)?;
            }
            Ok(true)
        };
        if ranks.len() == set.len() {
            set.all(write)?
        } else {
            set.some(ranks, write)?
        }
        Ok(count)
    })
}
