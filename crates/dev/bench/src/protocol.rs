//! The protocols of the measured systems, as one connection of the load generator speaks them.

use std::io::{Read, Write};
use std::net::TcpStream;

use anyhow::{Context, Result, bail};

use crate::grpc::{Appends, Calls, Service};
use crate::template::{Template, VALUE_BYTES, write_digits};

/// The length of each key.
pub(crate) const KEY_BYTES: usize = 16;

/// An operation on one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    /// Reads a key, in any protocol.
    Get,
    /// Gives a key a random value, in any protocol.
    Set,
    /// The [`Template`] of a Redis command that only reads.
    Read(&'static str),
    /// The [`Template`] of any other Redis command. Without a `WAIT`, it may have several commands.
    Write(&'static str),
}

impl Operation {
    pub(crate) fn command(self) -> &'static str {
        match self {
            Self::Get => "GET key:{key}",
            Self::Set => "SET key:{key} {value}",
            Self::Read(command) | Self::Write(command) => command,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        self.command().split(' ').next().unwrap_or_default()
    }

    pub(crate) fn is_read(self) -> bool {
        matches!(self, Self::Get | Self::Read(_))
    }
}

/// A protocol and its settings.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Protocol {
    /// `database` is the argument of `SELECT`. Each batch of writes ends with a `WAIT` for `replicas`, if there are any.
    Redis { database: u16, replicas: u8 },
    /// The text protocol of memcached.
    Memcached,
    /// Slipring's own routes, in a bucket.
    Http { bucket: &'static str },
    /// The routes for unique names. Each request takes a new one.
    Names,
    /// The route that appends to an audit log.
    Log(&'static str),
    /// Calls that append so many entries each to an audit log.
    LogCalls { log: &'static str, entries: usize },
    /// Unary calls.
    Grpc(&'static Service),
    /// JetStream, which has a queue and no keys.
    Nats,
}

/// One message from a server.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) bytes: usize,
    /// Whether it completes the answer to an operation.
    pub(crate) is_answer: bool,
    /// Why the operation has failed. A read that finds no value fails too, because it would cost the server less.
    pub(crate) error: Option<String>,
}

/// The client's side of one connection.
pub(crate) trait Dialect {
    /// Begins a load on this number of keys.
    fn prepare(&mut self, operation: Operation, _keys: u32) -> Result<()> {
        match operation {
            Operation::Get | Operation::Set => Ok(()),
            _ => bail!("{} needs the Redis protocol", operation.name()),
        }
    }

    /// Adds the request for an operation to `output`.
    fn ask(&mut self, operation: Operation, key: u32, output: &mut Vec<u8>);

    /// Ends a batch of requests. Returns the number of additional answers.
    fn end_batch(&mut self, _operation: Operation, _output: &mut Vec<u8>) -> usize {
        0
    }

    /// Reads the message at the start of `input`, or returns nothing if a part is missing.
    fn read(&mut self, input: &[u8], output: &mut Vec<u8>) -> Result<Option<Message>>;
}

impl Protocol {
    pub(crate) const RESP: Self = Self::Redis { database: 0, replicas: 0 };

    /// The most requests in one batch.
    pub(crate) fn pipeline_max(self) -> usize {
        match self {
            Self::Redis { .. } | Self::Memcached => 100,
            Self::Http { .. }
            | Self::Names
            | Self::Log(_)
            | Self::LogCalls { .. }
            | Self::Grpc(_)
            | Self::Nats => 1,
        }
    }

    /// Begins the conversation on a new connection.
    pub(crate) fn begin(self, stream: &mut TcpStream) -> Result<Box<dyn Dialect>> {
        Ok(match self {
            Self::Redis { database, replicas } => {
                if database > 0 {
                    stream.write_all(format!("SELECT {database}\r\n").as_bytes())?;
                    let mut answer = [0; 5];
                    stream.read_exact(&mut answer)?;
                    if &answer != b"+OK\r\n" {
                        bail!("SELECT {database} was refused");
                    }
                }
                Box::new(Redis { replicas, commands: Vec::new() })
            }
            Self::Memcached => Box::<Memcached>::default(),
            Self::Http { bucket } => Box::new(Http::Bucket(bucket)),
            Self::Names => Box::new(Http::Names),
            Self::Log(log) => Box::new(Http::Log(log)),
            Self::LogCalls { log, entries } => Box::new(Appends::begin(log, entries, stream)?),
            Self::Grpc(service) => Box::new(Calls::begin(service, stream)?),
            Self::Nats => bail!("NATS has no keys"),
        })
    }
}

/// The text of a key: `key:` and twelve digits.
pub(crate) fn key_text(key: u32) -> [u8; KEY_BYTES] {
    let mut text = *b"key:000000000000";
    write_digits(key, &mut text);
    text
}

/// A value. Values that compress well would hide the cost of the disk.
pub(crate) fn random_value() -> [u8; VALUE_BYTES] {
    let mut value = [0; VALUE_BYTES];
    fastrand::fill(&mut value);
    value
}

#[derive(Default)]
struct Redis {
    replicas: u8,
    commands: Vec<Template>,
}

impl Dialect for Redis {
    fn prepare(&mut self, operation: Operation, keys: u32) -> Result<()> {
        self.commands = Template::pipeline(operation.command(), keys);
        Ok(())
    }

    fn ask(&mut self, _: Operation, key: u32, output: &mut Vec<u8>) {
        for command in &self.commands {
            command.write(key, output);
        }
    }

    fn end_batch(&mut self, operation: Operation, output: &mut Vec<u8>) -> usize {
        if operation.is_read() || self.replicas == 0 {
            return 0;
        }
        output.extend_from_slice(format!("WAIT {} 0\r\n", self.replicas).as_bytes());
        1
    }

    fn read(&mut self, input: &[u8], _output: &mut Vec<u8>) -> Result<Option<Message>> {
        let mut bytes = 0;
        let mut error = None;
        let mut missing = self.commands.len().max(1);
        while missing > 0 {
            let Some((line, end)) = input.get(bytes..).and_then(line) else { return Ok(None) };
            bytes += end;
            missing -= 1;
            match line {
                [b'+' | b':', ..] => {}
                [b'-', text @ ..] => error = Some(String::from_utf8_lossy(text).into_owned()),
                b"$-1" | b"*-1" | b"*0" => error = Some("the reply has no value".to_owned()),
                [b'$', length @ ..] => bytes += number(length).context("a string has no length")? + 2,
                [b'*', length @ ..] => missing += number(length).context("an array has no length")?,
                _ => bail!("an unexpected reply: {}", String::from_utf8_lossy(line)),
            }
        }
        Ok((input.len() >= bytes).then_some(Message { bytes, is_answer: true, error }))
    }
}

/// The reads of one batch are one command.
#[derive(Default)]
struct Memcached {
    /// The values that the current command still lacks.
    missing: usize,
}

impl Dialect for Memcached {
    fn ask(&mut self, operation: Operation, key: u32, output: &mut Vec<u8>) {
        match operation {
            Operation::Get if self.missing == 0 => output.extend_from_slice(b"get "),
            Operation::Get => output.push(b' '),
            _ => output.extend_from_slice(b"set "),
        }
        output.extend_from_slice(&key_text(key));
        if operation == Operation::Get {
            self.missing += 1;
        } else {
            output.extend_from_slice(b" 0 0 100\r\n");
            output.extend_from_slice(&[b'v'; VALUE_BYTES]);
            output.extend_from_slice(b"\r\n");
        }
    }

    fn end_batch(&mut self, operation: Operation, output: &mut Vec<u8>) -> usize {
        if operation == Operation::Set {
            return 0;
        }
        output.extend_from_slice(b"\r\n");
        1
    }

    fn read(&mut self, input: &[u8], _output: &mut Vec<u8>) -> Result<Option<Message>> {
        let Some((line, end)) = line(input) else { return Ok(None) };
        let is_value = line.starts_with(b"VALUE ");
        let bytes = match line {
            b"STORED" => end,
            b"END" if self.missing == 0 => end,
            _ if is_value => end + VALUE_BYTES + 2,
            _ => bail!("an unexpected answer: {}", String::from_utf8_lossy(line)),
        };
        if input.len() < bytes {
            return Ok(None);
        }
        self.missing = self.missing.saturating_sub(usize::from(is_value));
        Ok(Some(Message { bytes, is_answer: true, error: None }))
    }
}

enum Http {
    Bucket(&'static str),
    Names,
    Log(&'static str),
}

impl Dialect for Http {
    fn ask(&mut self, operation: Operation, key: u32, output: &mut Vec<u8>) {
        let method: &[u8] = match (operation, &self) {
            (Operation::Get, _) => b"GET",
            (_, Self::Log(_)) => b"POST",
            _ => b"PUT",
        };
        output.extend_from_slice(method);
        match self {
            Self::Bucket(bucket) => {
                let path: [&[u8]; 4] = [b" /v1/kv/", bucket.as_bytes(), b"/", &key_text(key)];
                path.iter().for_each(|part| output.extend_from_slice(part));
            }
            Self::Names => output.extend(format!(" /store/{:016x}", fastrand::u64(..)).bytes()),
            Self::Log(log) => output.extend(format!(" /v1/logs/{log}/entries").bytes()),
        }
        output.extend_from_slice(b" HTTP/1.1\r\nHost: 127.0.0.1\r\n");
        if operation == Operation::Set {
            output.extend_from_slice(b"Content-Length: 100\r\n\r\n");
            output.extend_from_slice(&random_value());
        } else {
            output.extend_from_slice(b"\r\n");
        }
    }

    fn read(&mut self, input: &[u8], _output: &mut Vec<u8>) -> Result<Option<Message>> {
        let mut rest = input;
        let mut head = 0;
        let mut body = 0;
        loop {
            let Some((line, end)) = line(rest) else { return Ok(None) };
            head += end;
            if line.is_empty() {
                break;
            }
            let text = String::from_utf8_lossy(line).to_ascii_lowercase();
            body = text.strip_prefix("content-length: ").and_then(|n| number(n.as_bytes())).unwrap_or(body);
            rest = rest.get(end..).unwrap_or_default();
        }
        let bytes = head + body;
        let Some(content) = input.get(head..bytes) else { return Ok(None) };
        let has_failed = !input.starts_with(b"HTTP/1.1 2");
        let error = has_failed.then(|| String::from_utf8_lossy(content).into_owned());
        Ok(Some(Message { bytes, is_answer: true, error }))
    }
}

/// The first line without its end, and its length with it.
fn line(input: &[u8]) -> Option<(&[u8], usize)> {
    let end = input.iter().position(|byte| *byte == b'\n')?;
    Some((input.get(..end.saturating_sub(1))?, end + 1))
}

fn number(text: &[u8]) -> Option<usize> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(dialect: &mut dyn Dialect, input: &[u8]) -> Result<Option<Message>> {
        dialect.read(input, &mut Vec::new())
    }

    /// Each prefix of an answer is incomplete, and bytes after it do not belong to it.
    fn check(dialect: &mut dyn Dialect, answer: &[u8]) {
        for length in 0..answer.len() {
            assert_eq!(read(dialect, &answer[..length]).unwrap(), None, "{length}");
        }
        let more = [answer, b"+OK"].concat();
        assert_eq!(
            read(dialect, &more).unwrap(),
            Some(Message { bytes: answer.len(), is_answer: true, error: None })
        );
    }

    #[test]
    fn answers_are_read_when_they_are_complete() {
        let value = "v".repeat(VALUE_BYTES);
        check(&mut Redis::default(), format!("$100\r\n{value}\r\n").as_bytes());
        check(&mut Redis::default(), b"*2\r\n*1\r\n$2\r\n\r\n\r\n:1\r\n");
        check(&mut Memcached { missing: 2 }, format!("VALUE key 0 100\r\n{value}\r\n").as_bytes());
        check(&mut Memcached::default(), b"END\r\n");
        let head = "HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\n";
        check(&mut Http::Bucket("default"), format!("{head}{value}").as_bytes());
    }

    #[test]
    fn missing_values_and_error_replies_are_no_success() {
        for answer in ["$-1\r\n", "-ERR no\r\n", "*0\r\n"] {
            assert!(
                read(&mut Redis::default(), answer.as_bytes()).unwrap().unwrap().error.is_some(),
                "{answer}"
            );
        }
        assert!(read(&mut Memcached { missing: 1 }, b"END\r\n").is_err());
        assert!(
            read(&mut Http::Bucket("default"), b"HTTP/1.1 404 Not Found\r\n\r\n")
                .unwrap()
                .unwrap()
                .error
                .is_some()
        );
    }

    #[test]
    fn keys_have_twelve_digits() {
        assert_eq!(&key_text(1_234_567), b"key:000001234567");
    }
}
