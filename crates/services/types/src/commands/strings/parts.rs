//! The commands that read a part of a string with pages. The key-value service would ask for the whole string.

use slipring_kv::{BitQuery, part_of_string};
use slipring_service::keyspace::PagedString;
use slipring_service::{Kind, RedisCall};

use crate::call::{Call, Effects};
use crate::fault::Done;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Part {
    Length,
    Range,
    BitCount,
    BitPosition,
}

/// Returns `false` without a reply if the key is no such string.
pub(super) fn reply(call: &mut Call<'_>, part: Part, effects: &mut Effects) -> Done<bool> {
    let key = call.word(1);
    let loaded_before = call.keys.loaded_keys();
    let Some(header) = call.keys.get(key)?.filter(|header| header.kind == Kind::PagedString) else {
        // The service loads the key again, and can then tell that it may be unloaded.
        call.keys.unload_string(loaded_before);
        return Ok(false);
    };
    let string = PagedString::decode(&header.value)?;
    match part {
        Part::Length => call.out.count(string.length),
        Part::Range => {
            let range = part_of_string(string.length, call.integer(2)?, call.integer(3)?);
            call.keys.hold_for_command(range.len())?;
            let mut part = vec![0; range.len()];
            call.keys.read_string(key, range.start, &mut part)?;
            call.out.bulk(&part)?;
        }
        Part::BitCount | Part::BitPosition => {
            let parse = if part == Part::BitCount { BitQuery::count } else { BitQuery::position };
            match parse(&RedisCall::new(key, call.rest(2), &|| 0)) {
                Ok(query) => {
                    let page = &mut |offset| call.keys.string_page(key, &string, offset);
                    let answer = query.answer(string.length, PagedString::PAGE_BYTES, page)?;
                    call.out.integer(answer);
                }
                Err(invalid) => call.out.tree(&invalid)?,
            }
        }
    }
    effects.count_hit(header.expires_at);
    Ok(true)
}
