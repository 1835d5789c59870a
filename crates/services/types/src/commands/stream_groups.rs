//! XGROUP: creates and removes the groups of a stream, and their consumers.

use bytes::Bytes;
use slipring_model::Error;
use slipring_service::redis_flags::*;

use crate::call::Call;
use crate::command::{Command, command};
use crate::fault::{Done, Fault, SYNTAX, ensure, shown};
use crate::stream::groups::{Consumer, Group};
use crate::stream::{Id, Stream};

pub(super) const COMMANDS: &[Command] = &[
    command(
        "xgroup|create",
        "key group (id | $) [MKSTREAM] [ENTRIESREAD entries-read]",
        ADDS | DENYOOM,
        create,
        ("5.0.0", "Creates a consumer group."),
    ),
    command(
        "xgroup|createconsumer",
        "key group consumer",
        ADDS | DENYOOM,
        create_consumer,
        ("6.2.0", "Creates a consumer in a group."),
    ),
    command(
        "xgroup|delconsumer",
        "key group consumer",
        REMOVES,
        remove_consumer,
        ("5.0.0", "Removes a consumer with its pending entries."),
    ),
    command("xgroup|destroy", "key group", REMOVES, destroy, ("5.0.0", "Removes a consumer group.")),
    command(
        "xgroup|setid",
        "key group (id | $) [ENTRIESREAD entries-read]",
        UPDATES,
        set_id,
        ("5.0.0", "Sets the last id that a group has got."),
    ),
];

const REMOVES: Flags = WRITE | RW | DELETE;

/// Stores that a consumer was seen now. Creates it if it is new.
pub(super) fn consumer_for(stream: &mut Stream<'_>, group: &Group, name: &Bytes) -> Result<Consumer, Error> {
    let mut consumer = stream.consumer(group, name)?.unwrap_or_else(|| {
        stream.pages.note("xgroup-createconsumer");
        stream.new_consumer(name)
    });
    consumer.seen_ms = stream.pages.keys.context.now_ms;
    stream.put_consumer(group, &consumer).map(|()| consumer)
}

/// The group in the word after the key of a subcommand.
pub(super) fn named_group(call: &Call<'_>, stream: &Stream<'_>) -> Done<Group> {
    let missing = || {
        format!(
            "NOGROUP No such consumer group '{}' for key name '{}'",
            shown(call.word(3)),
            shown(call.word(2))
        )
    };
    stream.group(call.word(3))?.ok_or_else(|| missing().into())
}

/// The error of Redis for a subcommand with wrong arguments.
pub(super) fn malformed(call: &Call<'_>) -> Fault {
    let (sub, family) = (shown(call.word(1)), call.name().to_uppercase());
    format!("ERR unknown subcommand or wrong number of arguments for '{sub}'. Try {family} HELP.").into()
}

/// Reads the options, and opens the stream. Also returns the number of entries that the group has read.
fn open<'c>(call: &Call<'c>) -> Done<(Stream<'c>, Option<u64>)> {
    let (mut creates, mut read, mut at) = (false, None, 5);
    while at < call.len() {
        if call.is(1, "create") && call.is(at, "mkstream") {
            creates = true;
        } else if call.is(at, "entriesread") && at + 1 < call.len() {
            at += 1;
            ensure(call.integer(at)? >= -1, "ERR value for ENTRIESREAD must be positive or -1")?;
            read = u64::try_from(call.integer(at)?).ok();
        } else {
            return Err(malformed(call));
        }
        at += 1;
    }
    let stream = Stream::open(call.keys, call.word(2))?;
    let missing = "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to \
                   create an empty stream automatically.";
    ensure(creates || stream.pages.exists, missing).map(|()| (stream, read))
}

fn create(call: &mut Call<'_>) -> Done {
    let (mut stream, read) = open(call)?;
    if call.len() > 8 {
        return Err(malformed(call));
    }
    let id = if call.is(4, "$") { stream.last_id } else { Id::parse(call.word(4))? };
    ensure(stream.group(call.word(3))?.is_none(), "BUSYGROUP Consumer Group name already exists")?;
    stream.add_group(call.word(3), id, read)?;
    call.out.ok();
    Ok(stream.save("xgroup-create")?)
}

fn set_id(call: &mut Call<'_>) -> Done {
    let (mut stream, read) = open(call)?;
    let mut group = named_group(call, &stream)?;
    ensure(call.len() <= 7, SYNTAX).map_err(|_| malformed(call))?;
    group.last_id = if call.is(4, "$") { stream.last_id } else { Id::parse_end(call.word(4), 0)? };
    group.entries_read = read;
    stream.put_group(&group)?;
    call.out.ok();
    Ok(stream.save("xgroup-setid")?)
}

fn destroy(call: &mut Call<'_>) -> Done {
    let (mut stream, _) = open(call)?;
    let group = stream.group(call.word(3))?;
    call.out.count(group.is_some().into());
    Ok(group
        .map_or(Ok(()), |group| stream.remove_group(&group).and_then(|()| stream.save("xgroup-destroy")))?)
}

fn create_consumer(call: &mut Call<'_>) -> Done {
    let (mut stream, _) = open(call)?;
    let group = named_group(call, &stream)?;
    let is_new = stream.consumer(&group, call.word(4))?.is_none();
    if is_new {
        consumer_for(&mut stream, &group, call.word(4))?;
        stream.save("")?;
    }
    call.out.count(is_new.into());
    Ok(())
}

fn remove_consumer(call: &mut Call<'_>) -> Done {
    let (mut stream, _) = open(call)?;
    let (group, mut pending) = (named_group(call, &stream)?, 0);
    if let Some(consumer) = stream.consumer(&group, call.word(4))? {
        pending = stream.remove_consumer(&group, &consumer)?;
        stream.save("xgroup-delconsumer")?;
    }
    call.out.count(pending);
    Ok(())
}
