//! A Redis command with placeholders, encoded once so that a request costs the load generator little more than a copy.
//!
//! Spaces separate the arguments, except between double quotes. The placeholders are:
//!
//! - `{key}`: the number of the request's key, in twelve digits;
//! - `{n}`: another random number below the number of keys, in twelve digits;
//! - `{offset}`: a random number of seven digits, and `{bit}`: 0 or 1;
//! - `{value}`: 100 random bytes;
//! - `{size}`, `{middle}`, `{middle+9}`: the number of keys, half of it, and nine more.

/// The length of `{value}`.
pub(crate) const VALUE_BYTES: usize = 100;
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
    Offset,
    Bit,
    Value,
}

impl Hole {
    const ALL: [(&str, Self); 5] = [
        ("{key}", Self::Key),
        ("{n}", Self::Number),
        ("{offset}", Self::Offset),
        ("{bit}", Self::Bit),
        ("{value}", Self::Value),
    ];

    fn bytes(self) -> usize {
        match self {
            Self::Key | Self::Number => DIGITS,
            Self::Offset => 7,
            Self::Bit => 1,
            Self::Value => VALUE_BYTES,
        }
    }
}

impl Template {
    pub(crate) fn new(command: &str, keys: u32) -> Self {
        let command = command
            .replace("{size}", &keys.to_string())
            .replace("{middle}", &(keys / 2).to_string())
            .replace("{middle+9}", &(keys / 2 + 9).to_string());
        let mut arguments = Vec::new();
        for (index, part) in command.split('"').enumerate() {
            let is_quoted = index % 2 == 1;
            if is_quoted {
                arguments.push(part);
            } else {
                arguments.extend(part.split_whitespace());
            }
        }
        let encoded = format!("*{}\r\n", arguments.len()).into_bytes();
        let mut template = Self { encoded, holes: Vec::new(), keys };
        for argument in arguments {
            template.add_argument(argument);
        }
        template
    }

    fn add_argument(&mut self, argument: &str) {
        let mut bytes = Vec::new();
        let mut holes = Vec::new();
        for piece in argument.split_inclusive('}') {
            bytes.extend(piece.bytes());
            if let Some((name, hole)) = Hole::ALL.iter().find(|(name, _)| piece.ends_with(name)) {
                let offset = bytes.len() - name.len();
                bytes.truncate(offset);
                bytes.resize(offset + hole.bytes(), b'0');
                holes.push((offset, *hole));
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
            let place = output.get_mut(first..first + hole.bytes()).expect("the request contains its holes");
            match hole {
                Hole::Key => write_digits(key, place),
                Hole::Number => write_digits(fastrand::u32(..self.keys), place),
                Hole::Offset => write_digits(fastrand::u32(1_000_000..10_000_000), place),
                Hole::Bit => write_digits(fastrand::u32(..2), place),
                Hole::Value => fastrand::fill(place),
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
}
