//! Commands that delete entries of a stream with regard to its consumer groups. Source: the replies of Redis 8.8.

use bytes::Bytes;
use slipring_model::Error;
use slipring_service::redis_flags::*;

use crate::call::Call;
use crate::command::{Command, command};
use crate::fault::{Done, SYNTAX, ensure};
use crate::stream::groups::Group;
use crate::stream::{Id, Stream};

pub(super) const COMMANDS: &[Command] = &[
    command(
        "xackdel",
        "key group [KEEPREF | DELREF | ACKED] IDS numids id...",
        UPDATES | DELETE | FAST,
        |call| delete(call, Some(call.word(2))),
        ("8.2.0", "Acknowledges entries, and deletes them."),
    ),
    command(
        "xdelex",
        "key [KEEPREF | DELREF | ACKED] IDS numids id...",
        WRITE | RW | DELETE | FAST,
        |call| delete(call, None),
        ("8.2.0", "Deletes entries. Returns the outcome for each."),
    ),
];

/// The replies for one entry.
const ABSENT: i64 = -1;
const DELETED: i64 = 1;
const NEEDED: i64 = 2;

/// What happens to an entry that a group has not acknowledged.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Strategy {
    /// It is deleted, and its id stays pending.
    #[default]
    KeepPending,
    /// It is deleted, and so is its pending id.
    DropPending,
    /// It stays.
    OnlyAcknowledged,
}

impl Strategy {
    /// The strategy that an option in lower case selects.
    pub(super) fn named(option: &str) -> Option<Self> {
        match option {
            "keepref" => Some(Self::KeepPending),
            "delref" => Some(Self::DropPending),
            "acked" => Some(Self::OnlyAcknowledged),
            _ => None,
        }
    }
}

/// The options from an index on, and the ids.
fn read_options<'c>(call: &Call<'c>, mut at: usize) -> Done<(Strategy, &'c [Bytes])> {
    let mut strategy = None;
    let mut ids = None;
    while at < call.len() {
        match call.option(at).as_str() {
            "ids" if at + 1 < call.len() => {
                let count = call.count(at + 1, 1, "ERR Number of IDs must be a positive integer")?;
                ids = call.rest(at + 2).get(..count);
                ensure(ids.is_some(), "ERR The `numids` parameter must match the number of arguments")?;
                at += 1 + count;
            }
            option if strategy.is_none() => strategy = Some(Strategy::named(option).ok_or(SYNTAX)?),
            _ => return Err(SYNTAX.into()),
        }
        at += 1;
    }
    Ok((strategy.unwrap_or_default(), ids.ok_or(SYNTAX)?))
}

/// With the name of a group, it deletes only the entries that it acknowledges for that group.
fn delete(call: &mut Call<'_>, group_name: Option<&Bytes>) -> Done {
    let mut stream = Stream::open(call.keys, call.word(1))?;
    let (strategy, words) = read_options(call, 2 + usize::from(group_name.is_some()))?;
    let acknowledger = group_name.map(|name| stream.group(name)).transpose()?.flatten();
    call.out.array(words.len());
    if !stream.pages.exists || group_name.is_some() && acknowledger.is_none() {
        for _ in words {
            call.out.integer(ABSENT);
        }
        return Ok(());
    }
    let groups = if strategy == Strategy::KeepPending { Vec::new() } else { stream.groups()? };
    let length_before = stream.len();
    let mut has_changed_groups = false;
    for word in words {
        let id = Id::parse(word)?;
        if let Some(group) = &acknowledger {
            if !stream.acknowledge(group, id)? {
                call.out.integer(ABSENT);
                continue;
            }
            has_changed_groups = true;
        }
        if strategy == Strategy::OnlyAcknowledged && is_needed(&stream, &groups, id)? {
            call.out.integer(NEEDED);
            continue;
        }
        if strategy == Strategy::DropPending {
            for group in &groups {
                has_changed_groups |= stream.acknowledge(group, id)?;
            }
        }
        let has_existed = stream.remove(id)?;
        call.out.integer(if has_existed || acknowledger.is_some() { DELETED } else { ABSENT });
    }
    if stream.len() < length_before {
        stream.save("xdel")?;
    } else if has_changed_groups {
        stream.save("")?;
    }
    Ok(())
}

/// Whether some group has not read an entry yet, or has not acknowledged it.
pub(super) fn is_needed(stream: &Stream<'_>, groups: &[Group], id: Id) -> Result<bool, Error> {
    for group in groups {
        if group.last_id < id || stream.pending(group, id)?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}
