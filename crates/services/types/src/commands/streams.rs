//! Commands that add, list and remove the entries of a stream.

use std::ops::Range;

use slipring_model::Error;
use slipring_service::redis_flags::*;

use super::stream_deletion::Strategy;
use super::stream_trimming::{Threshold, Trim};
use crate::call::Call;
use crate::command::{Command, command};
use crate::fault::{Done, NO_KEY, SYNTAX, ensure};
use crate::reply::Reply;
use crate::stream::producers::Origin;
use crate::stream::{EntryFields, Id, Stream};

pub(super) const COMMANDS: &[Command] = &[
    command(
        "xadd",
        "key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [IDMPAUTO pid | IDMP (pid iid)] \
         [(MAXLEN | MINID) [= | ~] threshold [LIMIT count]] (* | id) (field value)...",
        UPDATES | DENYOOM | FAST | VARYING,
        add,
        ("5.0.0", "Adds an entry. Returns its id."),
    ),
    command(
        "xdel",
        "key id...",
        WRITE | RW | DELETE | FAST,
        delete,
        ("5.0.0", "Deletes entries. Returns their number."),
    ),
    command("xlen", "key", LOOKS | FAST, length, ("5.0.0", "Returns the number of entries.")),
    command(
        "xrange",
        "key start end [COUNT count]",
        READS,
        |call| range(call, false),
        ("5.0.0", "Returns the entries from one id to another."),
    ),
    command(
        "xrevrange",
        "key end start [COUNT count]",
        READS,
        |call| range(call, true),
        ("5.0.0", "Returns the entries from one id back to another."),
    ),
    command(
        "xsetid",
        "key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]",
        UPDATES | DENYOOM | FAST,
        set_id,
        ("5.0.0", "Sets the last id of a stream."),
    ),
    command(
        "xtrim",
        "key (MAXLEN | MINID) [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]",
        WRITE | RW | DELETE | VARYING | DIFFERS,
        trim_command,
        ("5.0.0", "Removes the oldest entries. With ~ and KEEPREF, always a multiple of 100, or all."),
    ),
];

/// The options of XADD and XTRIM.
#[derive(Default)]
struct Options<'c> {
    trim: Trim,
    origin: Option<Origin<'c>>,
    needs_stream: bool,
    /// The index of the first word after them.
    end: usize,
}

impl<'c> Options<'c> {
    fn read(call: &Call<'c>, is_add: bool) -> Done<Self> {
        let (mut options, mut at) = (Self::default(), 2);
        while at < call.len() {
            match (call.option(at).as_str(), at + 1 < call.len()) {
                (strategy @ ("maxlen" | "minid"), true) => {
                    ensure(
                        options.trim.threshold.is_none(),
                        "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
                    )?;
                    let has_operator = at + 2 < call.len() && (call.is(at + 1, "~") || call.is(at + 1, "="));
                    options.trim.is_approximate = has_operator && call.is(at + 1, "~");
                    at += 1 + usize::from(has_operator);
                    options.trim.threshold = Some(match strategy {
                        "minid" => Threshold::Id(Id::parse(call.word(at))?),
                        _ => Threshold::Length(
                            usize::try_from(call.integer(at)?)
                                .map_err(|_| "ERR The MAXLEN argument must be >= 0.")?,
                        ),
                    });
                }
                ("limit", true) => {
                    at += 1;
                    options.trim.limit = Some(
                        usize::try_from(call.integer(at)?)
                            .map_err(|_| "ERR The LIMIT argument must be >= 0.")?,
                    );
                }
                (option @ ("keepref" | "delref" | "acked"), _) if options.trim.strategy.is_none() => {
                    options.trim.strategy = Strategy::named(option);
                }
                (option @ ("idmp" | "idmpauto"), true)
                    if is_add && (option != "idmp" || at + 2 < call.len()) =>
                {
                    ensure(
                        options.origin.is_none(),
                        "ERR syntax error, IDMP/IDMPAUTO specified multiple times",
                    )?;
                    let origin = read_origin(call, at)?;
                    at += 1 + usize::from(origin.message_id.is_some());
                    options.origin = Some(origin);
                }
                ("nomkstream", _) if is_add => options.needs_stream = true,
                _ if is_add => {
                    let (ms, _) = read_new_id(call.word(at))?;
                    ensure(
                        ms.is_none() || options.origin.is_none(),
                        "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs",
                    )?;
                    break;
                }
                _ => return Err(SYNTAX.into()),
            }
            at += 1;
        }
        let has_strategy = options.trim.threshold.is_some();
        ensure(
            has_strategy || options.trim.limit.unwrap_or(0) == 0,
            "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
        )?;
        ensure(has_strategy || is_add, "ERR syntax error, XTRIM must be called with a trimming strategy")?;
        ensure(
            options.trim.is_approximate || options.trim.limit.is_none(),
            "ERR syntax error, LIMIT cannot be used without the special ~ option",
        )?;
        Ok(Self { end: at, ..options })
    }
}

/// Reads `IDMP` or `IDMPAUTO` at an index.
fn read_origin<'c>(call: &Call<'c>, at: usize) -> Done<Origin<'c>> {
    let producer = call.word(at + 1);
    if call.is(at, "idmpauto") {
        ensure(!producer.is_empty(), "ERR syntax error, IDMPAUTO requires a non-empty producer ID")?;
        return Ok(Origin { producer, message_id: None });
    }
    let message_id = call.word(at + 2);
    ensure(!producer.is_empty(), "ERR syntax error, IDMP requires a non-empty producer ID")?;
    ensure(!message_id.is_empty(), "ERR syntax error, IDMP requires a non-empty idempotent ID")?;
    Ok(Origin { producer, message_id: Some(message_id) })
}

pub(super) fn open<'c>(call: &Call<'c>) -> Done<Stream<'c>> {
    Stream::open(call.keys, call.word(1))
}

pub(super) fn write_id(out: &mut Reply<'_>, id: Id) -> Result<(), Error> {
    out.bulk(&id.text())
}

/// Writes an entry. One that was deleted has no fields.
pub(super) fn write_entry(out: &mut Reply<'_>, id: Id, fields: Option<EntryFields<'_>>) -> Result<(), Error> {
    out.array(2);
    write_id(out, id)?;
    let Some(fields) = fields else {
        out.null_array();
        return Ok(());
    };
    write_fields(out, fields)
}

/// Writes the fields and values of an entry, as one array.
pub(super) fn write_fields(out: &mut Reply<'_>, fields: EntryFields<'_>) -> Result<(), Error> {
    out.array(fields.word_count());
    fields.each_word(|word| out.bulk(word))
}

/// Writes up to `count` of the entries with some ranks, as an array.
pub(super) fn write_entries(
    out: &mut Reply<'_>,
    stream: &Stream<'_>,
    ranks: Range<usize>,
    count: usize,
    is_reversed: bool,
) -> Result<(), Error> {
    let count = count.min(ranks.len());
    let ranks = if is_reversed { ranks.end - count..ranks.end } else { ranks.start..ranks.start + count };
    out.array(count);
    stream.each(ranks, is_reversed, |id, fields| write_entry(out, id, Some(fields)))
}

/// The time and the sequence number of a new id, as far as the client gives them.
fn read_new_id(word: &[u8]) -> Done<(Option<u64>, Option<u64>)> {
    match word.strip_suffix(b"*") {
        Some(b"") => Ok((None, None)),
        Some(time @ [.., b'-']) => Ok((Some(Id::parse(&[time, b"0"].concat())?.0), None)),
        _ => Id::parse(word).map(|Id(ms, sequence)| (Some(ms), Some(sequence))),
    }
}

fn add(call: &mut Call<'_>) -> Done {
    let options = Options::read(call, true)?;
    let words = call.rest(options.end + 1);
    if words.is_empty() || !words.len().is_multiple_of(2) {
        return Err(call.wrong_arity());
    }
    let given = read_new_id(call.word(options.end))?;
    ensure(given != (Some(0), Some(0)), "ERR The ID specified in XADD must be greater than 0-0")?;
    let mut stream = open(call)?;
    if options.needs_stream && !stream.pages.exists {
        call.out.null();
        return Ok(());
    }
    let message = options.origin.map(|origin| origin.message(words));
    if let Some(message) = &message
        && let Some(earlier) = stream.entry_of(message)?
    {
        return Ok(write_id(&mut call.out, earlier)?);
    }
    let next = stream
        .last_id
        .next()
        .ok_or("ERR The stream has exhausted the last possible ID, unable to add more items")?;
    let id = match given {
        (None, _) => Id(call.now_ms(), 0).max(next),
        (Some(ms), None) if ms == next.0 => next,
        (Some(ms), sequence) => Id(ms, sequence.unwrap_or(0)),
    };
    ensure(id >= next, "ERR The ID specified in XADD is equal or smaller than the target stream top item")?;
    stream.add(id, words)?;
    if let Some(message) = &message {
        stream.remember(message, id)?;
    }
    let trimmed = options.trim.run(&mut stream)?;
    stream.save("xadd")?;
    stream.pages.note(if trimmed > 0 { "xtrim" } else { "" });
    Ok(write_id(&mut call.out, id)?)
}

fn trim_command(call: &mut Call<'_>) -> Done {
    let (options, mut stream) = (Options::read(call, false)?, open(call)?);
    let count = options.trim.run(&mut stream)?;
    call.out.count(count);
    if count > 0 { Ok(stream.save("xtrim")?) } else { Ok(()) }
}

fn delete(call: &mut Call<'_>) -> Done {
    let (mut stream, mut count) = (open(call)?, 0);
    for word in call.rest(if stream.pages.exists { 2 } else { call.len() }) {
        count += usize::from(stream.remove(Id::parse(word)?)?);
    }
    call.out.count(count);
    if count > 0 { Ok(stream.save("xdel")?) } else { Ok(()) }
}

fn length(call: &mut Call<'_>) -> Done {
    let len = open(call)?.len();
    call.out.count(len);
    Ok(())
}

fn range(call: &mut Call<'_>, is_reversed: bool) -> Done {
    let (first, last) = if is_reversed { (3, 2) } else { (2, 3) };
    let (first, last, mut count) =
        (Id::parse_first(call.word(first))?, Id::parse_last(call.word(last))?, usize::MAX);
    for at in (4..call.len()).step_by(2) {
        ensure(call.is(at, "count") && at + 1 < call.len(), SYNTAX)?;
        count = call.integer(at + 1)?.max(0) as usize;
    }
    let stream = open(call)?;
    if count == 0 && stream.pages.exists {
        call.out.null_array();
        return Ok(());
    }
    Ok(write_entries(&mut call.out, &stream, stream.between(first, last)?, count, is_reversed)?)
}

fn set_id(call: &mut Call<'_>) -> Done {
    let (id, mut added, mut deleted) = (Id::parse(call.word(2))?, None, Id::MIN);
    for at in (3..call.len()).step_by(2) {
        match (call.option(at).as_str(), at + 1 < call.len()) {
            ("entriesadded", true) => {
                added = Some(
                    u64::try_from(call.integer(at + 1)?).map_err(|_| "ERR entries_added must be positive")?,
                )
            }
            ("maxdeletedid", true) => {
                deleted = Id::parse(call.word(at + 1))?;
                ensure(
                    deleted <= id,
                    "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                )?;
            }
            _ => return Err(SYNTAX.into()),
        }
    }
    let mut stream = open(call)?;
    ensure(stream.pages.exists, NO_KEY)?;
    ensure(
        id >= stream.max_deleted_id,
        "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id",
    )?;
    let top = stream.id_at(stream.len().saturating_sub(1))?;
    ensure(id >= top, "ERR The ID specified in XSETID is smaller than the target stream top item")?;
    let is_enough = added.is_none_or(|added| added >= stream.len() as u64);
    ensure(is_enough, "ERR The entries_added specified in XSETID is smaller than the target stream length")?;
    stream.last_id = id;
    if let Some(added) = added {
        stream.set_entries_added(added);
    }
    if deleted != Id::MIN {
        stream.max_deleted_id = deleted;
    }
    call.out.ok();
    stream.note_ids();
    Ok(stream.save("xsetid")?)
}
