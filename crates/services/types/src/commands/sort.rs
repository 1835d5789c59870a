//! SORT: the elements of a list, a set or a sorted set, in the order of their own values or of other keys.

use bytes::Bytes;
use slipring_formats::double;
use slipring_model::limits;
use slipring_service::Kind;
use slipring_service::redis_flags::*;

use super::set_algebra::clear_destination;
use crate::call::Call;
use crate::command::{Command, Find, command};
use crate::fault::{Done, SYNTAX, ensure};
use crate::hash::Hash;
use crate::list::List;
use crate::set::Set;
use crate::sorted_set::SortedSet;

pub(super) const COMMANDS: &[Command] = &[
    command(
        "sort",
        "key [BY pattern] [LIMIT (offset count)] [GET pattern]... [ASC | DESC] [ALPHA] [STORE destination]",
        WRITE | RO | ACCESS | DENYOOM | DANGEROUS,
        |call| sort(call, true),
        ("1.0.0", "Returns or stores the elements of a key in order."),
    )
    .with(&[(Find::Range(1, 1), READS), (Find::After("STORE", 2), OVERWRITES)]),
    command(
        "sort_ro",
        "key [BY pattern] [LIMIT (offset count)] [GET pattern]... [ASC | DESC] [ALPHA]",
        READS | DANGEROUS,
        |call| sort(call, false),
        ("7.0.0", "Returns the elements of a key in order."),
    ),
];

#[derive(Default)]
struct Options<'c> {
    by: Option<&'c Bytes>,
    keeps_order: bool,
    gets: Vec<&'c Bytes>,
    limit: Option<(i64, i64)>,
    is_descending: bool,
    is_alphabetic: bool,
    destination: Option<&'c Bytes>,
}

impl<'c> Options<'c> {
    fn read(call: &Call<'c>, may_store: bool) -> Done<Self> {
        let (mut options, mut at) = (Self::default(), 2);
        while at < call.len() {
            let option = call.option(at);
            match (option.as_str(), call.rest(at + 1)) {
                ("asc" | "desc", _) => options.is_descending = option == "desc",
                ("alpha", _) => options.is_alphabetic = true,
                ("limit", [_, _, ..]) => options.limit = Some((call.integer(at + 1)?, call.integer(at + 2)?)),
                ("store", [key, ..]) if may_store => options.destination = Some(key),
                ("by", [pattern, ..]) => {
                    options.by = Some(pattern);
                    options.keeps_order |= !pattern.contains(&b'*');
                    ensure(
                        !pattern.contains(&b'*') || !call.client.is_limited,
                        "ERR BY option of SORT denied due to insufficient ACL permissions.",
                    )?;
                }
                ("get", [pattern, ..]) => {
                    ensure(
                        !call.client.is_limited,
                        "ERR GET option of SORT denied due to insufficient ACL permissions.",
                    )?;
                    options.gets.push(pattern);
                }
                _ => return Err(SYNTAX.into()),
            }
            at += match option.as_str() {
                "limit" => 3,
                "store" | "by" | "get" => 2,
                _ => 1,
            };
        }
        Ok(options)
    }
}

fn sort(call: &mut Call<'_>, may_store: bool) -> Done {
    let mut options = Options::read(call, may_store)?;
    let (mut elements, is_set) = elements(call)?;
    // A set has no order to keep, and a stored list must not depend on chance.
    if options.keeps_order && is_set && options.destination.is_some() {
        (options.keeps_order, options.is_alphabetic, options.by) = (false, true, None);
    }
    if !options.keeps_order {
        elements = sorted(call, &options, elements)?;
    }
    if options.is_descending && !(options.keeps_order && is_set) {
        elements.reverse();
    }
    let (offset, count) = options.limit.unwrap_or((0, -1));
    let mut result = Vec::new();
    for element in
        elements.into_iter().skip(offset.max(0) as usize).take(usize::try_from(count).unwrap_or(usize::MAX))
    {
        for pattern in &options.gets {
            let value = look_up(call, pattern, &element)?;
            call.collect(value.as_deref().unwrap_or_default()).map(|_| result.push(value))?;
        }
        result.extend(options.gets.is_empty().then_some(Some(element)));
    }
    let Some(key) = options.destination else {
        call.out.array(result.len());
        return Ok(result.iter().try_for_each(|value| call.out.optional(value.as_deref()))?);
    };
    if let Some(existed) = clear_destination(call, key, result.len())? {
        let (mut list, values) = (
            List::open(call.keys, key)?,
            result.into_iter().map(Option::unwrap_or_default).collect::<Vec<_>>(),
        );
        list.pages.exists = existed;
        call.keys.prepare_changes(values.iter().map(Bytes::len).sum())?;
        list.splice(0..0, &values)?;
        list.save("sortstore")?;
    }
    Ok(())
}

/// The elements in their stored order, and whether the key is a set.
fn elements(call: &Call<'_>) -> Done<(Vec<Bytes>, bool)> {
    let (key, mut elements) = (call.word(1), Vec::new());
    let mut add = |element: &[u8]| call.collect(element).map(|element| elements.push(element)).map(|()| true);
    let kind = call.keys.get(key)?.map(|header| header.kind);
    match kind {
        Some(Kind::Set) => Set::open(call.keys, key)?.all(add)?,
        Some(Kind::SortedSet) => {
            SortedSet::open(call.keys, key)?.each(0..usize::MAX, false, |member, _| add(member))?
        }
        _ => List::open(call.keys, key)?.each(0..usize::MAX, false, add)?,
    }
    Ok((elements, kind == Some(Kind::Set)))
}

fn sorted(call: &Call<'_>, options: &Options<'_>, elements: Vec<Bytes>) -> Done<Vec<Bytes>> {
    let mut weighted = Vec::with_capacity(elements.len());
    for element in elements {
        let weight = options
            .by
            .map_or_else(|| Ok(Some(element.clone())), |pattern| look_up(call, pattern, &element))?;
        let number = weight
            .as_ref()
            .filter(|_| !options.is_alphabetic)
            .map_or(Some(0.0), |weight| double::parse_bound(weight));
        let number = number.ok_or("ERR One or more scores can't be converted into double")?;
        weighted.push((number + 0.0, weight.filter(|_| options.is_alphabetic), element));
    }
    // The caller reverses the order, and equal weights must stay in theirs.
    if options.is_descending {
        weighted.reverse();
    }
    call.keys.check_time()?;
    weighted.sort_by(|one, other| match options.is_alphabetic {
        true => one.1.cmp(&other.1),
        false => one.0.total_cmp(&other.0).then_with(|| one.2.cmp(&other.2)),
    });
    Ok(weighted.into_iter().map(|(.., element)| element).collect())
}

/// The string or the field that a pattern names, with an element in place of its first `*`.
fn look_up(call: &Call<'_>, pattern: &[u8], element: &Bytes) -> Done<Option<Bytes>> {
    if pattern == b"#" {
        return Ok(Some(element.clone()));
    }
    let Some(star) = pattern.iter().position(|byte| *byte == b'*') else { return Ok(None) };
    let (before, after) = (pattern.split_at(star).0, pattern.split_at(star + 1).1);
    let arrow = after.windows(2).position(|pair| pair == b"->").filter(|arrow| arrow + 2 < after.len());
    let key = Bytes::from([before, element, after.split_at(arrow.unwrap_or(after.len())).0].concat());
    let header = if key.len() <= limits::KEY_BYTES_MAX { call.keys.get_whole(&key)? } else { None };
    Ok(match (header, arrow) {
        (Some(header), None) if header.kind == Kind::String => Some(header.value),
        (Some(header), Some(arrow)) if header.kind == Kind::Hash => {
            Hash::open(call.keys, &key)?.get(after.split_at(arrow + 2).1)?.map(|field| field.value)
        }
        _ => None,
    })
}
