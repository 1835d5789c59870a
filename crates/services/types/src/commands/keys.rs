//! Commands for keys of any kind that must look into a collection.

use bytes::Bytes;
use slipring_model::{Error, EventClass};
use slipring_service::Kind;
use slipring_service::keyspace::Header;
use slipring_service::redis_flags::*;

use super::strings;
use crate::call::{Call, Effects};
use crate::command::{Command, Find, KeySpec, command};
use crate::fault::{Done, NO_KEY, SYNTAX, ensure};
use crate::hash::Hash;
use crate::pages::Pages;
use crate::set::Set;
use crate::sorted_set::SortedSet;
use crate::tree::Tree;

/// The key-value service describes these commands, so their descriptions here are short.
pub(super) const COMMANDS: &[Command] = &[
    shared("copy", WRITE, copy).with(TWO),
    shared("memory|usage", LOOKS, usage),
    shared("object|encoding", LOOKS, encoding),
    shared("rename", WRITE, |call| rename(call, true)).with(TWO),
    shared("renamenx", WRITE, |call| rename(call, false)).with(TWO),
    shared("type", LOOKS, kind),
];

const TWO: &[KeySpec] = &[(Find::Range(1, 2), WRITE)];
/// The approximate overhead of a record.
const RECORD_BYTES: usize = 96;
/// Redis keeps a list in one piece up to so many bytes.
const LIST_PIECE_BYTES: usize = 8 * 1024;

pub(super) const fn shared(name: &'static str, flags: Flags, run: fn(&mut Call<'_>) -> Done) -> Command {
    command(name, "", flags, run, ("", ""))
}

/// The pages of a collection, and its two trees.
fn trees<'c>(call: &Call<'c>, key: &Bytes, kind: Kind) -> Done<(Pages<'c>, [Tree; 2])> {
    let (pages, mut header) = Pages::open(call.keys, key, kind)?;
    Ok((pages, [Tree::take(&mut header)?, Tree::take(&mut header)?]))
}

fn bytes(call: &Call<'_>, key: &Bytes, kind: Kind) -> Done<usize> {
    let (pages, trees) = trees(call, key, kind)?;
    Ok(trees.iter().map(|tree| tree.bytes(&pages)).sum::<Result<usize, Error>>()?)
}

fn kind(call: &mut Call<'_>) -> Done {
    let header = call.keys.get(call.word(1))?;
    call.out.simple(header.map_or("none", |header| header.kind.name()));
    Ok(())
}

fn usage(call: &mut Call<'_>) -> Done {
    let key = call.word(2);
    let Some(header) = call.keys.get(key)?.filter(|header| header.kind != Kind::String) else {
        return strings::run("memory|usage", call, &mut Effects::default());
    };
    ensure(call.len() == 3 || call.len() == 5 && call.is(3, "samples") && call.integer(4)? >= 0, SYNTAX)?;
    let bytes = bytes(call, key, header.kind)?;
    call.out.count(bytes + key.len() + RECORD_BYTES);
    Ok(())
}

fn encoding(call: &mut Call<'_>) -> Done {
    let (keys, key) = (call.keys, call.word(2));
    let by_size = |is_large, large| if is_large { large } else { "listpack" };
    let name = match keys.get(key)?.map_or(Kind::String, |header| header.kind) {
        Kind::List => by_size(bytes(call, key, Kind::List)? > LIST_PIECE_BYTES, "quicklist"),
        Kind::SortedSet => by_size(SortedSet::open(keys, key)?.scores.is_large, "skiplist"),
        Kind::Set => match Set::open(keys, key)? {
            set if set.integers()?.is_some() => "intset",
            set => by_size(set.table.is_large, "hashtable"),
        },
        Kind::Hash => match Hash::open(keys, key)? {
            hash if !hash.table.is_large && hash.has_expiring_fields() => "listpackex",
            hash => by_size(hash.table.is_large, "hashtable"),
        },
        Kind::Stream => "stream",
        _ => return strings::run("object|encoding", call, &mut Effects::default()),
    };
    Ok(call.out.bulk(name.as_bytes())?)
}

/// Replaces the second key by a copy of the first, page by page.
fn duplicate(call: &Call<'_>, header: Header) -> Done {
    let (keys, from, to) = (call.keys, call.word(1), call.word(2));
    keys.remove(to)?;
    if header.kind != Kind::String {
        let (pages, trees) = trees(call, from, header.kind)?;
        trees.iter().try_for_each(|tree| {
            tree.each_page(&pages, &mut |number, page| keys.put_page(to, number, Some(page)))
        })?;
        if keys.merges {
            crate::indexing::copy(keys, header.kind, from, to)?;
        }
    }
    keys.note(to, EventClass::New, "new");
    Ok(keys.put(to, header)?)
}

/// The header of the first key. In a quorum bucket, a hash outlives the expiry of its last field for a moment, and counts as absent.
fn source(call: &Call<'_>) -> Done<Option<Header>> {
    let header = call.keys.get(call.word(1))?;
    let is_hash = header.as_ref().is_some_and(|header| header.kind == Kind::Hash);
    let has_ended = call.keys.merges && is_hash && Hash::open(call.keys, call.word(1))?.len()? == 0;
    Ok(header.filter(|_| !has_ended))
}

fn rename(call: &mut Call<'_>, replaces: bool) -> Done {
    let (keys, from, to) = (call.keys, call.word(1), call.word(2));
    let header = source(call)?.ok_or(NO_KEY)?;
    let moves = from != to && (replaces || keys.get(to)?.is_none());
    if moves {
        duplicate(call, header)?;
        keys.remove(from)?;
        keys.note(from, EventClass::Generic, "rename_from");
        keys.note(to, EventClass::Generic, "rename_to");
    }
    if replaces {
        call.out.ok()
    } else {
        call.out.count(moves.into())
    }
    Ok(())
}

fn copy(call: &mut Call<'_>) -> Done {
    let (keys, from, to) = (call.keys, call.word(1), call.word(2));
    if from == to || !(3..call.len()).all(|at| call.is(at, "replace")) {
        // The command for strings has the errors.
        return strings::run("copy", call, &mut Effects::default());
    }
    let is_free = call.len() > 3 || keys.get(to)?.is_none();
    let source = source(call)?;
    if source.is_none() {
        keys.note(from, EventClass::Missing, "keymiss");
    }
    let source = source.filter(|_| is_free);
    let copies = source.is_some();
    if let Some(header) = source {
        duplicate(call, header)?;
        keys.note(to, EventClass::Generic, "copy_to");
    }
    call.out.count(copies.into());
    Ok(())
}
