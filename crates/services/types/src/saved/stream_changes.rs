//! The Redis commands that turn one version of a stream into a later one, with its consumer groups.
//!
//! `XCLAIM` ignores an entry that the stream lacks. So the entries come first, then the groups, and the deletions last.

use bytes::Bytes;
use slipring_formats::rdb::StreamId;
use slipring_service::Kind;
use slipring_service::keyspace::{Keyspace, damaged};

use super::changes::{Commands, Versions, difference, number};
use super::{KEY, trees};
use crate::fault::Done;
use crate::stream::groups::{Group, GroupEntry};
use crate::stream::{Id, Stream};

/// Returns `false` if the stream must be written whole.
pub(super) fn describe(
    versions: &Versions<'_>,
    added: Vec<(StreamId, Vec<Bytes>)>,
    removed: Vec<StreamId>,
    commands: &mut Commands<'_>,
) -> Done<bool> {
    let (old, new) = (Stream::open(versions.old, &KEY)?, Stream::open(versions.new, &KEY)?);
    let id = |(ms, sequence)| Id(ms, sequence);
    // Only `XSETID`, or a new stream under the same name, goes back.
    if added.first().is_some_and(|(first, _)| id(*first) <= old.last_id)
        || new.last_id < old.last_id
        || new.max_deleted_id < old.max_deleted_id
    {
        return Ok(false);
    }
    for (added, words) in added {
        commands.add("XADD", [text(id(added))].into_iter().chain(words));
    }
    if !describe_groups(versions, &old, &new, commands)? {
        return Ok(false);
    }
    let first = new.id_at(0)?;
    let (trimmed, deleted) = removed.split_at(removed.partition_point(|removed| id(*removed) < first));
    if !trimmed.is_empty() {
        commands.add("XTRIM", ["MINID".into(), text(first)]);
    }
    commands.add_each("XDEL", deleted.iter().map(|deleted| [text(id(*deleted))]));
    let added = number(new.entries_added.max(new.len() as u64));
    let counters = ["ENTRIESADDED".into(), added, "MAXDELETEDID".into(), text(new.max_deleted_id)];
    commands.add("XSETID", [text(new.last_id)].into_iter().chain(counters));
    Ok(true)
}

fn describe_groups(
    versions: &Versions<'_>,
    old: &Stream<'_>,
    new: &Stream<'_>,
    commands: &mut Commands<'_>,
) -> Done<bool> {
    let Some(replacements) = versions.replacements(false)? else { return Ok(false) };
    let mut old_entries = Vec::new();
    let mut new_entries = Vec::new();
    for replacement in replacements {
        old_entries.extend(group_entries(versions.old, replacement.old)?);
        new_entries.extend(group_entries(versions.new, replacement.new)?);
    }
    let (written, removed) = difference(old_entries, new_entries);
    let (old_groups, new_groups) = (old.groups()?, new.groups()?);
    // A group that is created again has another number.
    let is_among = |groups: &[Group], group: &Group| {
        groups.iter().any(|other| other.number == group.number && other.name == group.name)
    };
    let name_of =
        |number| new_groups.iter().find(|group| group.number == number).map(|group| group.name.clone());
    for group in old_groups.iter().filter(|group| !is_among(&new_groups, group)) {
        // Without an object, a new stream under the same name uses the numbers again.
        if name_of(group.number).is_some() {
            return Ok(false);
        }
        commands.add("XGROUP DESTROY", [group.name.clone()]);
    }
    // The tree has the groups before their consumers, and those before their pending entries.
    for (key, value) in &written {
        match GroupEntry::of(key, value)? {
            GroupEntry::Group(group) => {
                let name = if is_among(&old_groups, &group) { "XGROUP SETID" } else { "XGROUP CREATE" };
                let read = group.entries_read.map_or("-1".into(), number);
                commands.add(name, [group.name, text(group.last_id), "ENTRIESREAD".into(), read]);
            }
            GroupEntry::Consumer { group, name } => {
                commands.add("XGROUP CREATECONSUMER", [name_of(group).ok_or_else(damaged)?, name]);
            }
            GroupEntry::Pending { group, pending } => {
                let claim =
                    [name_of(group).ok_or_else(damaged)?, pending.consumer, "0".into(), text(pending.id)];
                let (time, count) = (number(pending.delivered_ms), number(pending.deliveries));
                let options =
                    ["TIME".into(), time, "RETRYCOUNT".into(), count, "FORCE".into(), "JUSTID".into()];
                commands.add("XCLAIM", claim.into_iter().chain(options));
            }
            GroupEntry::Other => {}
        }
    }
    for (key, value) in &removed {
        match GroupEntry::of(key, value)? {
            GroupEntry::Consumer { group, name } if let Some(group) = name_of(group) => {
                commands.add("XGROUP DELCONSUMER", [group, name]);
            }
            GroupEntry::Pending { group, pending } if let Some(group) = name_of(group) => {
                commands.add("XACK", [group, text(pending.id)]);
            }
            _ => {}
        }
    }
    Ok(true)
}

fn group_entries(keys: &Keyspace<'_>, ranks: std::ops::Range<usize>) -> Done<Vec<(Bytes, Bytes)>> {
    let (pages, [_, groups]) = trees(keys, Kind::Stream)?;
    Ok(groups.entries(&pages, ranks)?)
}

fn text(id: Id) -> Bytes {
    Bytes::copy_from_slice(&id.text())
}
