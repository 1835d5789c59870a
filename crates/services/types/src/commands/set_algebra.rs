//! Unions, intersections and differences of sets.

use std::collections::BTreeSet;

use bytes::Bytes;
use slipring_model::{Error, EventClass};
use slipring_service::redis_flags::*;

use crate::call::Call;
use crate::command::{Command, Find, KeySpec, command};
use crate::fault::{Done, SYNTAX, ensure};
use crate::set::{Set, SetProbe};

pub(super) const COMMANDS: &[Command] = &[
    command(
        "sdiff",
        "key...",
        LISTS,
        |call| list(call, Operation::Difference),
        ("1.0.0", "Returns the members of the first set that no other has."),
    )
    .with(ALL),
    command(
        "sdiffstore",
        "destination key...",
        STORES,
        |call| store(call, Operation::Difference, "sdiffstore"),
        ("1.0.0", "Stores the result of SDIFF."),
    )
    .with(STORED),
    command(
        "sinter",
        "key...",
        LISTS,
        |call| list(call, Operation::Intersection),
        ("1.0.0", "Returns the members that all sets have."),
    )
    .with(ALL),
    command(
        "sintercard",
        "numkeys key... [LIMIT limit]",
        READS,
        count,
        ("7.0.0", "Returns the number of members that all sets have."),
    )
    .with(&[(Find::Counted(1), READS)]),
    command(
        "sinterstore",
        "destination key...",
        OVERWRITES | DENYOOM,
        |call| store(call, Operation::Intersection, "sinterstore"),
        ("1.0.0", "Stores the result of SINTER."),
    )
    .with(STORED),
    command(
        "sunion",
        "key...",
        LISTS,
        |call| list(call, Operation::Union),
        ("1.0.0", "Returns the members of all sets."),
    )
    .with(ALL),
    command(
        "sunionstore",
        "destination key...",
        STORES,
        |call| store(call, Operation::Union, "sunionstore"),
        ("1.0.0", "Stores the result of SUNION."),
    )
    .with(STORED),
];

const LISTS: Flags = READS | VARYING_ORDER;
pub(super) const STORES: Flags = OVERWRITES | DENYOOM;
pub(super) const ALL: &[KeySpec] = &[(Find::Range(1, -1), READS)];
const STORED: &[KeySpec] = &[(Find::Range(1, 1), OVERWRITES), (Find::Range(2, -1), READS)];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Union,
    Intersection,
    Difference,
}

/// Deletes the destination of a command. If the command has a result to store there, returns whether the key has existed.
pub(super) fn clear_destination(
    call: &mut Call<'_>,
    key: &Bytes,
    count: usize,
) -> Result<Option<bool>, Error> {
    let existed = call.keys.remove(key)?;
    if existed && count == 0 {
        call.keys.note(key, EventClass::Generic, "del");
    }
    call.out.count(count);
    Ok((count > 0).then_some(existed))
}

/// The limit of a command that counts an intersection. Its options begin at an index.
pub(super) fn read_limit(call: &Call<'_>, from: usize) -> Done<usize> {
    let mut limit = 0;
    for at in (from..call.len()).step_by(2) {
        ensure(call.is(at, "limit") && at + 1 < call.len(), SYNTAX)?;
        limit = call.count(at + 1, 0, "ERR LIMIT can't be negative")?;
    }
    Ok(if limit == 0 { usize::MAX } else { limit })
}

/// Visits the members of the result until the visitor returns `false`.
fn combine(
    call: &Call<'_>,
    keys: &[Bytes],
    operation: Operation,
    mut visit: impl FnMut(&[u8]) -> Result<bool, Error>,
) -> Done {
    call.hold_for_list::<Set<'_>>(keys.len())?;
    let mut sets: Vec<Set<'_>> = keys.iter().map(|key| Set::open(call.keys, key)).collect::<Done<_>>()?;
    if operation == Operation::Union {
        return Ok(unite(call, &sets, visit)?);
    }
    let must_have = operation == Operation::Intersection;
    if must_have {
        sets.sort_by_key(Set::len);
    }
    let Some((first, others)) = sets.split_first() else { return Ok(()) };
    call.hold_for_list::<SetProbe<'_, '_>>(others.len())?;
    let mut others: Vec<_> = others.iter().map(|other| SetProbe::new(other, first)).collect();
    Ok(first.all(|member| {
        for other in &mut others {
            if other.has(member)? != must_have {
                return Ok(true);
            }
        }
        visit(member)
    })?)
}

/// Visits each member of some sets once. The first set answers for itself, so a union of two needs no list of the members so far.
fn unite(
    call: &Call<'_>,
    sets: &[Set<'_>],
    mut visit: impl FnMut(&[u8]) -> Result<bool, Error>,
) -> Result<(), Error> {
    let Some((first, mut others)) = sets.split_first() else { return Ok(()) };
    first.all(&mut visit)?;
    let mut seen = BTreeSet::new();
    while let Some(set) = others.split_off_first() {
        let mut first = SetProbe::new(first, set);
        set.all(|member| {
            if first.has(member)? || seen.contains(member) {
                return Ok(true);
            }
            if !others.is_empty() {
                seen.insert(call.collect(member)?);
            }
            visit(member)
        })?;
    }
    Ok(())
}

fn members(call: &Call<'_>, from: usize, operation: Operation) -> Done<Vec<Bytes>> {
    let mut members = Vec::new();
    combine(call, call.rest(from), operation, |member| {
        call.collect(member).map(|member| members.push(member)).map(|()| true)
    })?;
    Ok(members)
}

fn list(call: &mut Call<'_>, operation: Operation) -> Done {
    let members = members(call, 1, operation)?;
    call.out.set(members.len());
    Ok(members.iter().try_for_each(|member| call.out.bulk(member))?)
}

fn store(call: &mut Call<'_>, operation: Operation, event: &'static str) -> Done {
    let (key, members) = (call.word(1), members(call, 2, operation)?);
    if let Some(existed) = clear_destination(call, key, members.len())? {
        let mut set = Set::open(call.keys, key)?;
        set.pages.exists = existed;
        set.fill(&members)?;
        set.save(event)?;
    }
    Ok(())
}

fn count(call: &mut Call<'_>) -> Done {
    let keys = call.count(1, 1, "ERR numkeys should be greater than 0")?;
    ensure(keys <= call.len() - 2, "ERR Number of keys can't be greater than number of args")?;
    let (limit, mut count) = (read_limit(call, 2 + keys)?, 0);
    combine(call, call.some(2, keys), Operation::Intersection, |_| {
        count += 1;
        Ok(count < limit)
    })?;
    call.out.count(count);
    Ok(())
}
