//! Commands for HyperLogLogs: strings that estimate the number of different elements.

use bytes::Bytes;
use slipring_formats::hyperloglog::{self, Invalid, Registers};
use slipring_kv::WRONG_TYPE;
use slipring_model::EventClass;
use slipring_service::Kind;
use slipring_service::keyspace::Header;
use slipring_service::redis_flags::*;

use crate::call::Call;
use crate::command::{Command, Find, command};
use crate::fault::{Done, Fault, ensure};
use crate::pages::default_expiry;

pub(super) const COMMANDS: &[Command] = &[
    command(
        "pfadd",
        "key [element...]",
        ADDS | DENYOOM | FAST,
        add,
        ("2.8.9", "Adds elements. Returns 1 if the estimate may have changed."),
    ),
    command(
        "pfcount",
        "key...",
        READONLY | RW | ACCESS,
        count,
        ("2.8.9", "Returns the estimate for the union of some keys."),
    )
    .with(&[(Find::Range(1, -1), RW | ACCESS)]),
    command(
        "pfmerge",
        "destkey [key...]",
        ADDS | ACCESS | DENYOOM,
        merge,
        ("2.8.9", "Adds the elements of other keys."),
    )
    .with(&[(Find::Range(1, 1), ADDS | ACCESS), (Find::Range(2, -1), READS)]),
];

fn refusal(invalid: Invalid) -> Fault {
    match invalid {
        Invalid::NotHyperLogLog => "WRONGTYPE Key is not a valid HyperLogLog string value.".into(),
        Invalid::Corrupt => "INVALIDOBJ Corrupted HLL object detected".into(),
    }
}

fn string(call: &Call<'_>, key: &Bytes) -> Done<Option<Header>> {
    let header = call.keys.get_whole(key)?;
    ensure(header.as_ref().is_none_or(|header| header.kind == Kind::String), WRONG_TYPE).map(|()| header)
}

fn write(call: &Call<'_>, value: Vec<u8>) -> Done {
    let key = call.word(1);
    let header = call.keys.get(key)?.unwrap_or_else(|| {
        call.keys.note(key, EventClass::New, "new");
        Header { expires_at: default_expiry(call.keys), ..Header::default() }
    });
    call.keys.note(key, EventClass::String, "pfadd");
    if header.kind == Kind::PagedString {
        call.keys.remove(key)?;
    }
    Ok(call.keys.put(key, Header { kind: Kind::String, value: value.into(), ..header })?)
}

fn union(call: &Call<'_>) -> Done<Registers> {
    let mut registers = Registers::default();
    for key in call.rest(1) {
        call.keys.check_time()?;
        string(call, key)?.map_or(Ok(()), |header| registers.merge(&header.value)).map_err(refusal)?;
    }
    Ok(registers)
}

fn add(call: &mut Call<'_>) -> Done {
    let stored = string(call, call.word(1))?;
    let changed =
        hyperloglog::add(stored.as_ref().map(|header| &header.value[..]), call.rest(2)).map_err(refusal)?;
    call.out.count(changed.is_some().into());
    changed.map_or(Ok(()), |value| write(call, value))
}

fn count(call: &mut Call<'_>) -> Done {
    let count = match call.rest(1) {
        [only] => {
            string(call, only)?.map_or(Ok(0), |header| hyperloglog::count(&header.value)).map_err(refusal)?
        }
        _ => union(call)?.count(),
    };
    call.out.integer(count as i64);
    Ok(())
}

fn merge(call: &mut Call<'_>) -> Done {
    write(call, union(call)?.encode())?;
    call.out.ok();
    Ok(())
}
