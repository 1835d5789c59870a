//! A Redis command with placeholders, encoded once so that a request costs the load generator little more than a copy.
//!
//! Spaces separate the arguments, except between double quotes. The placeholders are:
//!
//! - `{key}`: the number of the request's key, in twelve digits;
//! - `{n}`: another random number below the number of keys, in twelve digits;
//! - `{few}`: a random number below [`FEW`], in twelve digits;
//! - `{index}`: a random number below the number of keys, without the leading zeros that Redis rejects in an integer;
//! - `{offset}`: a random number of seven digits, and `{bit}`: 0 or 1;
//! - `{value}`: 100 random bytes, and `{value:20}`: 20 of them;
//! - `{size}`, `{tenth}`, `{middle}`, `{middle+9}`: the number of keys, a tenth and half of it, and nine more than half;
//! - `{times:50}` at the end of an argument: 50 such arguments.

use std::iter::repeat_n;
use std::ops::Range;

/// The length of `{value}`.
pub(crate) const VALUE_BYTES: usize = 100;
/// The number of values of `{few}`.
pub(crate) const FEW: u32 = 1_000;
const DIGITS: usize = 12;

#[derive(Default)]
pub(crate) struct Template {
    encoded: Vec<u8>,
    /// Each placeholder with its offset in `encoded`.
    holes: Vec<(usize, Hole)>,
    keys: u32,
}

#[derive(Clone, Copy)]
enum Hole {
    Key,
    Number,
    Few,
    Index,
    Offset,
    Bit,
    Value { bytes: usize },
}

impl Hole {
    /// `name` is the text between the braces.
    fn named(name: &str) -> Option<Self> {
        Some(match name {
            "key" => Self::Key,
            "n" => Self::Number,
            "few" => Self::Few,
            "index" => Self::Index,
            "offset" => Self::Offset,
            "bit" => Self::Bit,
            "value" => Self::Value { bytes: VALUE_BYTES },
            _ => Self::Value { bytes: name.strip_prefix("value:")?.parse().ok()? },
        })
    }

    fn bytes(self, keys: u32) -> usize {
        match self {
            Self::Key | Self::Number | Self::Few => DIGITS,
            Self::Index => indexes(keys).start.to_string().len(),
            Self::Offset => 7,
            Self::Bit => 1,
            Self::Value { bytes } => bytes,
        }
    }
}

/// The values of `{index}`. A hole has a fixed length, so these are the numbers with as many digits as the middle one.
fn indexes(keys: u32) -> Range<u32> {
    let Some(exponent) = (keys / 2).checked_ilog10() else { return 0..1 };
    let first = 10_u32.pow(exponent);
    first..keys.min(first.saturating_mul(10))
}

/// Splits text that ends with a placeholder into the text before it, and its name.
fn split_placeholder(text: &str) -> Option<(&str, &str)> {
    text.strip_suffix('}')?.rsplit_once('{')
}

/// The arguments for which a word stands.
fn repeated(word: &str) -> impl Iterator<Item = &str> {
    let repetition = split_placeholder(word)
        .and_then(|(argument, name)| Some((argument, name.strip_prefix("times:")?.parse().ok()?)));
    let (argument, times) = repetition.unwrap_or((word, 1));
    repeat_n(argument, times)
}

impl Template {
    pub(crate) fn new(command: &str, keys: u32) -> Self {
        let command = command
            .replace("{size}", &keys.to_string())
            .replace("{tenth}", &(keys / 10).to_string())
            .replace("{middle}", &(keys / 2).to_string())
            .replace("{middle+9}", &(keys / 2 + 9).to_string());
        let mut arguments = Vec::new();
        for (index, part) in command.split('"').enumerate() {
            let is_quoted = index % 2 == 1;
            if is_quoted {
                arguments.push(part);
            } else {
                arguments.extend(part.split_whitespace().flat_map(repeated));
            }
        }
        let encoded = format!("*{}\r\n", arguments.len()).into_bytes();
        let mut template = Self { encoded, holes: Vec::new(), keys };
        for argument in arguments {
            template.add_argument(argument);
        }
        template
    }

    /// The commands of a pipeline, which `; ` separates.
    pub(crate) fn pipeline(commands: &str, keys: u32) -> Vec<Self> {
        commands.split("; ").map(|command| Self::new(command, keys)).collect()
    }

    fn add_argument(&mut self, argument: &str) {
        let mut bytes = Vec::new();
        let mut holes = Vec::new();
        for piece in argument.split_inclusive('}') {
            bytes.extend(piece.bytes());
            if let Some((before, name)) = split_placeholder(piece)
                && let Some(hole) = Hole::named(name)
            {
                let offset = bytes.len() - piece.len() + before.len();
                bytes.truncate(offset);
                bytes.resize(offset + hole.bytes(self.keys), b'0');
                holes.push((offset, hole));
            }
        }
        self.encoded.extend(format!("${}\r\n", bytes.len()).bytes());
        self.holes.extend(holes.into_iter().map(|(offset, hole)| (self.encoded.len() + offset, hole)));
        self.encoded.extend(bytes);
        self.encoded.extend(b"\r\n");
    }

    /// Appends one request.
    pub(crate) fn write(&self, key: u32, output: &mut Vec<u8>) {
        let start = output.len();
        output.extend_from_slice(&self.encoded);
        for (offset, hole) in &self.holes {
            let first = start + offset;
            let place =
                output.get_mut(first..first + hole.bytes(self.keys)).expect("the request contains its holes");
            match hole {
                Hole::Key => write_digits(key, place),
                Hole::Number => write_digits(fastrand::u32(..self.keys), place),
                Hole::Few => write_digits(fastrand::u32(..FEW), place),
                Hole::Index => write_digits(fastrand::u32(indexes(self.keys)), place),
                Hole::Offset => write_digits(fastrand::u32(1_000_000..10_000_000), place),
                Hole::Bit => write_digits(fastrand::u32(..2), place),
                Hole::Value { .. } => fastrand::fill(place),
            }
        }
    }
}

/// Writes a number over the last of some zeros.
pub(crate) fn write_digits(mut number: u32, mut zeros: &mut [u8]) {
    while number > 0
        && let [rest @ .., last] = zeros
    {
        *last = b'0' + (number % 10) as u8;
        number /= 10;
        zeros = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_are_filled_and_quoted_text_stays_whole() {
        let mut output = b"+".to_vec();
        Template::new("EVAL \"return {1}\" {size} k:{key}:{n}", 1).write(407, &mut output);
        let expected =
            "+*4\r\n$4\r\nEVAL\r\n$10\r\nreturn {1}\r\n$1\r\n1\r\n$27\r\nk:000000000407:000000000000\r\n";
        assert_eq!(String::from_utf8(output).unwrap(), expected);
    }

    #[test]
    fn a_pipeline_has_repeated_arguments_and_values_of_any_length() {
        let mut output = Vec::new();
        for command in Template::pipeline("MGET k{tenth}{times:2}; ECHO {value:3}", 70) {
            command.write(0, &mut output);
        }
        let start = b"*3\r\n$4\r\nMGET\r\n$2\r\nk7\r\n$2\r\nk7\r\n*2\r\n$4\r\nECHO\r\n$3\r\n";
        assert!(output.starts_with(start));
        assert_eq!(output.len(), start.len() + 3 + 2);
    }

    #[test]
    fn indexes_have_one_length_and_lie_below_the_number_of_keys() {
        let expected = [0..1, 1..2, 10_000..100_000, 10_000..100_000, 100_000..250_000];
        assert_eq!([1, 2, 100_000, 100_001, 250_000].map(indexes), expected);
    }
}
