//! The stored form of an entity: the highest version that has written it (4 bytes, big-endian), then MessagePack with field names.
//!
//! Serde drops the fields that a type lacks. A writer finds them by encoding the state as it has read it: whatever is missing from
//! those bytes belongs to a later version.
//!
//! Invariant: a write keeps all such fields, or is rejected. It stores only what its own type can decode.

use std::collections::BTreeMap;
use std::io::Cursor;

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::Entity;
use crate::{Error, ErrorKind};

/// The most lists and maps around a value. Deeper ones could overflow the stack.
const DEPTH_MAX: usize = 128;
/// The markers of maps in MessagePack. The first has the number of entries in its low four bits.
const SHORT_MAP: u8 = 0x80;
const MAP_16: u8 = 0xde;
const MAP_32: u8 = 0xdf;

#[derive(Clone, Copy)]
pub(super) struct Stored<'s> {
    version: u32,
    body: &'s [u8],
}

impl<'s> Stored<'s> {
    pub(super) fn of(state: Option<&'s [u8]>) -> Result<Option<Self>, Error> {
        let Some(state) = state else { return Ok(None) };
        let (version, body) = state.split_first_chunk().ok_or_else(|| undecodable(&"it is too short"))?;
        Ok(Some(Self { version: u32::from_be_bytes(*version), body }))
    }
}

pub(super) fn decode<E: Entity>(stored: Option<Stored<'_>>) -> Result<E, Error> {
    let Some(stored) = stored else { return Ok(E::default()) };
    unpack(stored.body).map_err(|error| undecodable(&error))
}

pub(super) fn encode<E: Entity>(entity: &E) -> Result<Vec<u8>, Error> {
    let mut body = Vec::new();
    // Serde reads the content of a tagged or flattened type in the forms for people, such as an address as text.
    let mut writer = rmp_serde::Serializer::new(&mut body).with_struct_map().with_human_readable();
    entity.serialize(&mut writer).map_err(|error| unstorable(&error))?;
    Ok(body)
}

/// The new stored form. `before` and `after` are the encodings of the entity around its call.
pub(super) fn rewrite<E: Entity>(
    stored: Option<Stored<'_>>,
    before: &[u8],
    after: &[u8],
) -> Result<Vec<u8>, Error> {
    let version = stored.map_or(E::VERSION, |stored| stored.version.max(E::VERSION));
    let mut state = version.to_be_bytes().to_vec();
    // The unknown fields of an earlier version were removed on purpose.
    match stored.filter(|stored| stored.version >= E::VERSION && stored.body != before) {
        Some(stored) => merge(stored.body, before, after, &mut state)?,
        None => state.extend_from_slice(after),
    }
    let body = state.get(size_of::<u32>()..).unwrap_or_default();
    // A state above a lowered limit may still shrink.
    if body.len() > E::STATE_BYTES_MAX.max(stored.map_or(0, |stored| stored.body.len())) {
        let message = format!(
            "the state would have {} bytes, and its limit is {}; nothing was changed: spread it over several keys, or raise \
             `Entity::STATE_BYTES_MAX`",
            body.len(),
            E::STATE_BYTES_MAX
        );
        return Err(Error::new(ErrorKind::Invalid, message));
    }
    unpack::<E>(body).map_err(|error| unstorable(&error))?;
    Ok(state)
}

/// Appends `after`, with all that `stored` has and `before` lacks.
fn merge(stored: &[u8], before: &[u8], after: &[u8], state: &mut Vec<u8>) -> Result<(), Error> {
    let (Some(stored_fields), Some(before_fields), Some(mut merged)) =
        (fields(stored), fields(before), fields(after))
    else {
        if stored.len() > before.len() {
            return Err(would_lose_field());
        }
        state.extend_from_slice(after);
        return Ok(());
    };
    for (name, value) in stored_fields {
        match before_fields.get(name) {
            None => _ = merged.entry(name).or_insert(value),
            // The order of a hash map may differ, so only the lengths can be compared.
            Some(known) if known.len() >= value.len() => {}
            Some(known) if merged.get(name) == Some(known) => _ = merged.insert(name, value),
            // Nothing tells to which part of the changed value the unknown field belongs.
            Some(_) => return Err(would_lose_field()),
        }
    }
    match u8::try_from(merged.len()) {
        Ok(count @ ..16) => state.push(SHORT_MAP | count),
        _ => {
            state.push(MAP_32);
            state.extend((merged.len() as u32).to_be_bytes());
        }
    }
    // A type such as an ordered map depends on the order of its own entries.
    for (name, _) in entries(after).into_iter().chain(entries(stored)).flatten() {
        if let Some(value) = merged.remove(name) {
            state.extend_from_slice(name);
            state.extend_from_slice(value);
        }
    }
    Ok(())
}

fn fields(body: &[u8]) -> Option<BTreeMap<&[u8], &[u8]>> {
    Some(entries(body)?.into_iter().collect())
}

/// The encoded names and values of a map. `None` for any other value.
fn entries(body: &[u8]) -> Option<Vec<(&[u8], &[u8])>> {
    let (count, mut rest) = match body {
        [MAP_16, high, low, rest @ ..] => (u32::from(u16::from_be_bytes([*high, *low])), rest),
        [MAP_32, rest @ ..] => {
            rest.split_first_chunk().map(|(count, rest)| (u32::from_be_bytes(*count), rest))?
        }
        [marker, rest @ ..] if marker & 0xf0 == SHORT_MAP => (u32::from(marker & 0x0f), rest),
        _ => return None,
    };
    (0..count).map(|_| Some((take_value(&mut rest)?, take_value(&mut rest)?))).collect()
}

fn take_value<'b>(bytes: &mut &'b [u8]) -> Option<&'b [u8]> {
    let mut reader = rmp_serde::Deserializer::new(Cursor::new(*bytes));
    IgnoredAny::deserialize(&mut reader).ok()?;
    bytes.split_off(..usize::try_from(reader.position()).ok()?)
}

fn unpack<E: Entity>(body: &[u8]) -> Result<E, rmp_serde::decode::Error> {
    let mut reader = rmp_serde::Deserializer::from_read_ref(body).with_human_readable();
    reader.set_max_depth(DEPTH_MAX);
    E::deserialize(&mut reader)
}

fn undecodable(why: &dyn std::fmt::Display) -> Error {
    let message = format!(
        "the stored state does not fit the type of the entity ({why}); nothing was changed: deploy a type that reads it, and give each \
         new field `#[serde(default)]`"
    );
    Error::new(ErrorKind::Internal, message)
}

fn unstorable(why: &dyn std::fmt::Display) -> Error {
    let message = format!(
        "the new state cannot be stored ({why}); nothing was changed: change the type of the entity, so that serde reads what it writes"
    );
    Error::new(ErrorKind::Internal, message)
}

fn would_lose_field() -> Error {
    Error::unavailable(
        "the write would lose a nested field that this version of the entity lacks; nothing was changed: try again when all members \
         run the later version, or raise `Entity::VERSION` if the field was removed on purpose",
    )
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use serde::Serialize;
    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};

    use super::*;
    use crate::entity::EntityContext;

    #[derive(Default, Serialize, Deserialize)]
    #[serde(transparent)]
    struct Of<T, const VERSION: u32>(T);

    impl<T: Default + Serialize + DeserializeOwned + 'static, const VERSION: u32> Entity for Of<T, VERSION> {
        const NAME: &'static str = "test";
        const VERSION: u32 = VERSION;
        const STATE_BYTES_MAX: usize = 1_000;
        type Query = ();
        type Answer = ();
        type Command = ();
        type Reply = ();

        fn read(&self, (): ()) {}

        fn write(&mut self, (): (), _context: &mut EntityContext) {}
    }

    #[derive(Default, Serialize, Deserialize)]
    struct Old {
        count: u32,
        bids: Vec<Bid>,
    }

    #[derive(Serialize, Deserialize)]
    struct Bid {
        amount: u32,
    }

    fn change<E: Entity>(state: Option<&[u8]>, call: impl FnOnce(&mut E)) -> Result<Vec<u8>, Error> {
        let stored = Stored::of(state)?;
        let mut entity = decode(stored)?;
        let before = encode(&entity)?;
        call(&mut entity);
        rewrite::<E>(stored, &before, &encode(&entity)?)
    }

    fn written_by_version_2(value: Value) -> Vec<u8> {
        change(None, |entity: &mut Of<Value, 2>| entity.0 = value).unwrap()
    }

    fn shown(state: &[u8]) -> Value {
        decode::<Of<Value, 2>>(Stored::of(Some(state)).unwrap()).unwrap().0
    }

    #[test]
    fn older_type_keeps_unknown_fields_and_a_later_one_drops_them() {
        let mut expected = json!({"count": 1, "note": "new", "bids": [{"amount": 5, "by": "ada"}]});
        let mut state = written_by_version_2(expected.clone());
        state = change(Some(&state), |old: &mut Of<Old, 1>| old.0.count += 1).unwrap();
        // This program has forgotten to raise its version.
        state = change(Some(&state), |old: &mut Of<Old, 2>| old.0.count += 1).unwrap();
        expected["count"] = json!(3);
        assert_eq!(shown(&state), expected);
        state = change(Some(&state), |later: &mut Of<Old, 3>| later.0.count += 1).unwrap();
        assert_eq!(shown(&state), json!({"count": 4, "bids": [{"amount": 5}]}));
    }

    #[test]
    fn change_around_an_unknown_nested_field_is_rejected() {
        let state = written_by_version_2(json!({"count": 1, "bids": [{"amount": 5, "by": "ada"}]}));
        let error = change(Some(&state), |old: &mut Of<Old, 1>| old.0.bids.clear()).unwrap_err();
        assert_eq!(error.kind, ErrorKind::Unavailable);
        let state = written_by_version_2(json!([{"amount": 5, "by": "ada"}]));
        assert!(change(Some(&state), |old: &mut Of<Vec<Bid>, 1>| old.0.clear()).is_err());
    }

    #[test]
    fn entries_of_a_hash_map_can_be_removed() {
        type Map = Of<HashMap<u32, u32>, 0>;
        let mut state = change(None, |map: &mut Map| map.0.extend((0..40).map(|key| (key, key)))).unwrap();
        for key in 0..39 {
            state = change(Some(&state), |map: &mut Map| _ = map.0.remove(&key)).unwrap();
        }
        assert_eq!(decode::<Map>(Stored::of(Some(&state)).unwrap()).unwrap().0, HashMap::from([(39, 39)]));
    }

    #[test]
    fn state_that_could_not_be_read_or_is_too_large_is_not_stored() {
        let deep = (0..200).fold(json!(1), |inner, _| json!([inner]));
        let error = change(None, |entity: &mut Of<Value, 0>| entity.0 = deep).unwrap_err();
        assert!(error.message.contains("cannot be stored"), "{error}");
        let error = change(None, |text: &mut Of<String, 0>| text.0 = "x".repeat(1_000)).unwrap_err();
        assert!(error.message.contains("STATE_BYTES_MAX"), "{error}");
        let error =
            change(Some(&written_by_version_2(json!({"count": 1}))), |_: &mut Of<Old, 3>| ()).unwrap_err();
        assert!(error.message.contains("missing field `bids`"), "{error}");
    }
}
