//! Reads a complete reply without copying it, for scripts and the library.

use crate::resp::parse::decimal;

/// A value of a reply, or the beginning of an aggregate with the number of its elements or pairs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "these are the types of the protocol")]
pub enum Element<'r> {
    Simple(&'r [u8]),
    Error(&'r [u8]),
    Integer(i64),
    Bulk(&'r [u8]),
    /// The absent string or array of RESP2.
    Absent,
    Null,
    Boolean(bool),
    Double(&'r [u8]),
    BigNumber(&'r [u8]),
    Verbatim {
        format: &'r [u8],
        text: &'r [u8],
    },
    Array(usize),
    Set(usize),
    Map(usize),
    Attributes(usize),
}

/// The elements of a reply, in their order. They end early if the reply is malformed.
pub struct Elements<'r> {
    rest: &'r [u8],
}

impl<'r> Elements<'r> {
    /// Begins at the first element.
    #[must_use]
    pub fn of(reply: &'r [u8]) -> Self {
        Self { rest: reply }
    }

    /// Takes some bytes and the line break after them.
    #[inline]
    fn take_line(&mut self, length: usize) -> Option<&'r [u8]> {
        let (bytes, [b'\r', b'\n', rest @ ..]) = self.rest.split_at_checked(length)? else { return None };
        self.rest = rest;
        Some(bytes)
    }
}

impl<'r> Iterator for Elements<'r> {
    type Item = Element<'r>;

    fn next(&mut self) -> Option<Element<'r>> {
        let end = self.rest.iter().position(|byte| *byte == b'\r')?;
        let (prefix, line) = self.take_line(end)?.split_first()?;
        let length = || usize::try_from(decimal(line)?).ok();
        Some(match prefix {
            b':' => Element::Integer(decimal(line)?),
            b'$' | b'*' if line == b"-1" => Element::Absent,
            b'$' => Element::Bulk(self.take_line(length()?)?),
            b'+' => Element::Simple(line),
            b'-' => Element::Error(line),
            b'!' => Element::Error(self.take_line(length()?)?),
            b'_' => Element::Null,
            b'#' => Element::Boolean(line == b"t"),
            b',' => Element::Double(line),
            b'(' => Element::BigNumber(line),
            b'=' => {
                let body = self.take_line(length()?)?;
                Element::Verbatim { format: body.get(..3)?, text: body.get(4..)? }
            }
            b'*' | b'>' => Element::Array(length()?),
            b'~' => Element::Set(length()?),
            b'%' => Element::Map(length()?),
            b'|' => Element::Attributes(length()?),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::sink::{Digits, Sink};

    #[test]
    fn reader_returns_what_the_sink_has_written() {
        assert_eq!(*Digits::unsigned(u64::MAX), *u64::MAX.to_string().as_bytes());
        for number in [0, 9, 10, 999, 1000, -1, i64::MAX, i64::MIN] {
            let mut out = Vec::new();
            let mut sink = Sink { out: &mut out, is_resp3: true };
            sink.map(2);
            sink.integer(number);
            sink.bulk(b"a\r\nb");
            sink.error(b"ERR a\r\n+OK");
            sink.verbatim(*b"txt", b"text");
            let expected = [
                Element::Map(2),
                Element::Integer(number),
                Element::Bulk(b"a\r\nb"),
                Element::Error(b"ERR a  +OK"),
                Element::Verbatim { format: b"txt", text: b"text" },
            ];
            assert_eq!(Elements::of(&out).collect::<Vec<_>>(), expected);
            for end in 0..out.len() {
                let read: Vec<_> = Elements::of(out.split_at(end).0).collect();
                assert!(read.len() < expected.len() && expected.starts_with(&read), "{end}");
            }
        }
    }
}
