//! `BITOP` with `DIFF`, `DIFF1`, `ANDOR` or `ONE`. Source: the replies of Redis 8.8.

use bytes::Bytes;
use slipring_kv::{Tally, WRONG_TYPE};
use slipring_model::{EventClass, limits};

use super::KvCommand;
use super::comparing::string;
use crate::call::{Call, Effects};
use crate::fault::{Done, SYNTAX, ensure};

pub(super) fn combine(call: &mut Call<'_>, tally: Tally, effects: &mut Effects) -> Done {
    let target = call.word(2);
    let sources = call.rest(3);
    if tally != Tally::ExactlyOne && sources.len() < 2 {
        let name = call.option(1).as_str().to_ascii_uppercase();
        return Err(format!("ERR BITOP {name} must be called with at least two source keys.").into());
    }
    let values = read_sources(call, sources)?;
    let length = values.iter().map(Bytes::len).max().unwrap_or_default();
    if length > 0 {
        call.keys.hold_for_command(2 * length)?;
        let pair = [target.clone(), tally.combine(&values).into()];
        KvCommand::named("set").ok_or(SYNTAX)?.run_request(call, &pair, effects)?;
    } else if call.keys.get(target)?.is_some() {
        call.keys.remove(target)?;
        call.keys.note(target, EventClass::Generic, "del");
    }
    call.out.count(length);
    Ok(())
}

/// The values of some keys, within the same limit as for the other operations. A missing value is empty.
fn read_sources(call: &Call<'_>, sources: &[Bytes]) -> Done<Vec<Bytes>> {
    call.hold_for_list::<Bytes>(sources.len())?;
    let mut values = Vec::with_capacity(sources.len());
    let mut bytes = 0;
    for key in sources {
        let value = string(call, key, WRONG_TYPE)?.unwrap_or_else(|| {
            call.keys.note(key, EventClass::Missing, "keymiss");
            Bytes::new()
        });
        bytes += value.len();
        ensure(
            bytes <= limits::TRANSACTION_BYTES_MAX,
            "ERR string exceeds maximum allowed size (proto-max-bulk-len)",
        )?;
        values.push(value);
    }
    Ok(values)
}
