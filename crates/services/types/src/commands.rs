//! All commands. The file of a command has its description and its function.

mod dump;
mod field_expiry;
mod field_updates;
mod geo;
mod geo_search;
mod hashes;
mod hyperloglog;
mod keys;
mod list_pops;
mod lists;
mod open_key;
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
mod stream_claims;
mod stream_deletion;
mod stream_groups;
mod stream_info;
mod stream_pending;
mod stream_reads;
mod stream_trimming;
mod streams;
mod strings;

use bytes::Bytes;
use slipring_model::{Error, EventClass};
use slipring_service::keyspace::{KeyUse, Keyspace};
use slipring_service::redis_flags::READONLY;
use slipring_service::{Cells, Context, RedisReply};

use crate::call::{Call, Client, Effects};
use crate::command::{Command, Group};
use crate::fault::{Done, Fault};
use crate::indexing;
use strings::KvCommand;
pub use strings::needs_keyspace;

/// The commands for collections, with their groups.
pub static COMMANDS: &[(Group, &[Command])] = &[
    (Group::Generic, sort::COMMANDS),
    (Group::String, strings::COMPARING_COMMANDS),
    (Group::Hash, hashes::COMMANDS),
    (Group::Hash, field_expiry::COMMANDS),
    (Group::Hash, field_updates::COMMANDS),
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
    (Group::Stream, stream_deletion::COMMANDS),
    (Group::Stream, stream_info::COMMANDS),
    (Group::Geo, geo::COMMANDS),
    (Group::Geo, geo_search::COMMANDS),
    (Group::HyperLogLog, hyperloglog::COMMANDS),
];

/// Runs one command on a keyspace, for a client, a transaction, a script or the library.
#[derive(Clone, Copy)]
pub struct Handler(Body);

#[derive(Clone, Copy)]
enum Body {
    Collection(&'static Command),
    Kv(KvCommand),
    /// A command on all keys of the shard.
    Shard(fn(&mut Call<'_>) -> Done),
}

impl Handler {
    /// The handler for a name such as `hset` or `object|encoding`. The search is slow, so keep the result.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        let mut commands = COMMANDS.iter().flat_map(|(_, commands)| *commands);
        Some(Self(match name {
            "dbsize" | "keys" | "randomkey" | "scan" => Body::Shard(scan::keys),
            "flushdb" => Body::Shard(scan::flush),
            _ => match commands.find(|command| command.name == name) {
                Some(command) => Body::Collection(command),
                None => Body::Kv(KvCommand::named(name)?),
            },
        }))
    }

    /// Runs the command with a valid number of words, and appends its reply to `out`.
    ///
    /// # Errors
    /// A limit, or a failure of the keyspace. The caller must drop all changes.
    pub fn run(
        &self,
        keys: &Keyspace<'_>,
        words: &[Bytes],
        client: &Client<'_>,
        effects: &mut Effects,
        out: &mut Vec<u8>,
    ) -> Result<(), Error> {
        let mut call = Call::new(keys, words, client, out);
        let done = match &self.0 {
            Body::Collection(command) => {
                if command.flags & READONLY != 0 && !client.is_retry {
                    for key in command.key_indices(words).iter().filter_map(|(at, _)| words.get(*at)) {
                        count_read(keys, key, effects)?;
                    }
                }
                (command.run)(&mut call)
            }
            Body::Kv(command) => command.run(&mut call, effects),
            Body::Shard(run) => run(&mut call),
        };
        effects.blocked = call.blocked;
        match done {
            Ok(()) => {}
            Err(Fault::Refused(text)) => call.out.error(&text),
            Err(Fault::Failed(error)) => return Err(error),
        }
        Ok(())
    }

    /// Whether this form of the command needs no keyspace if its key is a string or absent.
    #[must_use]
    #[inline]
    pub fn needs_only_string(&self, words: &[Bytes]) -> bool {
        matches!(&self.0, Body::Kv(command) if command.needs_only_string(words))
    }

    /// Runs such a command on the cell of its key in a strong bucket.
    ///
    /// # Panics
    /// It is no command for strings.
    #[inline]
    pub fn run_on_string(
        &self,
        context: &Context,
        cells: &mut Cells<'_>,
        words: &[Bytes],
        effects: &mut Effects,
    ) -> RedisReply {
        let Body::Kv(command) = &self.0 else { unreachable!("only a command for strings runs on a cell") };
        command.run_on_string(context, cells, words, effects)
    }

    /// Appends the keys of the command, and the members that it needs of each in a quorum bucket.
    pub fn add_key_uses(&self, words: &[Bytes], uses: &mut Vec<KeyUse>) {
        match &self.0 {
            Body::Collection(command) => indexing::add_key_uses(command, words, uses),
            Body::Kv(command) => command.add_key_uses(words, uses),
            Body::Shard(_) => {}
        }
    }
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
