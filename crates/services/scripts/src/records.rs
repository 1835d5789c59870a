//! The library `struct`: binary records that a format string describes.

use mlua::Value;

use crate::buffer::Buffer;
use crate::limits::RESULTS_MAX;
use crate::native::{Call, Module, Results, until_zero};
use crate::number;
use crate::run::{Fault, Outcome};

const INTEGER_BYTES_MAX: usize = 32;

pub(crate) fn install(module: &Module<'_>) -> mlua::Result<()> {
    module.define("pack", pack)?;
    module.define("unpack", unpack)?;
    module.define("size", size)
}

struct Format<'a> {
    call: &'a Call<'a>,
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

struct Field {
    letter: u8,
    size: usize,
    padding: usize,
}

impl<'a> Format<'a> {
    fn new(call: &'a Call<'a>, text: &'a [u8]) -> Self {
        Self { call, rest: until_zero(text), is_big_endian: false, alignment: 1 }
    }

    /// Returns the next field, if it follows `offset` bytes.
    fn next(&mut self, offset: usize) -> Outcome<Option<Field>> {
        while let Some(&letter) = self.rest.split_off_first() {
            self.call.run.work(4)?;
            let size = match letter {
                b'b' | b'B' | b'x' => 1,
                b'h' | b'H' => 2,
                b'f' => 4,
                b'l' | b'L' | b'T' | b'd' => 8,
                b's' => 0,
                b'c' => self.count(1)?,
                b'i' | b'I' => match self.count(4)? {
                    size @ ..=INTEGER_BYTES_MAX => size,
                    size => {
                        return Err(Fault::Message(format!(
                            "integral size {size} is larger than limit of 32"
                        )));
                    }
                },
                _ => {
                    self.control(letter)?;
                    continue;
                }
            };
            let mask = if letter == b'c' { 0 } else { size.min(self.alignment).saturating_sub(1) };
            return Ok(Some(Field { letter, size, padding: (mask + 1 - (offset & mask)) & mask }));
        }
        Ok(None)
    }

    fn control(&mut self, letter: u8) -> Outcome<()> {
        match letter {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = letter == b'>',
            b'!' => self.alignment = self.count(8)?,
            _ => return Err(Fault::Argument(1, format!("invalid format option '{}'", char::from(letter)))),
        }
        if !self.alignment.is_power_of_two() {
            return Err(Fault::Message(format!("alignment {} is not a power of 2", self.alignment)));
        }
        Ok(())
    }

    fn count(&mut self, default: usize) -> Outcome<usize> {
        let mut count = None::<i32>;
        while let [digit @ b'0'..=b'9', rest @ ..] = self.rest {
            self.call.run.work(1)?;
            let next =
                count.unwrap_or(0).checked_mul(10).and_then(|tens| tens.checked_add((digit - b'0').into()));
            (count, self.rest) = (Some(next.ok_or("integral size overflow")?), rest);
        }
        Ok(count.map_or(default, |count| count as usize))
    }

    fn write(&self, field: &Field, number: f64, output: &mut Buffer<'_>) -> Outcome<()> {
        let bits = match field.letter {
            b'f' => (number as f32).to_bits().into(),
            b'd' => number.to_bits(),
            _ if number < 0.0 => number::truncate(number) as u64,
            _ => number as u64,
        };
        let mut bytes: Vec<u8> =
            bits.to_le_bytes().into_iter().chain(std::iter::repeat(0)).take(field.size).collect();
        if self.is_big_endian {
            bytes.reverse();
        }
        output.push(&bytes)
    }

    fn read(&self, field: &Field, bytes: &[u8]) -> f64 {
        let append = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
        let bits =
            if self.is_big_endian { bytes.iter().fold(0, append) } else { bytes.iter().rfold(0, append) };
        let unused = 64 - 8 * field.size.clamp(1, 8);
        match field.letter {
            b'f' => f32::from_bits(bits as u32).into(),
            b'd' => f64::from_bits(bits),
            b'a'..=b'z' => ((bits << unused) as i64 >> unused) as f64,
            _ => bits as f64,
        }
    }
}

fn pack(call: &Call<'_>) -> Results {
    let text = call.string(1)?.as_bytes();
    let (mut format, mut output, mut position) = (Format::new(call, &text), Buffer::new(call), 1);
    while let Some(field) = format.next(output.bytes().len())? {
        output.push(&vec![0; field.padding])?;
        if field.letter == b'x' {
            output.push(&[0])?;
            continue;
        }
        position += 1;
        let is_text = matches!(field.letter, b'c' | b's');
        if position == call.values.len() + 1 {
            let kind = if is_text { "string" } else { "number" };
            return Err(Fault::Argument(position, format!("{kind} expected, got nil")));
        }
        if !is_text {
            format.write(&field, call.number(position)?, &mut output)?;
            continue;
        }
        let bytes = call.string(position)?.as_bytes();
        let size = if field.size == 0 { bytes.len() } else { field.size };
        // Redis names the next argument in this error.
        output.push(
            bytes.get(..size).ok_or_else(|| Fault::Argument(position + 1, "string too short".into()))?,
        )?;
        if field.letter == b's' {
            output.push(&[0])?;
        }
    }
    Ok(vec![output.finish()?])
}

fn unpack(call: &Call<'_>) -> Results {
    let (text, data) = (call.string(1)?.as_bytes(), call.string(2)?.as_bytes());
    let start = (call.integer_or(3, 1)? as usize).checked_sub(1);
    let mut at = start.ok_or_else(|| Fault::Argument(3, "offset must be 1 or greater".into()))?;
    let (mut format, mut results) = (Format::new(call, &text), Vec::new());
    let take = |at: usize, size: usize| {
        let bytes = data.get(at..).and_then(|rest| rest.get(..size));
        bytes.ok_or_else(|| Fault::Argument(2, "data string too short".into()))
    };
    while let Some(field) = format.next(at)? {
        if results.len() >= RESULTS_MAX {
            return Err("stack overflow (too many results)".into());
        }
        at = at.saturating_add(field.padding);
        let mut bytes = take(at, field.size)?;
        match field.letter {
            b'x' => {}
            b'c' => {
                if field.size == 0 {
                    let last = results.pop().unwrap_or(Value::Nil);
                    let size = call.as_number(&last)?.ok_or("format 'c0' needs a previous size")?;
                    bytes = take(at, number::truncate(size) as usize)?;
                }
                results.push(call.text(bytes)?);
            }
            b's' => {
                let end = memchr::memchr(0, data.get(at..).unwrap_or_default())
                    .ok_or("unfinished string in data")?;
                results.push(call.text(take(at, end)?)?);
                at += end + 1;
            }
            _ => results.push(Value::Number(format.read(&field, bytes))),
        }
        at += bytes.len();
    }
    results.push(Value::Number(at as f64 + 1.0));
    Ok(results)
}

fn size(call: &Call<'_>) -> Results {
    let text = call.string(1)?.as_bytes();
    let (mut format, mut size) = (Format::new(call, &text), 0_usize);
    while let Some(field) = format.next(size)? {
        match (field.letter, field.size) {
            (b's', _) => return Err(Fault::Argument(1, "option 's' has no fixed size".into())),
            (b'c', 0) => return Err(Fault::Argument(1, "option 'c0' has no fixed size".into())),
            _ => size = size.saturating_add(field.padding + field.size),
        }
    }
    Ok(vec![Value::Number(size as f64)])
}
