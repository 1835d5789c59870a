//! DUMP and RESTORE for keys of any kind, in the format of Redis.

use bytes::Bytes;
use slipring_formats::rdb::{self, Invalid, Value};
use slipring_kv::{Expiry, Request};
use slipring_model::{Error, ErrorKind, EventClass, limits};
use slipring_service::Kind;
use slipring_service::keyspace::{Header, Keyspace};
use slipring_service::redis_flags::{READS, WRITE};

use super::keys::shared;
use super::sorted_sets::collect;
use super::strings;
use crate::call::{COLLECTED_BYTES_MAX, Call, Effects};
use crate::command::Command;
use crate::fault::{Done, ensure};
use crate::hash::Hash;
use crate::list::List;
use crate::pages::default_expiry;
use crate::set::Set;
use crate::sorted_set::SortedSet;
use crate::stream::{Id, Stream, words_of};

/// The first limit for the value of a payload.
const DECODED_BYTES_MIN: usize = 32 * 1024;

pub(super) const COMMANDS: &[Command] = &[shared("dump", READS, dump), shared("restore", WRITE, restore)];

fn dump(call: &mut Call<'_>) -> Done {
    let payload = call
        .keys
        .get(call.word(1))?
        .map(|header| value_of(call, header))
        .transpose()?
        .as_ref()
        .map(rdb::dump);
    Ok(call.out.optional(payload.as_deref())?)
}

/// Decodes a payload. Compression hides the size of its value, so the limit doubles until the value fits.
fn decode(call: &Call<'_>, payload: &[u8]) -> Result<Result<Value, rdb::Invalid>, Error> {
    let mut held = 0;
    let mut limit = (2 * payload.len()).clamp(DECODED_BYTES_MIN, COLLECTED_BYTES_MAX);
    loop {
        call.keys.hold_for_command(limit - held)?;
        held = limit;
        match rdb::restore(payload, limit) {
            Err(rdb::Invalid::TooLarge) if limit < COLLECTED_BYTES_MAX => {
                limit = COLLECTED_BYTES_MAX.min(2 * limit)
            }
            decoded => return Ok(decoded),
        }
    }
}

fn value_of(call: &Call<'_>, header: Header) -> Done<Value> {
    let (keys, key, mut elements) = (call.keys, call.word(1), Vec::new());
    let add = |element: &[u8]| call.collect(element).map(|element| elements.push(element)).map(|()| true);
    Ok(match header.kind {
        Kind::List => {
            List::open(keys, key)?.each(0..usize::MAX, false, add).map(|()| Value::List(elements))?
        }
        Kind::Set => Set::open(keys, key)?.all(add).map(|()| Value::Set(elements))?,
        Kind::SortedSet => Value::SortedSet(collect(call, &SortedSet::open(keys, key)?, 0..usize::MAX)?),
        Kind::Hash => {
            let mut fields = Vec::new();
            Hash::open(keys, key)?.each(0..usize::MAX, |name, value, expires_at| {
                fields.push(rdb::Field {
                    name: call.collect(name)?,
                    value: call.collect(value)?,
                    expires_at,
                });
                Ok(())
            })?;
            Value::Hash(fields)
        }
        Kind::Stream => Value::Stream(stream_of(call, &Stream::open(keys, key)?)?),
        _ => Value::String(header.value),
    })
}

fn stream_of(call: &Call<'_>, stream: &Stream<'_>) -> Result<rdb::Stream, Error> {
    let (pair, mut entries, mut groups) = (|Id(ms, sequence)| (ms, sequence), Vec::new(), Vec::new());
    stream.entries.each(&stream.pages, 0..stream.len(), false, &mut |key, stored| {
        entries.push((
            pair(Id::of_key(key)),
            words_of(stored).map(|word| call.collect(word)).collect::<Result<_, _>>()?,
        ));
        Ok(true)
    })?;
    for group in stream.groups()? {
        let mut consumers = Vec::new();
        for consumer in stream.consumers(&group)? {
            let pending = stream.all_pending(&group, Some(&consumer)).map(|pending| {
                pending.map(|one| rdb::Pending {
                    id: pair(one.id),
                    delivered_ms: one.delivered_ms,
                    deliveries: one.deliveries,
                })
            });
            let pending = pending.collect::<Result<_, _>>()?;
            consumers.push(rdb::Consumer {
                name: consumer.name,
                seen_ms: consumer.seen_ms,
                active_ms: consumer.active_ms,
                pending,
            });
        }
        groups.push(rdb::Group {
            last_id: pair(group.last_id),
            entries_read: group.entries_read,
            name: group.name,
            consumers,
        });
    }
    let (last_id, max_deleted_id) = (pair(stream.last_id), pair(stream.max_deleted_id));
    Ok(rdb::Stream { entries, last_id, max_deleted_id, entries_added: stream.entries_added, groups })
}

fn restore(call: &mut Call<'_>) -> Done {
    let (keys, key) = (call.keys, call.word(1));
    let Some(Request::Restore { payload, expiry, replaces }) = strings::request_of("restore", call) else {
        // That has the errors for wrong arguments.
        return strings::run("restore", call, &mut Effects::default());
    };
    ensure(replaces || keys.get(key)?.is_none(), "BUSYKEY Target key name already exists.")?;
    let value = match decode(call, &payload)? {
        Ok(Value::String(string)) if string.len() > limits::VALUE_BYTES_MAX => {
            return Err("ERR Bad data format".into());
        }
        Ok(value) => value,
        Err(Invalid::Checksum) => return Err("ERR DUMP payload version or checksum are wrong".into()),
        Err(Invalid::Value | Invalid::Type) => return Err("ERR Bad data format".into()),
        Err(Invalid::TooLarge) => {
            return Err(Error::new(
                ErrorKind::Invalid,
                "the payload needs more than 64 MiB; nothing was done: copy the key in parts",
            )
            .into());
        }
    };
    let (existed, expires_at) =
        (keys.remove(key)?, if let Expiry::At(at) = expiry { Some(at) } else { default_expiry(keys) });
    if expires_at.is_none_or(|at| at > call.now_ms()) {
        write(keys, key, value, expires_at)?;
        keys.note(key, EventClass::Generic, "restore");
    } else if existed {
        keys.note(key, EventClass::Generic, "del");
    }
    call.out.ok();
    Ok(())
}

/// Writes a key that is absent.
fn write(keys: &Keyspace<'_>, key: &Bytes, value: Value, expires_at: Option<u64>) -> Done {
    match value {
        Value::String(value) => {
            keys.note(key, EventClass::New, "new");
            keys.put(key, Header { value, ..Header::default() })?;
        }
        Value::List(elements) => List::open(keys, key)
            .and_then(|mut list| Ok(list.splice(0..0, &elements).and_then(|()| list.save(""))?))?,
        Value::Set(members) => {
            Set::open(keys, key).and_then(|mut set| Ok(set.fill(&members).and_then(|()| set.save(""))?))?
        }
        Value::SortedSet(members) => SortedSet::open(keys, key)
            .and_then(|mut set| Ok(set.fill(&members).and_then(|()| set.save(""))?))?,
        Value::Hash(fields) => {
            let mut hash = Hash::open(keys, key)?;
            for field in
                fields.iter().filter(|field| field.expires_at.is_none_or(|at| at > keys.context.now_ms))
            {
                hash.put(&field.name, &field.value, field.expires_at)?;
            }
            hash.save("")?;
        }
        Value::Stream(stream) => write_stream(Stream::open(keys, key)?, stream)?,
    }
    strings::set_expiry(keys, key, expires_at)
}

fn write_stream(mut stream: Stream<'_>, from: rdb::Stream) -> Result<(), Error> {
    let id = |(ms, sequence)| Id(ms, sequence);
    from.entries.iter().try_for_each(|(pair, words)| stream.add(id(*pair), words))?;
    (stream.last_id, stream.max_deleted_id, stream.entries_added) =
        (id(from.last_id), id(from.max_deleted_id), from.entries_added);
    for given in from.groups {
        let group = stream.add_group(&given.name, id(given.last_id), given.entries_read)?;
        for given in given.consumers {
            let mut consumer = stream.new_consumer(&given.name);
            (consumer.seen_ms, consumer.active_ms) = (given.seen_ms, given.active_ms);
            stream.put_consumer(&group, &consumer)?;
            for pending in given.pending {
                stream.deliver(
                    &group,
                    &consumer,
                    id(pending.id),
                    (pending.delivered_ms, pending.deliveries),
                )?;
            }
        }
    }
    stream.save("")
}
