//! XINFO: describes a stream, its groups and their consumers.

use slipring_model::Error;
use slipring_service::redis_flags::*;

use super::stream_groups::{malformed, named_group};
use super::streams::{write_entries, write_entry, write_id};
use crate::call::Call;
use crate::command::{Command, command};
use crate::fault::{Done, NO_KEY, ensure};
use crate::reply::Reply;
use crate::stream::groups::{Consumer, Group};
use crate::stream::{Id, Stream};

pub(super) const COMMANDS: &[Command] = &[
    command(
        "xinfo|consumers",
        "key group",
        READS | VARYING,
        consumers,
        ("5.0.0", "Describes the consumers of a group."),
    ),
    command("xinfo|groups", "key", READS, groups, ("5.0.0", "Describes the groups of a stream.")),
    command(
        "xinfo|stream",
        "key [FULL [COUNT count]]",
        READS | DIFFERS,
        describe,
        ("5.0.0", "Describes a stream. The sizes of its radix tree are estimates."),
    ),
];

/// The entries in one node of Redis.
const NODE_ENTRIES: usize = 100;

fn open<'c>(call: &Call<'c>) -> Done<Stream<'c>> {
    let stream = Stream::open(call.keys, call.word(2))?;
    ensure(stream.pages.exists, NO_KEY).map(|()| stream)
}

fn text(out: &mut Reply<'_>, name: &str, text: &[u8]) -> Result<(), Error> {
    out.bulk(name.as_bytes()).and_then(|()| out.bulk(text))
}

fn id(out: &mut Reply<'_>, name: &str, id: Id) -> Result<(), Error> {
    text(out, name, &id.text())
}

fn number(out: &mut Reply<'_>, name: &str, number: impl Into<Option<i64>>) -> Result<(), Error> {
    out.bulk(name.as_bytes())?;
    match number.into() {
        Some(number) => out.integer(number),
        None => out.null(),
    }
    Ok(())
}

fn progress(out: &mut Reply<'_>, stream: &Stream<'_>, group: &Group) -> Result<(), Error> {
    id(out, "last-delivered-id", group.last_id)?;
    number(out, "entries-read", group.entries_read.map(|read| read as i64))?;
    number(out, "lag", stream.lag(group)?)
}

fn groups(call: &mut Call<'_>) -> Done {
    let (stream, out) = (open(call)?, &mut call.out);
    let groups = stream.groups()?;
    out.array(groups.len());
    for group in &groups {
        out.map(6);
        text(out, "name", &group.name)?;
        number(out, "consumers", stream.count_consumers(group)? as i64)?;
        number(out, "pending", stream.count_pending(group, None)? as i64)?;
        progress(out, &stream, group)?;
    }
    Ok(())
}

fn consumers(call: &mut Call<'_>) -> Done {
    let (stream, now) = (open(call)?, call.now_ms());
    let (group, out) = (named_group(call, &stream)?, &mut call.out);
    let consumers = stream.consumers(&group)?;
    out.array(consumers.len());
    for consumer in &consumers {
        out.map(4);
        text(out, "name", &consumer.name)?;
        number(out, "pending", stream.count_pending(&group, Some(consumer))? as i64)?;
        number(out, "idle", now.saturating_sub(consumer.seen_ms) as i64)?;
        number(out, "inactive", consumer.active_ms.map_or(-1, |at| now.saturating_sub(at) as i64))?;
    }
    Ok(())
}

fn describe(call: &mut Call<'_>) -> Done {
    let stream = open(call)?;
    let limit = match call.len() {
        3 => None,
        4 if call.is(3, "full") => Some(10),
        6 if call.is(3, "full") && call.is(4, "count") => {
            Some(usize::try_from(call.integer(5)?).unwrap_or(10))
        }
        _ => return Err(malformed(call)),
    };
    let (out, nodes) = (&mut call.out, stream.len().div_ceil(NODE_ENTRIES) as i64);
    out.map(if limit.is_some() { 9 } else { 10 });
    number(out, "length", stream.len() as i64)?;
    number(out, "radix-tree-keys", nodes)?;
    number(out, "radix-tree-nodes", nodes + 1)?;
    id(out, "last-generated-id", stream.last_id)?;
    id(out, "max-deleted-entry-id", stream.max_deleted_id)?;
    number(out, "entries-added", stream.entries_added as i64)?;
    id(out, "recorded-first-entry-id", stream.id_at(0)?)?;
    if let Some(limit) = limit {
        return Ok(describe_fully(out, &stream, if limit == 0 { usize::MAX } else { limit })?);
    }
    number(out, "groups", stream.groups()?.len() as i64)?;
    for (name, rank) in [("first-entry", 0), ("last-entry", stream.len().saturating_sub(1))] {
        out.bulk(name.as_bytes())?;
        if stream.len() == 0 {
            out.null();
        }
        stream.each(rank..rank + 1, false, |id, fields| write_entry(out, id, Some(fields)))?;
    }
    Ok(())
}

fn describe_fully(out: &mut Reply<'_>, stream: &Stream<'_>, limit: usize) -> Result<(), Error> {
    out.bulk(b"entries")?;
    write_entries(out, stream, 0..stream.len(), limit, false)?;
    let groups = stream.groups()?;
    out.bulk(b"groups")?;
    out.array(groups.len());
    for group in &groups {
        out.map(7);
        text(out, "name", &group.name)?;
        progress(out, stream, group)?;
        list_pending(out, stream, (group, None), limit)?;
        let consumers = stream.consumers(group)?;
        out.bulk(b"consumers")?;
        out.array(consumers.len());
        for consumer in &consumers {
            out.map(5);
            text(out, "name", &consumer.name)?;
            number(out, "seen-time", consumer.seen_ms as i64)?;
            number(out, "active-time", consumer.active_ms.map_or(-1, |at| at as i64))?;
            list_pending(out, stream, (group, Some(consumer)), limit)?;
        }
    }
    Ok(())
}

fn list_pending(
    out: &mut Reply<'_>,
    stream: &Stream<'_>,
    (group, owner): (&Group, Option<&Consumer>),
    limit: usize,
) -> Result<(), Error> {
    let count = stream.count_pending(group, owner)?;
    number(out, "pel-count", count as i64)?;
    out.bulk(b"pending")?;
    out.array(count.min(limit));
    for pending in stream.all_pending(group, owner).take(limit) {
        let pending = pending?;
        out.array(if owner.is_some() { 3 } else { 4 });
        write_id(out, pending.id)?;
        if owner.is_none() {
            out.bulk(&pending.consumer)?;
        }
        out.integer(pending.delivered_ms as i64);
        out.integer(pending.deliveries as i64);
    }
    Ok(())
}
