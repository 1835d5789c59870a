//! Skips the values that have no [`Value`](super::Value): those of modules, and arrays.

use super::reader::Reader;
use super::value::Invalid;

/// The letters in the name of a module's type.
const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// Reads the id of a module's type: nine letters of six bits, and a version of ten bits. Returns the letters.
pub(super) fn module_name(reader: &mut Reader) -> Result<String, Invalid> {
    let id = reader.number()?;
    let letter = |place: u32| LETTERS.get((id >> (58 - 6 * place) & 63) as usize).copied().map(char::from);
    Ok((0..9).filter_map(letter).collect())
}

/// Each item of a module has a tag before it: two kinds of integers, a float, a double, or a string. The tag zero ends the items.
pub(super) fn skip_module(reader: &mut Reader) -> Result<(), Invalid> {
    loop {
        match reader.number()? {
            0 => return Ok(()),
            1 | 2 => reader.number().map(drop)?,
            3 => reader.source.skip(4)?,
            4 => reader.source.skip(8)?,
            5 => skip_string(reader)?,
            _ => return Err(Invalid::Value),
        }
    }
}

/// An array has a count, perhaps the index of its last insertion, and for each element an index, a tag and a content.
pub(super) fn skip_array(reader: &mut Reader) -> Result<(), Invalid> {
    let count = reader.number()?;
    if reader.number()? != 0 {
        let _last_insertion = reader.number()?;
    }
    for _ in 0..count {
        match (reader.number()?, reader.number()?) {
            (_, 0 | 3) => skip_string(reader)?,
            (_, 1 | 2) => reader.source.skip(8)?,
            _ => return Err(Invalid::Value),
        }
    }
    Ok(())
}

fn skip_string(reader: &mut Reader) -> Result<(), Invalid> {
    reader.budget.reset();
    reader.content().map(drop)
}
