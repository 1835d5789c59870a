//! Scans with cursors: of the members of a collection, and of the keys of a shard.

use bytes::Bytes;
use slipring_model::{Cursor, Error, Pattern, Position};

use crate::call::{Call, Keyword};
use crate::fault::{Done, SYNTAX, ensure};
use crate::reply::Reply;

/// The options of a scan.
pub(super) struct Scan {
    pattern: Option<Pattern>,
    pub(super) count: usize,
    pub(super) has_values: bool,
    kind: Option<Keyword>,
}

pub(super) fn read_cursor(word: &[u8]) -> Done<u64> {
    str::from_utf8(word)
        .ok()
        .and_then(|text| text.trim_start().parse().ok())
        .ok_or("ERR invalid cursor".into())
}

impl Scan {
    /// Reads the options from an index on.
    pub(super) fn read(call: &Call<'_>, mut at: usize) -> Done<Self> {
        let mut scan = Self { pattern: None, count: 10, has_values: true, kind: None };
        while at < call.len() {
            match (call.option(at).as_str(), at + 1 < call.len()) {
                ("count", true) => {
                    scan.count = usize::try_from(call.integer(at + 1)?)
                        .ok()
                        .filter(|count| *count > 0)
                        .ok_or(SYNTAX)?
                }
                ("match", true) => scan.pattern = Some(pattern(call.word(at + 1))?),
                ("type", true) if call.is(0, "scan") => scan.kind = Some(call.option(at + 1)),
                ("novalues", _) => {
                    ensure(call.is(0, "hscan"), "ERR NOVALUES option can only be used in HSCAN")?;
                    scan.has_values = false;
                    at -= 1;
                }
                _ => return Err(SYNTAX.into()),
            }
            at += 2;
        }
        Ok(scan)
    }

    /// The options of a command on a collection. Redis does not read them if the key is absent.
    pub(super) fn of_collection(call: &Call<'_>, exists: bool) -> Done<Self> {
        Self::read(call, if exists { 3 } else { call.len() })
    }

    pub(super) fn matches(&mut self, member: &[u8]) -> bool {
        self.pattern.as_mut().is_none_or(|pattern| pattern.matches(member))
    }
}

/// Writes a page. `fill` writes its elements, and returns their number.
pub(super) fn write_page(
    out: &mut Reply<'_>,
    next: u64,
    fill: impl FnOnce(&mut Reply<'_>) -> Result<usize, Error>,
) -> Done {
    out.array(2);
    out.bulk(next.to_string().as_bytes())?;
    let mark = out.mark();
    let count = fill(out)?;
    out.insert(mark, |out| out.array(count));
    Ok(())
}

/// Runs a command that lists keys.
pub(super) fn keys(call: &mut Call<'_>) -> Done {
    let is_visible = call.client.is_visible.unwrap_or(&|_| true);
    let mut scan = Scan { pattern: None, count: usize::MAX, has_values: false, kind: None };
    match call.name().as_str() {
        "scan" => {
            let cursor = Cursor::new(read_cursor(call.word(1))?).ok_or("ERR invalid cursor")?;
            let (found, next) = find_keys(call, cursor, &mut Scan::read(call, 2)?, is_visible)?;
            write_page(&mut call.out, next.number(), |out| {
                found.iter().try_for_each(|key| out.bulk(key)).map(|()| found.len())
            })?;
        }
        "keys" => {
            scan.pattern = Some(pattern(call.word(1))?);
            let (found, _) = find_keys(call, Cursor::START, &mut scan, is_visible)?;
            call.out.bulks(&found)?;
        }
        "dbsize"
            if call.client.is_on_server.is_none()
                && let Some(count) = call.keys.key_count()? =>
        {
            call.out.count(count as usize)
        }
        "dbsize" => {
            let (found, _) = find_keys(call, Cursor::START, &mut scan, &|_| true)?;
            call.out.count(found.len());
        }
        _ => {
            let (mut cursor, mut key) =
                (Cursor::of_block(Position(call.keys.draw()), call.keys.together()), None);
            let mut ends = 0;
            scan.count = 1;
            while key.is_none() && ends < 2 {
                let (found, next) = find_keys(call, cursor, &mut scan, is_visible)?;
                (key, cursor) = (found.into_iter().next(), next);
                ends += usize::from(next.is_start());
            }
            call.out.optional(key.as_deref())?;
        }
    }
    Ok(())
}

/// Deletes all keys of the shard.
pub(super) fn flush(call: &mut Call<'_>) -> Done {
    ensure(call.len() == 1 || call.len() == 2 && (call.is(1, "async") || call.is(1, "sync")), SYNTAX)?;
    let mut all = Scan { pattern: None, count: usize::MAX, has_values: false, kind: None };
    let (found, _) = find_keys(call, Cursor::START, &mut all, &|_| true)?;
    for key in &found {
        call.keys.remove(key)?;
    }
    call.out.ok();
    Ok(())
}

/// Looks at about `scan.count` keys. Returns those that match, and the cursor of the rest.
fn find_keys(
    call: &Call<'_>,
    cursor: Cursor,
    scan: &mut Scan,
    is_visible: &dyn Fn(&[u8]) -> bool,
) -> Done<(Vec<Bytes>, Cursor)> {
    let together = call.keys.together();
    // Both stamps and packed pages begin when the upgrade has finished.
    let begun = cursor.block(together, call.keys.packs_collections());
    let (mut found, mut seen, mut from) = (Vec::new(), 0, Some(*begun.start()));
    let is_on_server = call.client.is_on_server.unwrap_or(&|_| true);
    // A cursor names a range of positions, so a page cannot end within one.
    let mut end = None::<Cursor>;
    while let Some(position) = from {
        let (mut keys, next) = call.keys.keys(position)?;
        keys.sort_by_cached_key(|key| together.position(key));
        for key in keys {
            let own = Cursor::of_block(together.position(&key), together);
            if end.is_some_and(|end| end != own) {
                return Ok((found, own));
            }
            seen += 1;
            end = (seen >= scan.count).then_some(own);
            let is_wanted = is_on_server(&key) && is_visible(&key) && scan.matches(&key);
            if is_wanted && scan.kind.as_ref().map_or(Ok(true), |kind| has_kind(call, &key, kind.as_str()))? {
                found.push(call.collect(&key)?);
            }
        }
        from = next;
    }
    Ok((found, Cursor::START))
}

fn has_kind(call: &Call<'_>, key: &Bytes, kind: &str) -> Result<bool, Error> {
    let Some(header) = call.keys.get(key)? else { return Ok(false) };
    Ok(kind == if call.keys.is_queue(key)? { "queue" } else { header.kind.name() })
}

fn pattern(word: &[u8]) -> Done<Pattern> {
    Pattern::read(word).map_err(|error| format!("ERR {error}").into())
}
