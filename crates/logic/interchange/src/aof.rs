//! Reads a file of Redis: a snapshot, commands, or a snapshot and then commands.
//!
//! So an RDB file is an append-only file without commands.

use std::io::{self, BufRead, Read};

use slipring_formats::rdb::{self, Record};

use crate::command::{Logged, malformed, name_of, read_command};
use crate::native::Native;
use crate::text::number;
use crate::writes::is_idle;

/// One thing in a source.
#[derive(Debug, PartialEq)]
pub enum Item {
    /// A key, a piece of one, or a library.
    Record(Record),
    /// A write in the database with this number.
    Command(u32, Logged),
    /// Siblings or a piece of a queue, in the database with this number.
    Native(u32, Native),
}

/// The reason why a file cannot be read to its end.
#[derive(Debug, thiserror::Error)]
pub enum Damage {
    /// The snapshot is damaged.
    #[error(transparent)]
    Snapshot(#[from] rdb::Damage),
    /// The file ends within the command with this number, or within its transaction.
    #[error("the file is cut short in command {0}; `redis-check-aof --fix` removes the incomplete end")]
    CutShort(u64),
    /// The command with this number is damaged or unreadable.
    #[error("{1}, in command {0}")]
    Command(u64, io::Error),
}

/// Whether these first bytes are those of a snapshot or of commands.
pub fn is_file(begin: &[u8]) -> bool {
    rdb::is_file(begin) || begin.starts_with(b"*") || begin.starts_with(b"#TS:")
}

/// Gives each item to `each`, and stops at its first error.
pub fn read<E: From<Damage> + From<rdb::Damage>>(
    input: &mut dyn BufRead,
    each: &mut dyn FnMut(Item) -> Result<(), E>,
) -> Result<(), E> {
    let mut begin = Vec::new();
    input.take(6).read_to_end(&mut begin).map_err(|error| Damage::Command(1, error))?;
    let input = &mut begin.as_slice().chain(input);
    if rdb::is_file(&begin) {
        rdb::read_file(input, &mut |record| each(Item::Record(record)))?;
    }
    let (mut database, mut is_in_transaction, mut count) = (0, false, 0);
    loop {
        count += 1;
        let logged = match read_command(input) {
            Ok(Some(logged)) => logged,
            Ok(None) if is_in_transaction => return Err(Damage::CutShort(count).into()),
            Ok(None) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                return Err(Damage::CutShort(count).into());
            }
            Err(error) => return Err(Damage::Command(count, error).into()),
        };
        match name_of(&logged.words).as_str() {
            "select" => {
                let selected = logged.words.get(1).and_then(|digits| number(digits));
                database =
                    selected.ok_or_else(|| Damage::Command(count, malformed("SELECT has no number")))?;
            }
            name @ ("multi" | "exec") => is_in_transaction = name == "multi",
            name if is_idle(name) && !logged.is_too_large => {}
            _ => each(Item::Command(database, logged))?,
        }
    }
}
