//! XREAD and XREADGROUP: the new entries of several streams, at once or when there are some.

use bytes::Bytes;
use slipring_model::Error;
use slipring_service::redis_flags::*;

use super::stream_claims::{self, Idle, write_with_history};
use super::stream_groups::consumer_for;
use super::streams::{write_entries, write_entry};
use crate::call::Call;
use crate::command::{Command, Find, command};
use crate::fault::{Done, Fault, SYNTAX, ensure, shown};
use crate::reply::Reply;
use crate::stream::groups::{Consumer, Group};
use crate::stream::{Id, Stream};

pub(super) const COMMANDS: &[Command] = &[
    command(
        "xread",
        "[COUNT count] [BLOCK milliseconds] STREAMS (key... id...)",
        READS | BLOCKING,
        |call| read(call, false),
        ("5.0.0", "Returns the entries after some ids, or waits for them."),
    )
    .with(&[(Find::Streams(1), READS)]),
    command(
        "xreadgroup",
        "GROUP (group consumer) [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time] [NOACK] STREAMS (key... id...)",
        WRITE | RO | ACCESS | BLOCKING,
        |call| read(call, true),
        ("5.0.0", "Delivers entries to a consumer of a group, or waits for them."),
    )
    .with(&[(Find::Streams(4), READS)]),
];

#[derive(Default)]
struct Options<'c> {
    timeout_ms: Option<u64>,
    count: usize,
    /// The names of the group and of the consumer.
    group: Option<(&'c Bytes, &'c Bytes)>,
    skips_pending: bool,
    /// Pending entries that have been idle for this long are delivered again.
    claims_after_ms: Option<u64>,
    keys: &'c [Bytes],
    ids: &'c [Bytes],
}

impl<'c> Options<'c> {
    fn read(call: &Call<'c>, is_of_group: bool) -> Done<Self> {
        let (mut options, mut at) = (Self { count: usize::MAX, ..Self::default() }, 1);
        while options.keys.is_empty() {
            match (call.option(at).as_str(), call.rest(at + 1)) {
                ("block", [_, ..]) => {
                    let ms = call.integer_or(at + 1, "ERR timeout is not an integer or out of range")?;
                    ensure(ms >= 0, "ERR timeout is negative")?;
                    ensure(ms <= i64::MAX - call.now_ms() as i64, "ERR timeout is out of range")?;
                    options.timeout_ms = Some(ms as u64);
                }
                ("count", [_, ..]) => {
                    options.count = usize::try_from(call.integer(at + 1)?)
                        .ok()
                        .filter(|count| *count > 0)
                        .unwrap_or(usize::MAX)
                }
                ("streams", words @ [_, ..]) if words.len().is_multiple_of(2) => {
                    (options.keys, options.ids) = words.split_at(words.len() / 2)
                }
                ("streams", [_, ..]) => {
                    let (name, newest) = (call.name(), if is_of_group { "'>'" } else { "'$'" });
                    return Err(format!("ERR Unbalanced '{name}' list of streams: for each stream key an ID or {newest} must be specified.").into());
                }
                ("group", [group, consumer, ..]) => {
                    ensure(
                        is_of_group,
                        "ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead.",
                    )?;
                    options.group = Some((group, consumer));
                    at += 1;
                }
                ("claim", [_, ..]) => {
                    ensure(
                        is_of_group,
                        "ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead.",
                    )?;
                    let ms =
                        call.integer_or(at + 1, "ERR min-idle-time is not an integer or out of range")?;
                    ensure(ms >= 0, "ERR min-idle-time must be a positive integer")?;
                    options.claims_after_ms = Some(ms as u64);
                }
                ("noack", _) => {
                    ensure(
                        is_of_group,
                        "ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead.",
                    )?;
                    options.skips_pending = true;
                    at -= 1;
                }
                _ => return Err(SYNTAX.into()),
            }
            at += 2;
        }
        ensure(!is_of_group || options.group.is_some(), "ERR Missing GROUP option for XREADGROUP")
            .map(|()| options)
    }
}

fn read(call: &mut Call<'_>, is_of_group: bool) -> Done {
    let options = Options::read(call, is_of_group)?;
    let starts: Vec<Option<Id>> = options
        .keys
        .iter()
        .zip(options.ids)
        .map(|(key, id)| start(call, &options, key, id))
        .collect::<Done<_>>()?;
    let (mark, mut served) = (call.out.mark(), 0);
    for (key, start) in options.keys.iter().zip(&starts) {
        let Some(mut stream) = call.awaited(Stream::open(call.keys, key))? else { continue };
        let is_served = match (options.group, start) {
            (Some(_), _) => read_for_group(call, &options, &mut stream, *start)?,
            (None, start) => {
                let ranks = stream.after(start.unwrap_or_default())?;
                !ranks.is_empty()
                    && begin(&mut call.out, key)
                        .and_then(|()| write_entries(&mut call.out, &stream, ranks, options.count, false))
                        .map(|()| true)?
            }
        };
        served += usize::from(is_served);
    }
    match options.timeout_ms {
        _ if served > 0 => {
            call.out.insert(mark, |out| if out.is_resp3 { out.map(served) } else { out.array(served) })
        }
        None => call.out.null_array(),
        Some(timeout_ms) => call.block(options.keys, timeout_ms, false),
    }
    // `$` means the last id now, and not at the next attempt.
    let (head, _) = call.words.split_at(call.len() - starts.len());
    if let Some(blocked) = call.blocked.as_mut().filter(|_| !is_of_group && !call.client.is_retry) {
        blocked.again = Some(
            head.iter()
                .cloned()
                .chain(starts.iter().flatten().map(|id| id.text().into_vec().into()))
                .collect(),
        );
    }
    Ok(())
}

/// The id after which a stream is read. `None` asks for the entries that the group has not got.
fn start(call: &Call<'_>, options: &Options<'_>, key: &Bytes, id: &[u8]) -> Done<Option<Id>> {
    let stream = Stream::open(call.keys, key);
    if options.group.is_none() && call.client.is_retry {
        return Id::parse(id).map(Some);
    }
    let stream = stream?;
    if let Some((group, _)) = options.group {
        stream.group(group)?.ok_or_else(|| no_group(key, group))?;
    }
    let history = "in the context of XREADGROUP: you want to read the history of this consumer by specifying a proper ID, or use the > \
                   ID to get new messages.";
    match (id, options.group) {
        (b">", Some(_)) => Ok(None),
        (b">", None) => Err("ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.".into()),
        (b"$" | b"+", Some(_)) => Err(format!("ERR The {0} ID is meaningless {history} The {0} ID would just return an empty result set.", shown(id)).into()),
        (b"+", None) if stream.len() > 0 => Ok(Some(if stream.len() > 1 { stream.id_at(stream.len() - 2)? } else { Id::MIN })),
        (b"$" | b"+", None) => Ok(Some(stream.last_id)),
        _ => Id::parse(id).map(Some),
    }
}

fn no_group(key: &[u8], group: &[u8]) -> Fault {
    format!(
        "NOGROUP No such key '{}' or consumer group '{}' in XREADGROUP with GROUP option",
        shown(key),
        shown(group)
    )
    .into()
}

fn begin(out: &mut Reply<'_>, key: &[u8]) -> Result<(), Error> {
    if !out.is_resp3 {
        out.array(2);
    }
    out.bulk(key)
}

/// Returns whether the reply has this stream.
fn read_for_group(
    call: &mut Call<'_>,
    options: &Options<'_>,
    stream: &mut Stream<'_>,
    start: Option<Id>,
) -> Done<bool> {
    let Some((group, consumer)) = options.group else { return Ok(false) };
    let group = stream.group(group)?.ok_or_else(|| no_group(&stream.pages.key, group))?;
    let idle = match options.claims_after_ms.filter(|_| start.is_none()) {
        Some(ms) => stream_claims::find_idle(call, stream, &group, ms, options.count)?,
        None => Vec::new(),
    };
    let is_served = start.is_some() || !idle.is_empty() || !stream.after(group.last_id)?.is_empty();
    // A change would wake all consumers that wait, and each of them would change the key again.
    if !is_served && call.client.is_retry {
        return Ok(false);
    }
    let mut consumer = consumer_for(stream, &group, consumer)?;
    if is_served {
        begin(&mut call.out, &stream.pages.key)?;
        match start {
            Some(start) => repeat(call, stream, (&group, &consumer), start, options.count)?,
            None => {
                // In Redis, only a pending entry makes a consumer active.
                if !options.skips_pending || !idle.is_empty() {
                    consumer.active_ms = Some(call.now_ms());
                }
                stream.put_consumer(&group, &consumer)?;
                deliver(call, options, stream, group, &consumer, &idle)?;
            }
        }
    }
    stream.save("")?;
    Ok(is_served)
}

/// Delivers some idle entries, and then new ones.
fn deliver(
    call: &mut Call<'_>,
    options: &Options<'_>,
    stream: &mut Stream<'_>,
    mut group: Group,
    consumer: &Consumer,
    idle: &[Idle],
) -> Done {
    let (ranks, first) = (stream.after(group.last_id)?, stream.id_at(0)?);
    let ranks = ranks.start..ranks.start + ranks.len().min(options.count - idle.len());
    if options.claims_after_ms.is_some() {
        call.out.array(idle.len() + ranks.len());
        stream_claims::claim(call, stream, &group, consumer, idle)?;
        stream
            .each(ranks.clone(), false, |id, fields| write_with_history(&mut call.out, id, fields, 0, 0))?;
    } else {
        write_entries(&mut call.out, stream, ranks.clone(), options.count, false)?;
    }
    for rank in ranks {
        call.keys.step()?;
        let id = stream.id_at(rank)?;
        group.entries_read = match group.entries_read {
            Some(read) if group.last_id >= first && !stream.has_gaps_from(group.last_id) => Some(read + 1),
            _ => stream.added_up_to(id)?,
        };
        group.last_id = id;
        if !options.skips_pending {
            stream.deliver(&group, consumer, id, (call.now_ms(), 1))?;
        }
    }
    Ok(stream.put_group(&group)?)
}

/// Delivers the pending entries of a consumer again.
fn repeat(
    call: &mut Call<'_>,
    stream: &mut Stream<'_>,
    (group, consumer): (&Group, &Consumer),
    after: Id,
    limit: usize,
) -> Done {
    let (mark, mut count, mut from) = (call.out.mark(), 0, after.next());
    while let Some(id) = from.filter(|_| count < limit)
        && let Some(pending) = stream.next_pending(group, Some(consumer), id)?
    {
        let stored = stream.get(pending.id)?;
        let fields = stored.as_deref().map(|stored| stream.fields_of(stored)).transpose()?;
        write_entry(&mut call.out, pending.id, fields)?;
        if stored.is_some() {
            stream.deliver(
                group,
                consumer,
                pending.id,
                (call.now_ms(), pending.deliveries.saturating_add(1)),
            )?;
        }
        (count, from) = (count + 1, pending.id.next());
    }
    call.out.insert(mark, |out| out.array(count));
    Ok(())
}
