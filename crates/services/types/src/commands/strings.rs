//! Runs the commands of the key-value service on a keyspace, so that scripts and transactions have them too.
//!
//! The service gets a cell that is made from the header of each key. For a command on keys of any kind, such as `EXPIRE`, a collection
//! looks like an empty string.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::Bytes;
use slipring_kv::{KV, Kv, Request};
use slipring_model::{Actor, Dot, Timestamp, record_name};
use slipring_service::keyspace::{Header, Intent, Keyspace, Write};
use slipring_service::redis_flags::{ALL_OR_NONE, ALL_SUCCEEDED, GENERIC, MULTI_SHARD, SUM};
use slipring_service::{
    Cell, Cells, Change, Footprint, Kind, Lookup, RedisCall, RedisCommand, RedisReply, RedisRequest, Service,
    Subcells, integer,
};

use crate::call::{Call, Effects};
use crate::fault::{Done, SYNTAX};
use crate::hash::Hash;

static BY_NAME: LazyLock<BTreeMap<&str, &RedisCommand<Kv>>> =
    LazyLock::new(|| KV.redis_commands().iter().map(|command| (command.name, command)).collect());

const DOT: Dot = Dot { actor: Actor::OF_SHARDS, counter: 1 };

pub(super) fn run(name: &str, call: &mut Call<'_>, effects: &mut Effects) -> Done {
    let command = *BY_NAME.get(name).ok_or(SYNTAX)?;
    let mut arguments = call.rest(1 + usize::from(name.contains('|'))).to_vec();
    if command.flags & MULTI_SHARD == 0 {
        // The service gets the first key before all other arguments.
        if name == "bitop" {
            arguments.swap(0, 1);
        }
        return Ok(call.out.tree(&run_one(command, call.keys, &arguments, effects)?)?);
    }
    let each = arguments.chunks_exact(if command.arguments.starts_with('(') { 2 } else { 1 });
    if !each.remainder().is_empty() {
        return Err(call.wrong_arity());
    }
    let is_array = command.flags & (ALL_OR_NONE | ALL_SUCCEEDED | SUM) == 0;
    if command.flags & ALL_OR_NONE != 0 {
        return insert_all(call, &arguments, effects);
    } else if is_array {
        call.out.array(each.len());
    }
    let mut sum = 0;
    for arguments in each {
        match run_one(command, call.keys, arguments, effects)? {
            reply if is_array => call.out.tree(&reply)?,
            RedisReply::Integer(count) => sum += count,
            _ => {}
        }
    }
    match command.flags {
        flags if flags & SUM != 0 => call.out.integer(sum),
        flags if flags & ALL_SUCCEEDED != 0 => call.out.ok(),
        _ => {}
    }
    Ok(())
}

/// The request that the service makes of a command on one key.
pub(super) fn request_of(name: &str, call: &Call<'_>) -> Option<Request> {
    let now_ms = || call.now_ms();
    Some((BY_NAME.get(name)?.run)(&RedisCall::new(call.word(1), call.rest(2), &now_ms)).ok()?.request)
}

/// Sets the expiry of a key, if it exists.
pub(super) fn set_expiry(keys: &Keyspace<'_>, key: &Bytes, expires_at: Option<u64>) -> Done {
    match keys.get(key)? {
        Some(header) if header.kind == Kind::Hash && !keys.merges => {
            let mut hash = Hash::open(keys, key)?;
            hash.expires_at = expires_at;
            hash.save("")?;
        }
        Some(header) => keys.put_with(key, Header { expires_at, ..header }, Intent::ttl())?,
        None => {}
    }
    Ok(())
}

/// Writes pairs of keys and values if none of the keys exists.
fn insert_all(call: &mut Call<'_>, pairs: &[Bytes], effects: &mut Effects) -> Done {
    let mut is_free = true;
    for key in pairs.iter().step_by(2) {
        is_free &= call.keys.get(key)?.is_none();
    }
    for pair in pairs.chunks_exact(2).filter(|_| is_free) {
        run_one(BY_NAME.get("mset").ok_or(SYNTAX)?, call.keys, pair, effects)?;
    }
    call.out.count(is_free.into());
    Ok(())
}

/// A key as the service sees it.
struct Shown {
    key: Bytes,
    header: Option<Header>,
    /// The write from which its cell is made.
    write: Option<Change>,
    /// Whether a collection looks like a string.
    is_disguised: bool,
}

impl Shown {
    fn of(keys: &Keyspace<'_>, key: &Bytes, is_generic: bool) -> Done<Self> {
        let own_expiry = match keys.get(key)? {
            Some(header) if is_generic && header.kind == Kind::Hash && !keys.merges => {
                Some(Hash::open(keys, key)?.expires_at)
            }
            _ => None,
        };
        let header = keys.get(key)?;
        let write = header.as_ref().map(|header| Change::Put {
            value: if header.kind == Kind::String { header.value.clone() } else { Bytes::new() },
            expires_at: own_expiry.unwrap_or(header.expires_at),
            seen: None,
        });
        let is_disguised = is_generic && header.as_ref().is_some_and(|header| header.kind != Kind::String);
        Ok(Self { key: key.clone(), header, write, is_disguised })
    }

    fn cell(&self) -> Cell<'_> {
        let (Some(header), Some(write)) = (&self.header, &self.write) else { return Cell::default() };
        let cell = Cell::default().changed(write, DOT, Timestamp::from_unix_ms(header.written_at_ms));
        if self.is_disguised { cell } else { cell.with_kind(DOT, header.kind) }
    }

    fn apply(&self, keys: &Keyspace<'_>, Write { change, intent }: Write) -> Done {
        let (value, expires_at) = match change {
            Change::Put { expires_at, .. } if self.is_disguised => {
                return set_expiry(keys, &self.key, expires_at);
            }
            Change::Put { value, expires_at, .. } | Change::Clear { value: Some(value), expires_at } => {
                (value, expires_at)
            }
            Change::Add(delta) => {
                let Header { value, expires_at, .. } = self.header.clone().unwrap_or_default();
                let value = integer(&value).unwrap_or(0).wrapping_add(delta).to_string().into();
                (value, expires_at)
            }
            Change::Remove { .. } | Change::Clear { .. } | Change::End => {
                return Ok(keys.remove(&self.key).map(drop)?);
            }
        };
        if self.header.as_ref().is_some_and(|header| header.kind != Kind::String) {
            keys.remove(&self.key)?;
        }
        Ok(keys.put_with(&self.key, Header { value, expires_at, ..Header::default() }, intent)?)
    }
}

/// Runs one request. The arguments begin with its key. No such request changes another key.
fn run_one(
    command: &RedisCommand<Kv>,
    keys: &Keyspace<'_>,
    arguments: &[Bytes],
    effects: &mut Effects,
) -> Done<RedisReply> {
    let ((key, rest), now_ms) = (arguments.split_first().ok_or(SYNTAX)?, || keys.context.now_ms);
    let RedisRequest { request, reply } = match (command.run)(&RedisCall::new(key, rest, &now_ms)) {
        Ok(made) => made,
        Err(reply) => return Ok(reply),
    };
    let own = Shown::of(keys, key, command.flags & GENERIC != 0)?;
    let others = if let Footprint::Keys(others) = KV.footprint(&request) { others } else { Vec::new() };
    let others = others.iter().map(|key| Shown::of(keys, key, false)).collect::<Done<Vec<_>>>()?;
    let others: Subcells<'_> = others
        .iter()
        .map(|other| (record_name::of_key(&other.key).into_owned().into(), other.cell()))
        .collect();
    let cell = own.cell();
    let mut cells = Cells::new(&cell, now_ms());
    if keys.merges {
        cells.expect_other_keys();
    }
    if !others.is_empty() {
        cells = cells.with_others(&others);
    }
    let response = KV.execute(&keys.context, request.clone(), &mut cells);
    if keys.wants_events {
        KV.events(key, (&request, &response), &mut cells)
            .iter()
            .for_each(|event| keys.note(&event.key, event.class, event.name));
    }
    match KV.lookup(&response) {
        Some(Lookup::Found { expires_at }) => effects.count_hit(expires_at),
        Some(Lookup::Missing) => effects.misses += 1,
        None => {}
    }
    cells.into_write().map_or(Ok(()), |write| own.apply(keys, write))?;
    Ok(reply(response))
}
