//! Converts keys to and from the values in the payloads of DUMP and RESTORE.

use bytes::Bytes;
use slipring_formats::rdb::{self, Invalid, Value};
use slipring_model::{Error, ErrorKind, EventClass, Position, limits};
use slipring_service::keyspace::{Header, Keyspace, Source};
use slipring_service::{Kind, RedisReply};

use super::sorted_sets::collect;
use crate::call::{COLLECTED_BYTES_MAX, Call};
use crate::fault::Done;
use crate::hash::{Hash, set_expiry};
use crate::list::List;
use crate::saved::without_entries;
use crate::set::Set;
use crate::sorted_set::SortedSet;
use crate::stream::{Id, Stream};

/// The first limit for the value of a payload.
const DECODED_BYTES_MIN: usize = 32 * 1024;

pub(super) fn dump(call: &Call<'_>, key: &Bytes, kind: Kind) -> Done<RedisReply> {
    let value = value_of(call, key, kind)?;
    call.hold_copy_of_collected()?;
    Ok(RedisReply::Text(rdb::dump(&value).into()))
}

/// Decodes a payload. Compression hides the size of its value, so the limit doubles until the value fits.
pub(super) fn decode(call: &Call<'_>, payload: &[u8]) -> Result<Result<Value, rdb::Invalid>, Error> {
    let mut held = 0;
    let mut limit = (2 * payload.len()).clamp(DECODED_BYTES_MIN, COLLECTED_BYTES_MAX);
    loop {
        call.keys.hold_for_command(limit - held)?;
        held = limit;
        match rdb::restore(payload, limit) {
            Err(rdb::Invalid::TooLarge) if limit < COLLECTED_BYTES_MAX => {
                limit = COLLECTED_BYTES_MAX.min(2 * limit)
            }
            Err(Invalid::TooLarge) => {
                let message = "the payload needs more than 256 MiB; nothing was done: copy the key in parts";
                return Err(Error::new(ErrorKind::Invalid, message));
            }
            Ok(Value::String(string)) if string.len() > limits::VALUE_BYTES_MAX => {
                return Ok(Err(Invalid::Value));
            }
            decoded => return Ok(decoded),
        }
    }
}

fn value_of(call: &Call<'_>, key: &Bytes, kind: Kind) -> Done<Value> {
    let keys = call.keys;
    let mut elements = Vec::new();
    let add = |element: &[u8]| call.collect(element).map(|element| elements.push(element)).map(|()| true);
    Ok(match kind {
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
        _ => Value::Stream(stream_of(call, &Stream::open(keys, key)?)?),
    })
}

fn stream_of(call: &Call<'_>, stream: &Stream<'_>) -> Result<rdb::Stream, Error> {
    let mut entries = Vec::new();
    stream.each(0..stream.len(), false, |Id(ms, sequence), fields| {
        let mut words = Vec::new();
        fields.each_word(|word| call.collect(word).map(|word| words.push(word)))?;
        entries.push(((ms, sequence), words));
        Ok(())
    })?;
    Ok(rdb::Stream { entries, ..without_entries(stream)? })
}

/// Replaces a key by a decoded value.
pub(super) fn restore(keys: &Keyspace<'_>, key: &Bytes, value: Value, expires_at: Option<u64>) -> Done {
    let existed = keys.remove(key)?;
    if expires_at.is_none_or(|at| at > keys.context.now_ms) {
        write(keys, key, value, expires_at)?;
        keys.note(key, EventClass::Generic, "restore");
    } else if existed {
        keys.note(key, EventClass::Generic, "del");
    }
    Ok(())
}

/// The edits that would create a copy of a collection.
pub(super) fn edits_for_copy(call: &Call<'_>, key: &Bytes, kind: Kind) -> Done<Vec<u8>> {
    let source = EmptySource(call.keys);
    let scratch = Keyspace::new(&source, call.keys.context, false);
    write(&scratch, key, value_of(call, key, kind)?, None)?;
    Ok(scratch.finish().changes.pop().map(|change| change.edits).unwrap_or_default())
}

/// A source without keys, with the time limit of a transaction.
struct EmptySource<'k>(&'k Keyspace<'k>);

impl Source for EmptySource<'_> {
    fn read(&self, _: &Bytes) -> Result<Option<Bytes>, Error> {
        Ok(None)
    }

    fn records_edits(&self) -> bool {
        true
    }

    fn keys(&self, _: Position) -> Result<(Vec<Bytes>, Option<Position>), Error> {
        Ok((Vec::new(), None))
    }

    fn check_time(&self) -> Result<(), Error> {
        self.0.check_time()
    }
}

/// Writes a key that is absent.
fn write(keys: &Keyspace<'_>, key: &Bytes, value: Value, expires_at: Option<u64>) -> Done {
    match value {
        Value::String(value) => {
            keys.note(key, EventClass::New, "new");
            keys.put(key, Header { value, ..Header::default() })?;
        }
        Value::List(elements) => {
            keys.prepare_changes(elements.iter().map(Bytes::len).sum())?;
            let mut list = List::open(keys, key)?;
            list.splice(0..0, &elements)?;
            list.save("")?;
        }
        Value::Set(members) => {
            Set::open(keys, key).and_then(|mut set| Ok(set.fill(&members).and_then(|()| set.save(""))?))?
        }
        Value::SortedSet(members) => SortedSet::open(keys, key)
            .and_then(|mut set| Ok(set.fill(&members).and_then(|()| set.save(""))?))?,
        Value::Hash(fields) => {
            keys.prepare_changes(fields.iter().map(|field| field.name.len() + field.value.len()).sum())?;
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
    set_expiry(keys, key, expires_at)
}

fn write_stream(mut stream: Stream<'_>, from: rdb::Stream) -> Result<(), Error> {
    let id = |(ms, sequence)| Id(ms, sequence);
    from.entries.iter().try_for_each(|(pair, words)| stream.add(id(*pair), words))?;
    (stream.last_id, stream.max_deleted_id, stream.entries_added) =
        (id(from.last_id), id(from.max_deleted_id), from.entries_added);
    stream.note_ids();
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
