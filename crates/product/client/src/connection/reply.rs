//! Replies of the Redis protocol, versions 2 and 3.
//!
//! Invariant: a reply takes a bounded amount of memory. The memory grows with the received bytes, not with announced
//! lengths.

use std::io::{self, BufRead, Read};

use bytes::Bytes;

/// The most memory of one reply.
const REPLY_BYTES_MAX: usize = 256 * 1024 * 1024;
/// The most bytes of a line, such as an error.
const LINE_BYTES_MAX: usize = 1024 * 1024;
/// The most lists inside each other.
const DEPTH_MAX: u8 = 32;

/// A reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A word such as `OK`.
    Status(Vec<u8>),
    /// An error, which begins with its code.
    Error(Vec<u8>),
    /// A signed integer.
    Integer(i64),
    /// A floating-point number in decimal digits.
    Double(String),
    /// True or false.
    Boolean(bool),
    /// A bulk string.
    Text(Vec<u8>),
    /// No value.
    Nil,
    /// An array or a set.
    List(Vec<Reply>),
    /// Keys with their values.
    Map(Vec<(Reply, Reply)>),
    /// A message that is not the reply to a command. Only version 3 of the protocol marks such messages.
    Push(Vec<Reply>),
}

/// Reads one reply within its memory limit.
struct Reader<'s, S> {
    stream: &'s mut S,
    /// The memory that the reply may still use.
    left: usize,
}

impl Reply {
    /// Reads the next reply.
    pub(super) fn read(stream: &mut impl BufRead) -> io::Result<Self> {
        Reader { stream, left: REPLY_BYTES_MAX }.reply(DEPTH_MAX)
    }

    /// The text of a word, an error or a string. Empty for other replies.
    pub fn text(&self) -> String {
        match self {
            Self::Status(text) | Self::Error(text) | Self::Text(text) => {
                String::from_utf8_lossy(text).into_owned()
            }
            _ => String::new(),
        }
    }

    /// The bytes of a string. Empty for other replies.
    pub fn bytes(self) -> Bytes {
        if let Self::Text(text) = self { text.into() } else { Bytes::new() }
    }

    /// An integer that is not negative.
    pub fn count(&self) -> Option<u64> {
        if let Self::Integer(number) = self { (*number).try_into().ok() } else { None }
    }

    /// Whether this is an error with this first word.
    pub fn is_error(&self, kind: &str) -> bool {
        matches!(self, Self::Error(text) if text.split(|byte| *byte == b' ').next() == Some(kind.as_bytes()))
    }

    /// The elements of a list. Empty for other replies.
    pub fn items(self) -> Vec<Self> {
        match self {
            Self::List(items) | Self::Push(items) => items,
            _ => Vec::new(),
        }
    }

    /// The fields of a map. Version 2 of the protocol sends maps as lists. Empty for other replies.
    pub fn fields(self) -> Vec<(Self, Self)> {
        match self {
            Self::Map(fields) => fields,
            other => pairs(other.items()),
        }
    }
}

fn pairs(items: Vec<Reply>) -> Vec<(Reply, Reply)> {
    let mut items = items.into_iter();
    std::iter::from_fn(|| Some((items.next()?, items.next()?))).collect()
}

impl<S: BufRead> Reader<'_, S> {
    /// Reads a reply with up to `depth` lists inside each other.
    fn reply(&mut self, depth: u8) -> io::Result<Reply> {
        let line = self.line()?;
        let (kind, rest) = line.split_first().ok_or_else(malformed)?;
        Ok(match kind {
            b'+' => Reply::Status(rest.to_vec()),
            b'-' => Reply::Error(rest.to_vec()),
            b':' => Reply::Integer(integer(rest)?),
            b',' => Reply::Double(String::from_utf8_lossy(rest).into_owned()),
            b'(' => Reply::Text(rest.to_vec()),
            b'#' => Reply::Boolean(rest == b"t"),
            b'_' => Reply::Nil,
            b'$' => self.text(rest)?.map_or(Reply::Nil, Reply::Text),
            b'!' => Reply::Error(self.text(rest)?.unwrap_or_default()),
            // The format of the text comes first, as in `txt:`.
            b'=' => {
                Reply::Text(self.text(rest)?.unwrap_or_default().get(4..).ok_or_else(malformed)?.to_vec())
            }
            b'*' | b'~' => self.items(integer(rest)?, depth)?.map_or(Reply::Nil, Reply::List),
            b'>' => Reply::Push(self.items(integer(rest)?, depth)?.unwrap_or_default()),
            b'%' => {
                let fields = integer(rest)?.saturating_mul(2);
                Reply::Map(pairs(self.items(fields, depth)?.unwrap_or_default()))
            }
            _ => return Err(malformed()),
        })
    }

    /// Reads the elements of a list. Returns `None` if the count is negative, which means that there is no list.
    fn items(&mut self, count: i64, depth: u8) -> io::Result<Option<Vec<Reply>>> {
        let depth = depth.checked_sub(1).ok_or_else(malformed)?;
        if count < 0 {
            return Ok(None);
        }
        (0..count).map(|_| self.reply(depth)).collect::<io::Result<_>>().map(Some)
    }

    fn line(&mut self) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        self.stream.by_ref().take(LINE_BYTES_MAX as u64).read_until(b'\n', &mut line)?;
        if !line.ends_with(b"\r\n") {
            return Err(if line.len() < LINE_BYTES_MAX && !line.ends_with(b"\n") {
                closed()
            } else {
                malformed()
            });
        }
        line.truncate(line.len() - 2);
        self.spend(line.len() + size_of::<Reply>())?;
        Ok(line)
    }

    /// Reads a string with its length in decimal digits. Returns `None` if the length is negative.
    fn text(&mut self, length: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let Ok(length) = usize::try_from(integer(length)?) else { return Ok(None) };
        self.spend(length)?;
        let mut text = Vec::new();
        self.stream.by_ref().take(length as u64 + 2).read_to_end(&mut text)?;
        if text.len() < length + 2 {
            return Err(closed());
        }
        text.truncate(length);
        Ok(Some(text))
    }

    fn spend(&mut self, bytes: usize) -> io::Result<()> {
        let error = || {
            let message =
                format!("the reply has more than {} MiB; ask for less at once", REPLY_BYTES_MAX >> 20);
            io::Error::new(io::ErrorKind::InvalidData, message)
        };
        self.left = self.left.checked_sub(bytes).ok_or_else(error)?;
        Ok(())
    }
}

fn integer(digits: &[u8]) -> io::Result<i64> {
    std::str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok()).ok_or_else(malformed)
}

fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the node closed the connection")
}

fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "this is no Redis port, or the reply is damaged")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> Result<Reply, io::ErrorKind> {
        Reply::read(&mut &bytes[..]).map_err(|error| error.kind())
    }

    fn text(text: &str) -> Reply {
        Reply::Text(text.into())
    }

    #[test]
    fn replies_of_both_versions_are_read() {
        for (bytes, expected) in [
            (&b"+OK\r\n"[..], Reply::Status(b"OK".to_vec())),
            (b"-ERR no\r\n", Reply::Error(b"ERR no".to_vec())),
            (b":-7\r\n", Reply::Integer(-7)),
            (b"$4\r\na\r\nb\r\n", text("a\r\nb")),
            (b"$-1\r\n", Reply::Nil),
            (b"*-1\r\n", Reply::Nil),
            (b"_\r\n", Reply::Nil),
            (b"#t\r\n", Reply::Boolean(true)),
            (b",1.5\r\n", Reply::Double("1.5".to_owned())),
            (b"=5\r\ntxt:a\r\n", text("a")),
            (b"*2\r\n:1\r\n*0\r\n", Reply::List(vec![Reply::Integer(1), Reply::List(vec![])])),
            (b"%1\r\n$1\r\na\r\n:1\r\n", Reply::Map(vec![(text("a"), Reply::Integer(1))])),
            (b">1\r\n$1\r\na\r\n", Reply::Push(vec![text("a")])),
        ] {
            assert_eq!(read(bytes), Ok(expected), "{}", String::from_utf8_lossy(bytes));
        }
        let flat = read(b"*2\r\n$1\r\na\r\n:1\r\n").expect("a list").fields();
        assert_eq!(flat, [(text("a"), Reply::Integer(1))]);
    }

    #[test]
    fn damaged_and_endless_replies_are_errors() {
        use io::ErrorKind::{InvalidData, UnexpectedEof};
        for (bytes, expected) in [
            (&b""[..], UnexpectedEof),
            (b"+OK", UnexpectedEof),
            (b"$5\r\nabc", UnexpectedEof),
            (b"*9000000000000000000\r\n:1\r\n", UnexpectedEof),
            (b"$9000000000000000000\r\n", InvalidData),
            (b"HTTP/1.1 400 Bad Request\r\n", InvalidData),
            (b"\r\n", InvalidData),
            (b":x\r\n", InvalidData),
            (b"=1\r\na\r\n", InvalidData),
        ] {
            assert_eq!(read(bytes), Err(expected), "{}", String::from_utf8_lossy(bytes));
        }
        assert_eq!(read(&b"*1\r\n".repeat(40)), Err(InvalidData), "too deep");
        assert_eq!(read(&vec![b'+'; LINE_BYTES_MAX + 1]), Err(InvalidData), "too long");
    }
}
