//! Parses commands: RESP arrays of bulk strings, and inline commands.
//!
//! Arguments are slices of the received bytes, not copies. Only quoted inline arguments need a new buffer. The parser
//! checks every length before it reserves memory. It keeps its state between calls, so it parses each byte of a command
//! once, however small the received pieces are.
//!
//! Invariant: between calls the bytes of an incomplete command stay in front of the buffer.
//! Source: the Redis serialization protocol specification.

mod inline;
mod usual;

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};
use slipring_model::limits;
use smallvec::SmallVec;

pub use inline::words;
pub use usual::UsualCommand;

/// The most digits of a length.
const LENGTH_DIGITS_MAX: usize = 20;

/// The arguments of one command; the first is its name.
pub type Command = SmallVec<Bytes, 4>;

/// The error for invalid input. The connection must send it and close.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProtocolError(pub Cow<'static, str>);

/// Parses the commands of one connection.
#[derive(Debug, Default)]
pub struct Parser {
    /// The buffer length that the next step needs.
    needed: usize,
    /// The number of arguments in the current array, or 0 outside an array.
    expected: usize,
    /// The position of the next unparsed byte.
    at: usize,
    /// The start and end of each argument found so far.
    found: SmallVec<(usize, usize), 4>,
}

enum Progress<T> {
    Done(T),
    /// The step needs a buffer of at least this length.
    Needs(usize),
}

impl Parser {
    /// Removes the next complete command from `buffer`. Returns `None` if the command is incomplete.
    ///
    /// # Errors
    /// If the input is invalid. The parser must not be used afterwards.
    #[inline]
    pub fn next(&mut self, buffer: &mut BytesMut) -> Result<Option<Command>, ProtocolError> {
        match self.is_idle().then(|| UsualCommand::at(buffer, 0)).flatten() {
            Some(usual) => Ok(Some(usual.command(&buffer.split_to(usual.end()).freeze()))),
            None => self.next_of_any(buffer),
        }
    }

    /// Whether no incomplete command is in front of the buffer. Only then the caller may remove commands from it.
    #[must_use]
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.needed == 0 && self.expected == 0
    }

    fn next_of_any(&mut self, buffer: &mut BytesMut) -> Result<Option<Command>, ProtocolError> {
        while !buffer.is_empty() && buffer.len() >= self.needed {
            let is_inline = self.expected == 0 && buffer.first() != Some(&b'*');
            let progress = if is_inline { self.find_line(buffer)? } else { self.read_array(buffer)? };
            let length = match progress {
                Progress::Done(length) => length,
                Progress::Needs(needed) => {
                    self.needed = needed;
                    return Ok(None);
                }
            };
            let bytes = buffer.split_to(length).freeze();
            let command = if is_inline {
                inline::split(&bytes)?
            } else {
                self.found.iter().map(|(from, to)| bytes.slice(*from..*to)).collect()
            };
            self.restart();
            if !command.is_empty() {
                return Ok(Some(command));
            }
        }
        Ok(None)
    }

    /// Prepares for the next command. Frees the memory of a command with many arguments.
    fn restart(&mut self) {
        (self.needed, self.expected, self.at) = (0, 0, 0);
        if self.found.spilled() {
            self.found = SmallVec::new();
        }
        self.found.clear();
    }

    /// The memory for the positions of the arguments of an incomplete command.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        if self.found.spilled() { self.found.capacity() * size_of::<(usize, usize)>() } else { 0 }
    }

    /// The number of bytes that the buffer needs in addition.
    #[must_use]
    pub fn missing(&self, buffer: &BytesMut) -> usize {
        self.needed.saturating_sub(buffer.len())
    }

    /// The likely bytes of the arguments after the next one, up to a quarter of those received.
    ///
    /// A buffer that grew only for the next argument would copy a long command once for each read.
    #[must_use]
    pub fn likely_rest(&self) -> usize {
        let later = self.expected.saturating_sub(self.found.len() + 1);
        later.saturating_mul(self.at / self.found.len().max(1)).min(self.at / 4)
    }

    /// Continues with an array. Returns its length once it is complete.
    fn read_array(&mut self, buffer: &[u8]) -> Result<Progress<usize>, ProtocolError> {
        if self.expected == 0 {
            let (count, at) = match length_line(buffer, 1, "Protocol error: invalid multibulk length")? {
                Progress::Done(line) => line,
                Progress::Needs(needed) => return Ok(Progress::Needs(needed)),
            };
            // As in Redis, a negative count means an empty array.
            self.expected = usize::try_from(count).unwrap_or(0);
            self.at = at;
            if self.expected > limits::COMMAND_ARGUMENTS_MAX {
                return Err(over_limit(
                    "invalid multibulk length",
                    "a command",
                    limits::COMMAND_ARGUMENTS_MAX,
                    "arguments",
                ));
            }
        }
        while self.found.len() < self.expected {
            match bulk(buffer, self.at)? {
                Progress::Needs(needed) => return Ok(Progress::Needs(needed)),
                Progress::Done((from, to)) => {
                    self.found.push((from, to));
                    self.at = to + 2;
                }
            }
        }
        Ok(Progress::Done(self.at))
    }

    /// The length of an inline command, including its line end.
    fn find_line(&mut self, buffer: &[u8]) -> Result<Progress<usize>, ProtocolError> {
        let rest = buffer.get(self.at..).unwrap_or_default();
        match rest.iter().position(|byte| *byte == b'\n') {
            Some(end) if self.at + end <= limits::INLINE_BYTES_MAX => Ok(Progress::Done(self.at + end + 1)),
            None if buffer.len() <= limits::INLINE_BYTES_MAX => {
                self.at = buffer.len();
                Ok(Progress::Needs(buffer.len() + 1))
            }
            _ => Err(ProtocolError("Protocol error: too big inline request".into())),
        }
    }
}

/// The start and end of the bulk string at `at`.
fn bulk(buffer: &[u8], at: usize) -> Result<Progress<(usize, usize)>, ProtocolError> {
    match buffer.get(at) {
        None => return Ok(Progress::Needs(at + 1)),
        Some(b'$') => {}
        Some(other) => {
            let other = char::from(*other);
            return Err(ProtocolError(format!("Protocol error: expected '$', got '{other}'").into()));
        }
    }
    let (length, start) = match length_line(buffer, at + 1, "Protocol error: invalid bulk length")? {
        Progress::Done(line) => line,
        Progress::Needs(needed) => return Ok(Progress::Needs(needed)),
    };
    let length =
        usize::try_from(length).map_err(|_| ProtocolError("Protocol error: invalid bulk length".into()))?;
    if length > limits::VALUE_BYTES_MAX {
        return Err(over_limit("invalid bulk length", "an argument", limits::VALUE_BYTES_MAX, "bytes"));
    }
    let end = start + length;
    if end + 2 > limits::COMMAND_BYTES_MAX {
        return Err(over_limit(
            "too big mbulk count string",
            "a command",
            limits::COMMAND_BYTES_MAX,
            "bytes",
        ));
    }
    match buffer.get(end..end + 2) {
        None => Ok(Progress::Needs(end + 2)),
        Some(b"\r\n") => Ok(Progress::Done((start, end))),
        Some(_) => Err(ProtocolError("Protocol error: a bulk string must end with CRLF".into())),
    }
}

/// The error for a size that Redis may take. It begins with the words of Redis, which clients know.
#[cold]
fn over_limit(words: &str, subject: &str, limit: usize, unit: &str) -> ProtocolError {
    ProtocolError(
        format!("Protocol error: {words}: {subject} has at most {limit} {unit}; send it in parts").into(),
    )
}

/// Parses a line with a decimal number. Returns the number, and the start of the next line.
fn length_line(
    buffer: &[u8],
    from: usize,
    error: &'static str,
) -> Result<Progress<(i64, usize)>, ProtocolError> {
    let rest = buffer.get(from..).unwrap_or_default();
    if let Some((number, length)) = short_length(rest) {
        return Ok(Progress::Done((number, from + length)));
    }
    let Some(end) = rest.iter().take(LENGTH_DIGITS_MAX + 1).position(|byte| *byte == b'\r') else {
        return if rest.len() > LENGTH_DIGITS_MAX {
            Err(ProtocolError(error.into()))
        } else {
            Ok(Progress::Needs(buffer.len() + 1))
        };
    };
    if rest.len() < end + 2 {
        return Ok(Progress::Needs(from + end + 2));
    }
    let digits = rest.get(..end).unwrap_or_default();
    let number = decimal(digits)
        .filter(|_| rest.get(end + 1) == Some(&b'\n'))
        .ok_or_else(|| ProtocolError(error.into()))?;
    Ok(Progress::Done((number, from + end + 2)))
}

/// Parses nearly every line with a length: at most seven digits, and its end. Returns the number, and the bytes of the
/// line. `None` if another function has to look at the line.
fn short_length(line: &[u8]) -> Option<(i64, usize)> {
    let mut number = 0;
    for (at, byte) in line.iter().take(8).enumerate() {
        match byte {
            b'0'..=b'9' => number = number * 10 + i64::from(byte - b'0'),
            b'\r' if line.get(at + 1) == Some(&b'\n') => {
                let is_valid = at == 1 || at > 1 && line.first() != Some(&b'0');
                return is_valid.then_some((number, at + 2));
            }
            _ => return None,
        }
    }
    None
}

/// Parses a number of bytes in a setting of Redis, where `k` is 1,000 and `kb` is 1,024.
#[must_use]
pub fn memory_size(text: &str) -> Option<u64> {
    const UNITS: [(&str, u64); 8] = [
        ("", 1),
        ("b", 1),
        ("k", 1_000),
        ("kb", 1 << 10),
        ("m", 1_000_000),
        ("mb", 1 << 20),
        ("g", 1_000_000_000),
        ("gb", 1 << 30),
    ];
    let text = text.to_ascii_lowercase();
    UNITS
        .into_iter()
        .find_map(|(unit, bytes)| text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(bytes))
}

/// Parses a decimal integer of the protocol: without spaces, `+` or leading zeros. Returns `None` if it is invalid or
/// exceeds 64 bits.
#[must_use]
pub fn decimal(digits: &[u8]) -> Option<i64> {
    let (is_negative, digits) = match digits.split_first() {
        Some((b'-', rest)) => (true, rest),
        _ => (false, digits),
    };
    match digits {
        [] | [b'0', _, ..] => return None,
        [b'0'] if is_negative => return None,
        _ => {}
    }
    let mut number: i64 = 0;
    for digit in digits {
        let value = digit.checked_sub(b'0').filter(|value| *value <= 9)?;
        let value = i64::from(value);
        number = number.checked_mul(10)?.checked_add(if is_negative { -value } else { value })?;
    }
    Some(number)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn encode(arguments: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = format!("*{}\r\n", arguments.len()).into_bytes();
        for argument in arguments {
            bytes.extend_from_slice(format!("${}\r\n", argument.len()).as_bytes());
            bytes.extend_from_slice(argument);
            bytes.extend_from_slice(b"\r\n");
        }
        bytes
    }

    fn all(parser: &mut Parser, buffer: &mut BytesMut) -> Vec<Vec<Vec<u8>>> {
        let mut commands = Vec::new();
        while let Some(command) = parser.next(buffer).expect("valid") {
            commands.push(command.iter().map(|argument| argument.to_vec()).collect());
        }
        commands
    }

    fn refused(bytes: &[u8]) -> Cow<'static, str> {
        Parser::default().next(&mut BytesMut::from(bytes)).expect_err("refused").0
    }

    #[test]
    fn usual_commands_are_found_only_when_complete() {
        let (get, set) = ("*2\r\n$3\r\nGET\r\n$1\r\na\r\n", "*3\r\n$3\r\nSET\r\n$2\r\nbc\r\n$1\r\nv\r\n");
        let buffer = format!("{get}{set}PING\r\n{get}");
        for length in 0..=buffer.len() {
            let complete = usize::from(length >= get.len()) + usize::from(length >= get.len() + set.len());
            let expected = ["a", "bc"].map(str::as_bytes).into_iter().take(complete);
            let bytes = buffer.as_bytes().split_at(length).0;
            let all =
                std::iter::successors(UsualCommand::at(bytes, 0), |last| UsualCommand::at(bytes, last.end()));
            assert!(all.map(|command| command.string(bytes, 1)).eq(expected), "{length}");
        }
    }

    #[test]
    fn long_command_is_refused_before_its_last_argument() {
        let head = format!("${}\r\n", limits::VALUE_BYTES_MAX).into_bytes();
        let argument = [&head[..], &vec![b'v'; limits::VALUE_BYTES_MAX], b"\r\n"].concat();
        assert_eq!(
            refused(&[&b"*4\r\n"[..], &argument, &head].concat()),
            "Protocol error: too big mbulk count string: a command has at most 100663296 bytes; send it in parts"
        );
    }

    #[test]
    fn invalid_length_is_refused_at_once() {
        assert_eq!(
            refused(b"*1048577\r\n"),
            "Protocol error: invalid multibulk length: a command has at most 1048576 arguments; send it in parts"
        );
        assert_eq!(
            refused(b"*1\r\n$99999999999\r\n"),
            "Protocol error: invalid bulk length: an argument has at most 67108864 bytes; send it in parts"
        );
        assert_eq!(refused(b"*1\r\n$-1\r\n"), "Protocol error: invalid bulk length");
        assert_eq!(refused(b"*1\r\n:1\r\n"), "Protocol error: expected '$', got ':'");
        assert_eq!(refused(b"*01\r\n"), "Protocol error: invalid multibulk length");
        let endless = b"*1\r\n$aaaaaaaaaaaaaaaaaaaaa\r";
        assert_eq!(refused(endless), "Protocol error: invalid bulk length");
        assert_eq!(refused(&endless[..endless.len() - 1]), "Protocol error: invalid bulk length");
        assert_eq!(refused(&[b'*'; 40]), "Protocol error: invalid multibulk length");
        assert_eq!(refused(&vec![b'x'; 70_000]), "Protocol error: too big inline request");
        assert!(refused(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").contains("not HTTP"));
        assert!(refused(b"Host: x\r\n").contains("not HTTP"));
    }

    #[test]
    fn integer_has_one_valid_form() {
        for text in ["0", "7", "-7", "9223372036854775807", "-9223372036854775808"] {
            assert_eq!(decimal(text.as_bytes()), text.parse().ok());
        }
        for text in ["", "-", "+1", " 1", "1 ", "00", "-0", "07", "-07", "1.0", "9223372036854775808"] {
            assert_eq!(decimal(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn long_command_in_small_pieces_is_parsed_once() {
        let arguments: Vec<Vec<u8>> = (0..1_000).map(|number| number.to_string().into_bytes()).collect();
        let (mut parser, mut buffer) = (Parser::default(), BytesMut::new());
        let bytes = encode(&arguments);
        for byte in &bytes {
            assert!(buffer.len() >= parser.at, "parsed bytes stay in the buffer");
            assert!(parser.found.len() < arguments.len() || buffer.len() + 1 == bytes.len());
            buffer.extend_from_slice(&[*byte]);
            if let Some(command) = parser.next(&mut buffer).expect("valid") {
                assert_eq!(command.iter().map(|argument| argument.to_vec()).collect::<Vec<_>>(), arguments);
                return;
            }
        }
        panic!("the command was never complete");
    }

    #[test]
    fn inline_commands_are_split_at_spaces() {
        let mut buffer = BytesMut::from(&b"\r\n PING  hello \r\nPI"[..]);
        let commands = all(&mut Parser::default(), &mut buffer);
        assert_eq!(commands, [[b"PING".to_vec(), b"hello".to_vec()]]);
        assert_eq!(&buffer[..], b"PI");
    }

    proptest! {
        #[test]
        fn commands_do_not_depend_on_the_size_of_pieces(
            commands in proptest::collection::vec(proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..20), 1..5), 1..5),
            cuts in proptest::collection::vec(1..7_usize, 1..100),
        ) {
            let bytes: Vec<u8> = commands.iter().flat_map(|command| encode(command)).collect();
            let (mut parser, mut buffer, mut found) = (Parser::default(), BytesMut::new(), Vec::new());
            let (mut rest, mut cuts) = (&bytes[..], cuts.iter().cycle());
            while !rest.is_empty() {
                let (now, later) = rest.split_at((*cuts.next().expect("cycle")).min(rest.len()));
                buffer.extend_from_slice(now);
                rest = later;
                found.extend(all(&mut parser, &mut buffer));
            }
            prop_assert_eq!(found, commands);
        }

        #[test]
        fn usual_commands_parse_like_all_others(
            lengths in proptest::collection::vec(prop_oneof![0..12_usize, 98..102_usize, 998..1_002_usize, 9_998..10_002_usize], 1..11),
            damage in proptest::option::of((0..40_usize, proptest::sample::select(&b"019$*-x\r\n"[..]))),
        ) {
            let mut bytes = encode(&lengths.into_iter().map(|length| vec![b'7'; length]).collect::<Vec<_>>());
            if let Some((at, byte)) = damage.filter(|(at, _)| *at < bytes.len()) {
                bytes[at] = byte;
            }
            let [mut one, mut other] = [(); 2].map(|()| BytesMut::from(&bytes[..]));
            prop_assert_eq!(Parser::default().next(&mut one), Parser::default().next_of_any(&mut other));
            prop_assert_eq!(one, other);
        }

        #[test]
        fn parser_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            let mut buffer = BytesMut::from(&bytes[..]);
            let mut parser = Parser::default();
            while let Ok(Some(_)) = parser.next(&mut buffer) {}
        }
    }
}
