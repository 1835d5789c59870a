//! `STRLEN` and `GETRANGE` of a string with pages. The key-value service would ask for the whole string.

use slipring_kv::part_of_string;
use slipring_service::Kind;
use slipring_service::keyspace::PagedString;

use crate::call::{Call, Effects};
use crate::fault::Done;

/// Replies with the length, or with the range in the arguments. Returns `false` without a reply if the key is no such string.
pub(super) fn reply(call: &mut Call<'_>, effects: &mut Effects) -> Done<bool> {
    let key = call.word(1);
    let loaded_before = call.keys.loaded_keys();
    let Some(header) = call.keys.get(key)?.filter(|header| header.kind == Kind::PagedString) else {
        // The service loads the key again, and can then tell that it may be unloaded.
        call.keys.unload_string(loaded_before);
        return Ok(false);
    };
    let length = PagedString::decode(&header.value)?.length;
    if call.len() == 2 {
        call.out.count(length);
    } else {
        let range = part_of_string(length, call.integer(2)?, call.integer(3)?);
        call.keys.hold_for_command(range.len())?;
        let mut part = vec![0; range.len()];
        call.keys.read_string(key, range.start, &mut part)?;
        call.out.bulk(&part)?;
    }
    effects.count_hit(header.expires_at);
    Ok(true)
}
