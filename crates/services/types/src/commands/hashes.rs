//! Commands for hashes.

use slipring_kv::{NoSum, decimal_sum};
use slipring_service::integer;
use slipring_service::redis_flags::*;

use super::sampling;
use super::scan::{Scan, read_cursor, write_page};
use crate::call::Call;
use crate::command::{Command, command};
use crate::fault::{Done, NOT_FLOAT, ensure};
use crate::hash::Hash;

pub(super) const COMMANDS: &[Command] = &[
    command(
        "hdel",
        "key field...",
        WRITE | RW | DELETE | FAST,
        delete,
        ("2.0.0", "Deletes fields. Returns their number."),
    ),
    command("hexists", "key field", LOOKS | FAST, exists, ("2.0.0", "Returns 1 if a field exists.")),
    command("hget", "key field", READS | FAST, get, ("2.0.0", "Returns the value of a field.")),
    command(
        "hgetall",
        "key",
        LISTS,
        |call| list(call, true, true),
        ("2.0.0", "Returns all fields with their values."),
    ),
    command(
        "hincrby",
        "key field increment",
        COUNTS,
        increment,
        ("2.0.0", "Adds to the integer in a field."),
    ),
    command(
        "hincrbyfloat",
        "key field decimal",
        COUNTS | DIFFERS,
        add_decimal,
        ("2.6.0", "Adds to the number in a field. Decimal fractions add up exactly."),
    ),
    command("hkeys", "key", LISTS, |call| list(call, true, false), ("2.0.0", "Returns all fields.")),
    command("hlen", "key", LOOKS | FAST, length, ("2.0.0", "Returns the number of fields.")),
    command("hmget", "key field...", READS | FAST, get_many, ("2.0.0", "Returns the values of some fields.")),
    command("hmset", "key (field value)...", SETS, set, ("2.0.0", "Writes fields, as HSET does.")),
    command(
        "hrandfield",
        "key [count [WITHVALUES]]",
        READS | VARYING,
        random,
        ("6.2.0", "Returns random fields."),
    ),
    command(
        "hscan",
        "key cursor [MATCH pattern] [COUNT count] [NOVALUES]",
        READS | VARYING,
        scan,
        ("2.8.0", "Returns a page of fields, and the next cursor."),
    ),
    command(
        "hset",
        "key (field value)...",
        SETS,
        set,
        ("2.0.0", "Writes fields. Returns the number of new ones."),
    ),
    command(
        "hsetnx",
        "key field value",
        ADDS | DENYOOM | FAST,
        insert,
        ("2.0.0", "Writes a field if it is absent."),
    ),
    command(
        "hstrlen",
        "key field",
        LOOKS | FAST,
        value_length,
        ("3.2.0", "Returns the length of a field's value."),
    ),
    command("hvals", "key", LISTS, |call| list(call, false, true), ("2.0.0", "Returns all values.")),
];

const SETS: Flags = UPDATES | DENYOOM | FAST;
const COUNTS: Flags = SETS | ACCESS;
const LISTS: Flags = READS | VARYING_ORDER;

pub(super) fn open<'c>(call: &Call<'c>) -> Done<Hash<'c>> {
    Hash::open(call.keys, call.word(1))
}

fn set(call: &mut Call<'_>) -> Done {
    let (pairs, []) = call.rest(2).as_chunks() else { return Err(call.wrong_arity()) };
    let (mut hash, mut added) = (open(call)?, 0);
    for [name, value] in pairs {
        added += usize::from(hash.put(name, value, None)?);
    }
    if call.is(0, "hmset") {
        call.out.ok()
    } else {
        call.out.count(added)
    }
    Ok(hash.save("hset")?)
}

fn insert(call: &mut Call<'_>) -> Done {
    let mut hash = open(call)?;
    let is_new = hash.get(call.word(2))?.is_none();
    if is_new {
        hash.put(call.word(2), call.word(3), None)?;
        hash.save("hset")?;
    }
    call.out.count(is_new.into());
    Ok(())
}

fn delete(call: &mut Call<'_>) -> Done {
    let (mut hash, mut removed) = (open(call)?, 0);
    for name in call.rest(2) {
        removed += usize::from(hash.remove(name)?);
    }
    call.out.count(removed);
    if removed > 0 { Ok(hash.save("hdel")?) } else { Ok(()) }
}

fn increment(call: &mut Call<'_>) -> Done {
    let delta = call.integer(3)?;
    let mut hash = open(call)?;
    let field = hash.get(call.word(2))?;
    let before = field
        .as_ref()
        .map_or(Some(0), |field| integer(&field.value))
        .ok_or("ERR hash value is not an integer")?;
    let sum = before.checked_add(delta).ok_or("ERR increment or decrement would overflow")?;
    hash.put_sum(call.word(2), sum.to_string().as_bytes(), field)?;
    call.out.integer(sum);
    Ok(hash.save("hincrby")?)
}

fn add_decimal(call: &mut Call<'_>) -> Done {
    let alone = decimal_sum(b"0", call.word(3));
    ensure(alone != Err(NoSum::NotANumber), NOT_FLOAT)?;
    ensure(alone.is_ok(), "ERR value is NaN or Infinity")?;
    let mut hash = open(call)?;
    let field = hash.get(call.word(2))?;
    let sum =
        decimal_sum(field.as_ref().map_or(b"0", |field| &field.value), call.word(3)).map_err(|error| {
            match error {
                NoSum::NotANumber => "ERR hash value is not a float",
                NoSum::Overflow => "ERR increment would produce NaN or Infinity",
            }
        })?;
    hash.put_sum(call.word(2), sum.as_bytes(), field)?;
    call.out.bulk(sum.as_bytes())?;
    Ok(hash.save("hincrbyfloat")?)
}

fn get(call: &mut Call<'_>) -> Done {
    let field = open(call)?.get(call.word(2))?;
    Ok(call.out.optional(field.as_ref().map(|field| &field.value[..]))?)
}

fn get_many(call: &mut Call<'_>) -> Done {
    let hash = open(call)?;
    call.out.array(call.len() - 2);
    for name in call.rest(2) {
        call.out.optional(hash.get(name)?.as_ref().map(|field| &field.value[..]))?;
    }
    Ok(())
}

fn exists(call: &mut Call<'_>) -> Done {
    let field = open(call)?.get(call.word(2))?;
    call.out.count(field.is_some().into());
    Ok(())
}

fn value_length(call: &mut Call<'_>) -> Done {
    let field = open(call)?.get(call.word(2))?;
    call.out.count(field.map_or(0, |field| field.value.len()));
    Ok(())
}

fn length(call: &mut Call<'_>) -> Done {
    let len = open(call)?.len()?;
    call.out.count(len);
    Ok(())
}

fn list(call: &mut Call<'_>, has_names: bool, has_values: bool) -> Done {
    let (hash, out) = (open(call)?, &mut call.out);
    if has_names && has_values {
        out.map(hash.len()?)
    } else {
        out.array(hash.len()?)
    }
    Ok(hash.each(0..hash.table.len(), |name, value, _| {
        [has_names.then_some(name), has_values.then_some(value)]
            .into_iter()
            .flatten()
            .try_for_each(|item| out.bulk(item))
    })?)
}

fn random(call: &mut Call<'_>) -> Done {
    let (count, has_values) =
        if call.len() > 2 { sampling::read_count(call, "withvalues")? } else { (1, false) };
    let hash = open(call)?;
    let (len, is_single) = (hash.len()?, call.len() == 2);
    // Expired fields that are still stored have ranks too, so the others must be listed.
    let mut living = Vec::new();
    for rank in (0..hash.table.len()).take_while(|_| len < hash.table.len()) {
        hash.each(rank..rank + 1, |_, _, _| {
            living.push(rank);
            Ok(())
        })?;
    }
    let out = &mut call.out;
    match (is_single, has_values) {
        (true, _) if len == 0 => out.null(),
        (true, _) => {}
        (false, true) => out.pairs(sampling::size(count, len)),
        (false, false) => out.array(sampling::size(count, len)),
    }
    Ok(sampling::each_rank(call.keys, count, len, |rank| {
        let rank = living.get(rank).copied().unwrap_or(rank);
        hash.each(rank..rank + 1, |name, value, _| {
            if !has_values {
                return out.bulk(name);
            }
            out.pair();
            out.bulk(name).and_then(|()| out.bulk(value))
        })
    })?)
}

fn scan(call: &mut Call<'_>) -> Done {
    let cursor = read_cursor(call.word(2))?;
    let hash = open(call)?;
    let mut scan = Scan::of_collection(call, hash.pages.exists)?;
    let (ranks, next) = hash.table.page(&hash.pages, cursor, scan.count)?;
    write_page(&mut call.out, next, |out| {
        let mut count = 0;
        hash.each(ranks, |name, value, _| {
            let shown = if scan.matches(name) { 1 + usize::from(scan.has_values) } else { 0 };
            count += shown;
            [name, value].into_iter().take(shown).try_for_each(|item| out.bulk(item))
        })?;
        Ok(count)
    })
}
