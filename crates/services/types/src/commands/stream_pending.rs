//! Commands for entries that a group has got and not acknowledged.

use slipring_model::Error;
use slipring_service::redis_flags::*;

use super::stream_groups::consumer_for;
use super::streams::{open, write_entry, write_id};
use crate::call::Call;
use crate::command::{Command, command};
use crate::fault::{Done, SYNTAX, ensure, shown};
use crate::reply::Reply;
use crate::stream::groups::Group;
use crate::stream::{EntryFields, Id, Stream};

pub(super) const COMMANDS: &[Command] = &[
    command(
        "xack",
        "key group id...",
        UPDATES | FAST,
        acknowledge,
        ("5.0.0", "Acknowledges entries. Returns the number that were pending."),
    ),
    command(
        "xautoclaim",
        "key group consumer min-idle-time start [COUNT count] [JUSTID]",
        WRITE | RW | DELETE | FAST | VARYING,
        claim_idle,
        ("6.2.0", "Gives the next idle entries to a consumer."),
    ),
    command(
        "xclaim",
        "key group consumer min-idle-time id... [IDLE milliseconds] [TIME unix-time-milliseconds] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID last-id]",
        UPDATES | FAST | VARYING,
        claim,
        ("5.0.0", "Gives pending entries to a consumer."),
    ),
    command(
        "xpending",
        "key group [[IDLE min-idle-time] start end count [consumer]]",
        READS | VARYING,
        list,
        ("5.0.0", "Returns the pending entries of a group, or their summary."),
    ),
];

/// XAUTOCLAIM looks at up to this many entries for each that it may return.
const LOOKS_PER_ENTRY: usize = 10;

fn open_group<'c>(call: &Call<'c>) -> Done<(Stream<'c>, Group)> {
    let stream = open(call)?;
    let missing = || {
        format!("NOGROUP No such key '{}' or consumer group '{}'", shown(call.word(1)), shown(call.word(2)))
    };
    let group = stream.group(call.word(2))?.ok_or_else(missing)?;
    Ok((stream, group))
}

fn write_claimed(
    out: &mut Reply<'_>,
    id: Id,
    fields: EntryFields<'_>,
    is_only_id: bool,
) -> Result<(), Error> {
    if is_only_id { write_id(out, id) } else { write_entry(out, id, Some(fields)) }
}

fn acknowledge(call: &mut Call<'_>) -> Done {
    let (mut stream, mut count) = (open(call)?, 0);
    if let Some(group) = stream.group(call.word(2))? {
        for word in call.rest(3) {
            count += usize::from(stream.acknowledge(&group, Id::parse(word)?)?);
        }
    }
    call.out.count(count);
    if count > 0 { Ok(stream.save("")?) } else { Ok(()) }
}

fn list(call: &mut Call<'_>) -> Done {
    if call.len() == 3 {
        return summarize(call);
    }
    ensure((6..=9).contains(&call.len()), SYNTAX)?;
    let (least_idle, at) = if call.is(3, "idle") { (call.integer(4)?, 5) } else { (0, 3) };
    ensure(call.len() >= at + 3, SYNTAX)?;
    let limit = call.integer(at + 2)?.max(0) as usize;
    let (mut from, last) = (Some(Id::parse_first(call.word(at))?), Id::parse_last(call.word(at + 1))?);
    let (stream, group) = open_group(call)?;
    let owner = call.words.get(at + 3).map(|name| stream.consumer(&group, name)).transpose()?;
    let (mark, mut count) = (call.out.mark(), 0);
    while let Some(id) = from.filter(|_| count < limit && !matches!(owner, Some(None)))
        && let Some(pending) = stream
            .next_pending(&group, owner.as_ref().and_then(Option::as_ref), id)?
            .filter(|pending| pending.id <= last)
    {
        let idle = call.now_ms().saturating_sub(pending.delivered_ms) as i64;
        if idle >= least_idle {
            count += 1;
            call.out.array(4);
            write_id(&mut call.out, pending.id)?;
            call.out.bulk(&pending.consumer)?;
            call.out.integer(idle);
            call.out.integer(pending.deliveries as i64);
        }
        from = pending.id.next();
    }
    call.out.insert(mark, |out| out.array(count));
    Ok(())
}

fn summarize(call: &mut Call<'_>) -> Done {
    let ((stream, group), out) = (open_group(call)?, &mut call.out);
    out.array(4);
    out.count(stream.count_pending(&group, None)?);
    let Some(first) = stream.next_pending(&group, None, Id::MIN)? else {
        out.null();
        out.null();
        out.null_array();
        return Ok(());
    };
    write_id(out, first.id)?;
    write_id(out, stream.last_pending(&group)?)?;
    let (mark, mut owners) = (out.mark(), 0);
    for consumer in stream.consumers(&group)? {
        if let count @ 1.. = stream.count_pending(&group, Some(&consumer))? {
            owners += 1;
            out.bulks(&[&consumer.name[..], count.to_string().as_bytes()])?;
        }
    }
    out.insert(mark, |out| out.array(owners));
    Ok(())
}

/// The options of XCLAIM.
#[derive(Default)]
struct Claiming {
    delivered_ms: Option<u64>,
    deliveries: Option<u64>,
    is_forced: bool,
    is_only_id: bool,
    last_id: Id,
}

impl Claiming {
    fn read(call: &Call<'_>, mut at: usize) -> Done<Self> {
        let (mut options, now) = (Self::default(), call.now_ms());
        let past = |time: i64| u64::try_from(time).ok().filter(|time| *time <= now);
        while at < call.len() {
            let option = call.option(at);
            let number = |error| call.integer_or(at + 1, error);
            match (option.as_str(), at + 1 < call.len()) {
                ("force", _) => options.is_forced = true,
                ("justid", _) => options.is_only_id = true,
                ("idle", true) => {
                    options.delivered_ms = past(
                        (now as i64).saturating_sub(number("ERR Invalid IDLE option argument for XCLAIM")?),
                    )
                }
                ("time", true) => {
                    options.delivered_ms = past(number("ERR Invalid TIME option argument for XCLAIM")?)
                }
                ("retrycount", true) => {
                    options.deliveries =
                        u64::try_from(number("ERR Invalid RETRYCOUNT option argument for XCLAIM")?).ok()
                }
                ("lastid", true) => options.last_id = Id::parse(call.word(at + 1))?,
                _ => return Err(format!("ERR Unrecognized XCLAIM option '{}'", shown(call.word(at))).into()),
            }
            at += if matches!(option.as_str(), "force" | "justid") { 1 } else { 2 };
        }
        Ok(options)
    }
}

fn claim(call: &mut Call<'_>) -> Done {
    let ((mut stream, mut group), now) = (open_group(call)?, call.now_ms());
    let least_idle = call.integer_or(4, "ERR Invalid min-idle-time argument for XCLAIM")?.max(0) as u64;
    let ids: Vec<Id> = call.rest(5).iter().map_while(|word| Id::parse(word).ok()).collect();
    let options = Claiming::read(call, 5 + ids.len())?;
    if options.last_id > group.last_id {
        group.last_id = options.last_id;
        stream.put_group(&group)?;
    }
    let (mut consumer, mark, mut count) =
        (consumer_for(&mut stream, &group, call.word(3))?, call.out.mark(), 0);
    for id in ids {
        let Some(stored) = stream.get(id)? else {
            stream.acknowledge(&group, id)?;
            continue;
        };
        let before = match stream.pending(&group, id)? {
            Some(pending) if now.saturating_sub(pending.delivered_ms) >= least_idle => pending.deliveries,
            None if options.is_forced => 1,
            _ => continue,
        };
        let deliveries = options.deliveries.unwrap_or(before.saturating_add((!options.is_only_id).into()));
        stream.deliver(&group, &consumer, id, (options.delivered_ms.unwrap_or(now), deliveries))?;
        write_claimed(&mut call.out, id, stream.fields_of(&stored)?, options.is_only_id)?;
        (count, consumer.active_ms) = (count + 1, Some(now));
    }
    call.out.insert(mark, |out| out.array(count));
    stream.put_consumer(&group, &consumer)?;
    Ok(stream.save("")?)
}

fn claim_idle(call: &mut Call<'_>) -> Done {
    let least_idle = call.integer_or(4, "ERR Invalid min-idle-time argument for XAUTOCLAIM")?.max(0) as u64;
    let (from, mut limit, mut is_only_id, mut at) = (Id::parse_first(call.word(5))?, 100, false, 6);
    while at < call.len() {
        if call.is(at, "count") && at + 1 < call.len() {
            at += 1;
            limit = call.count(at, 1, "ERR COUNT must be > 0")?;
            ensure(limit <= i64::MAX as usize / 16, "ERR COUNT must be > 0")?;
        } else {
            is_only_id = ensure(call.is(at, "justid"), SYNTAX).map(|()| true)?;
        }
        at += 1;
    }
    let ((mut stream, group), now) = (open_group(call)?, call.now_ms());
    let (mut consumer, mark) = (consumer_for(&mut stream, &group, call.word(3))?, call.out.mark());
    let (mut next, mut count, mut deleted) = (stream.next_pending(&group, None, from)?, 0, Vec::new());
    for _ in 0..limit * LOOKS_PER_ENTRY {
        let Some(pending) = next.take_if(|_| count + deleted.len() < limit) else { break };
        match stream.get(pending.id)? {
            None => deleted.push(stream.acknowledge(&group, pending.id).map(|_| pending.id.text())?),
            Some(stored) if now.saturating_sub(pending.delivered_ms) >= least_idle => {
                stream.deliver(
                    &group,
                    &consumer,
                    pending.id,
                    (now, pending.deliveries.saturating_add((!is_only_id).into())),
                )?;
                write_claimed(&mut call.out, pending.id, stream.fields_of(&stored)?, is_only_id)?;
                (count, consumer.active_ms) = (count + 1, Some(now));
            }
            Some(_) => {}
        }
        next = pending.id.next().map_or(Ok(None), |id| stream.next_pending(&group, None, id))?;
    }
    let mut cursor = Ok(());
    call.out.insert(mark, |out| {
        out.array(3);
        cursor = write_id(out, next.map_or(Id::MIN, |pending| pending.id));
        out.array(count);
    });
    cursor.and_then(|()| call.out.bulks(&deleted))?;
    stream.put_consumer(&group, &consumer)?;
    Ok(stream.save("")?)
}
