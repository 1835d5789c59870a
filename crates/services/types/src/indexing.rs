//! The trees of a collection in a quorum bucket: the members that each command needs in them, and how members get there.

use bytes::Bytes;
use slipring_model::Error;
use slipring_service::Kind;
use slipring_service::keyspace::{KeyUse, Keyspace, Member, Members, damaged};
use slipring_service::redis_flags::OW;

use crate::command::Command;
use crate::fault::{Done, Fault};
use crate::hash::Hash;
use crate::members::{cell, parts, subkey};
use crate::set::Set;
use crate::sorted_set::{SortedSet, score_in, stored};

/// The [`Indexer`](slipring_service::keyspace::Indexer) of all three kinds.
///
/// # Errors
/// A cell is malformed, or the members are too large for one transaction.
pub fn index(keys: &Keyspace<'_>, kind: Kind, cells: &[Member]) -> Result<(), Error> {
    change(keys, &Bytes::new(), kind, cells).map_err(failure)
}

/// The error of work that no client has asked for.
pub(crate) fn failure(fault: Fault) -> Error {
    match fault {
        Fault::Failed(error) => error,
        Fault::Refused(_) => damaged(),
    }
}

pub(crate) fn change(keys: &Keyspace<'_>, key: &Bytes, kind: Kind, cells: &[Member]) -> Done {
    let mut all = cells
        .iter()
        .map(|cell| parts(&cell.subkey, &cell.value).map(|(member, value)| (member, value, cell)));
    match kind {
        Kind::Hash => {
            let mut hash = Hash::open(keys, key)?;
            all.try_for_each(|one| match one? {
                (name, _, Member { is_removed: true, .. }) => hash.remove(name).map(drop),
                (name, value, cell) => hash.put(name, value, cell.expires_at).map(drop),
            })?;
            hash.save("")?;
        }
        Kind::Set => {
            let mut set = Set::open(keys, key)?;
            all.try_for_each(|one| match one? {
                (member, _, Member { is_removed: true, .. }) => set.remove(member).map(drop),
                (member, ..) => set.add(member).map(drop),
            })?;
            set.save("")?;
        }
        _ => {
            let mut set = SortedSet::open(keys, key)?;
            all.try_for_each(|one| match one? {
                (member, _, Member { is_removed: true, .. }) => set.remove(member).map(drop),
                (member, score, _) => set.put(member, score_in(score), set.find(member)?),
            })?;
            set.save("")?;
        }
    }
    Ok(())
}

/// Notes all members of a collection as new members of another key.
pub(crate) fn copy(keys: &Keyspace<'_>, kind: Kind, from: &Bytes, to: &Bytes) -> Done {
    each_member(keys, from, kind, &mut |member, value, expires_at| {
        keys.put_members(to, vec![cell(kind, member, Some(value), expires_at)])
    })
}

/// Calls `put` with each member of a collection, the value of its cell, and its expiry.
pub(crate) fn each_member(
    keys: &Keyspace<'_>,
    from: &Bytes,
    kind: Kind,
    put: &mut dyn FnMut(&[u8], &[u8], Option<u64>) -> Result<(), Error>,
) -> Done {
    let all = 0..usize::MAX;
    Ok(match kind {
        Kind::Hash => Hash::open(keys, from)?.each(all, put),
        Kind::Set => Set::open(keys, from)?.some(all, |member| put(member, &[], None).map(|()| true)),
        _ => SortedSet::open(keys, from)?
            .each(all, false, |member, score| put(member, &stored(score), None).map(|()| true)),
    }?)
}

/// Appends the keys of a command with a valid number of words, and the members that it needs of each.
pub(crate) fn add_key_uses(command: &Command, words: &[Bytes], uses: &mut Vec<KeyUse>) {
    let rest = words.get(2..).unwrap_or_default();
    let each = |kind, step| rest.iter().step_by(step).map(|member| subkey(kind, member)).collect::<Vec<_>>();
    let each_last = |kind, step| rest.iter().rev().step_by(step).map(|member| subkey(kind, member)).collect();
    let after_fields = |step| {
        let names = rest.iter().skip_while(|word| !word.eq_ignore_ascii_case(b"fields")).skip(2);
        names.step_by(step).map(|name| subkey(Kind::Hash, name)).collect()
    };
    // An option that is taken for a member costs only a read.
    let members = |at: usize, flags| match (command.name, at) {
        ("hget" | "hmget" | "hexists" | "hstrlen", _)
        | ("httl" | "hpttl" | "hexpiretime" | "hpexpiretime" | "hpersist", _) => {
            Members::Named(each(Kind::Hash, 1))
        }
        ("hset" | "hmset" | "hsetnx" | "hincrby" | "hincrbyfloat", _) => Members::Named(each(Kind::Hash, 2)),
        ("hdel" | "hexpire" | "hpexpire" | "hexpireat" | "hpexpireat", _) => {
            Members::Removed(each(Kind::Hash, 1))
        }
        ("hgetdel" | "hgetex", _) => Members::Removed(after_fields(1)),
        ("hsetex", _) => Members::Removed(after_fields(2)),
        ("sadd" | "sismember" | "smismember", _) => Members::Named(each(Kind::Set, 1)),
        ("srem", _) => Members::Removed(each(Kind::Set, 1)),
        ("smove", 1) => Members::Removed(each_last(Kind::Set, 2)),
        ("smove", _) => Members::Named(each_last(Kind::Set, 2)),
        ("zscore" | "zmscore" | "geopos" | "geohash" | "geodist", _) => {
            Members::Named(each(Kind::SortedSet, 1))
        }
        ("zadd" | "zincrby", _) => Members::Named(each_last(Kind::SortedSet, 2)),
        ("geoadd", _) => Members::Named(each_last(Kind::SortedSet, 3)),
        ("zrem", _) => Members::Removed(each(Kind::SortedSet, 1)),
        ("delex", _) if rest.is_empty() => Members::Replaced,
        ("delex" | "delifeq" | "pfadd" | "pfcount" | "pfmerge", _) => Members::Named(Vec::new()),
        _ if flags & OW != 0 => Members::Replaced,
        _ => Members::All,
    };
    for &(at, flags) in &command.key_indices(words) {
        if let Some(key) = words.get(at) {
            uses.push(KeyUse { key: key.clone(), members: members(at, flags) });
        }
    }
}
