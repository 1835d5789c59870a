//! All commands. The file of a command has its description and its function.

mod dump;
mod field_expiry;
mod geo;
mod geo_search;
mod hashes;
mod hyperloglog;
mod keys;
mod list_pops;
mod lists;
mod ranges;
mod sampling;
mod scan;
mod set_algebra;
mod sets;
mod sort;
mod sorted_algebra;
mod sorted_pops;
mod sorted_ranges;
mod sorted_sets;
mod stream_groups;
mod stream_info;
mod stream_pending;
mod stream_reads;
mod streams;
mod strings;

use bytes::Bytes;
use slipring_model::{Error, EventClass};
use slipring_service::keyspace::Keyspace;
use slipring_service::redis_flags::READONLY;

use crate::call::{Call, Client, Effects};
use crate::command::{Command, Group};
use crate::fault::{Done, Fault};

/// All commands with their groups. Those of the group `Generic` also exist for strings alone, in the key-value service.
pub static COMMANDS: &[(Group, &[Command])] = &[
    (Group::Generic, keys::COMMANDS),
    (Group::Generic, dump::COMMANDS),
    (Group::Generic, sort::COMMANDS),
    (Group::Hash, hashes::COMMANDS),
    (Group::Hash, field_expiry::COMMANDS),
    (Group::List, lists::COMMANDS),
    (Group::List, list_pops::COMMANDS),
    (Group::Set, sets::COMMANDS),
    (Group::Set, set_algebra::COMMANDS),
    (Group::SortedSet, sorted_sets::COMMANDS),
    (Group::SortedSet, sorted_ranges::COMMANDS),
    (Group::SortedSet, sorted_pops::COMMANDS),
    (Group::SortedSet, sorted_algebra::COMMANDS),
    (Group::Stream, streams::COMMANDS),
    (Group::Stream, stream_reads::COMMANDS),
    (Group::Stream, stream_groups::COMMANDS),
    (Group::Stream, stream_pending::COMMANDS),
    (Group::Stream, stream_info::COMMANDS),
    (Group::Geo, geo::COMMANDS),
    (Group::Geo, geo_search::COMMANDS),
    (Group::HyperLogLog, hyperloglog::COMMANDS),
];

/// Runs a command with a valid number of words, and appends its reply to `out`.
///
/// # Errors
/// A limit, or a failure of the keyspace. The caller must drop all changes.
pub fn run(
    command: &Command,
    keys: &Keyspace<'_>,
    (words, client): (&[Bytes], Client),
    effects: &mut Effects,
    out: &mut Vec<u8>,
) -> Result<(), Error> {
    if command.flags & READONLY != 0 && !client.is_retry {
        let named = command.key_indices(words);
        named
            .iter()
            .filter_map(|(at, _)| words.get(*at))
            .try_for_each(|key| count_read(keys, key, effects))?;
    }
    let mut call = Call::new(keys, words, client, out);
    let done = (command.run)(&mut call);
    effects.blocked = call.blocked.take();
    reply(done, &mut call)
}

/// As [`run`], for a command of the key-value service. `name` is its name in that service.
///
/// # Errors
/// As [`run`].
pub fn run_on_strings(
    name: &str,
    keys: &Keyspace<'_>,
    (words, client): (&[Bytes], Client),
    effects: &mut Effects,
    out: &mut Vec<u8>,
) -> Result<(), Error> {
    let mut call = Call::new(keys, words, client, out);
    reply(strings::run(name, &mut call, effects), &mut call)
}

/// As [`run`], for `KEYS`, `SCAN`, `RANDOMKEY` and `DBSIZE` on the keys of one shard that `is_visible` accepts.
///
/// # Errors
/// As [`run`].
pub fn list_keys(
    keys: &Keyspace<'_>,
    (words, client): (&[Bytes], Client),
    is_visible: &dyn Fn(&[u8]) -> bool,
    out: &mut Vec<u8>,
) -> Result<(), Error> {
    let mut call = Call::new(keys, words, client, out);
    reply(scan::keys(&mut call, is_visible), &mut call)
}

fn reply(done: Done, call: &mut Call<'_>) -> Result<(), Error> {
    match done {
        Ok(()) => {}
        Err(Fault::Refused(text)) => call.out.error(&text),
        Err(Fault::Failed(error)) => return Err(error),
    }
    Ok(())
}

fn count_read(keys: &Keyspace<'_>, key: &Bytes, effects: &mut Effects) -> Result<(), Error> {
    match keys.get(key)? {
        Some(header) => effects.count_hit(header.expires_at),
        None => {
            effects.misses += 1;
            keys.note(key, EventClass::Missing, "keymiss");
        }
    }
    Ok(())
}
