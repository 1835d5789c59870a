//! Unary gRPC calls, one after the other on a connection: the few frames of HTTP/2 that they need.
//!
//! The client never answers with a window update. It grants the largest window at the start, and one call at a time
//! never fills the server's window.

use std::io::{BufReader, Read, Write};
use std::net::TcpStream;

use anyhow::{Context, Result, bail};

use crate::protobuf::add_bytes;
use crate::protocol::{Dialect, Message, Operation, key_text, random_value};
use crate::template::VALUE_BYTES;

/// The start of a connection: the largest window for each call, then for the connection.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\
    \x00\x00\x06\x04\x00\x00\x00\x00\x00\x00\x04\x7f\xff\xff\xff\
    \x00\x00\x04\x08\x00\x00\x00\x00\x00\x7f\xff\x00\x00";
const HEAD_BYTES: usize = 9;
/// Before each message: the mark that it is not compressed, and its length.
const PREFIX_BYTES: usize = 5;
/// The types of frames.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GO_AWAY: u8 = 7;
/// The flag of the last frame of a call. In `SETTINGS` and `PING`, it marks an answer.
const END: u8 = 1;
/// The flag of complete headers.
const END_HEADERS: u8 = 4;

/// The calls for one key of a key-value store.
#[derive(Debug)]
pub(crate) struct Service {
    pub(crate) get: &'static str,
    pub(crate) set: &'static str,
    /// The first field of each request. Without it, the key is the first one.
    pub(crate) bucket: Option<&'static str>,
}

/// One connection.
pub(crate) struct Calls {
    service: &'static Service,
    stream: u32,
    /// The size of the current response.
    received: usize,
    wanted: usize,
}

impl Calls {
    pub(crate) fn begin(service: &'static Service, stream: &mut TcpStream) -> Result<Self> {
        stream.write_all(PREFACE)?;
        Ok(Self { service, stream: 1, received: 0, wanted: 0 })
    }

    /// Calls any method on a connection that blocks, and returns the response. The request must fit in a frame of 16 KiB.
    pub(crate) fn call(
        &mut self,
        stream: &mut BufReader<TcpStream>,
        path: &str,
        request: &[u8],
    ) -> Result<Vec<u8>> {
        let (mut output, mut response) = (Vec::new(), Vec::new());
        self.start(path, request, PREFIX_BYTES, &mut output);
        loop {
            stream.get_mut().write_all(&std::mem::take(&mut output))?;
            let mut head = [0; HEAD_BYTES];
            stream.read_exact(&mut head)?;
            let [a, b, c, kind, ..] = head;
            let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
            stream.read_exact(&mut payload)?;
            let message =
                self.read(&[&head[..], &payload].concat(), &mut output).with_context(|| path.to_owned())?;
            if let Some(Message { is_answer: true, error, .. }) = message {
                if let Some(error) = error {
                    bail!("{path}: {error}");
                }
                return Ok(response.split_off(PREFIX_BYTES));
            }
            if kind == DATA {
                response.append(&mut payload);
            }
        }
    }

    /// Adds the frames of a call. It fails if its response has fewer bytes than `wanted`.
    fn start(&mut self, path: &str, request: &[u8], wanted: usize, output: &mut Vec<u8>) {
        frame(output, (HEADERS, END_HEADERS), self.stream, &self.headers(path));
        let message = [&[0][..], &(request.len() as u32).to_be_bytes(), request].concat();
        frame(output, (DATA, END), self.stream, &message);
        (self.received, self.wanted, self.stream) = (0, wanted, self.stream + 2);
    }

    /// The headers of a call. From the second call on, the server's table has all but the path.
    fn headers(&self, path: &str) -> Vec<u8> {
        // POST, http, and a path that is not put into the table.
        let mut headers = vec![0x83, 0x86];
        push(&mut headers, 0x04, path.as_bytes());
        if self.stream == 1 {
            push(&mut headers, 0x41, b"127.0.0.1");
            push(&mut headers, 0x5f, b"application/grpc");
            headers.push(0x40);
            headers.extend_from_slice(b"\x02te\x08trailers");
        } else {
            headers.extend_from_slice(&[0xc0, 0xbf, 0xbe]);
        }
        headers
    }
}

impl Dialect for Calls {
    fn ask(&mut self, operation: Operation, key: u32, output: &mut Vec<u8>) {
        let mut fields: Vec<&[u8]> = self.service.bucket.iter().map(|bucket| bucket.as_bytes()).collect();
        let (key, value) = (key_text(key), random_value());
        fields.push(&key);
        if operation == Operation::Set {
            fields.push(&value);
        }
        let mut message = Vec::new();
        for (number, field) in (1..).zip(fields) {
            push(&mut message, number << 3 | 2, field);
        }
        let (path, wanted) = match operation {
            Operation::Get => (self.service.get, VALUE_BYTES),
            _ => (self.service.set, PREFIX_BYTES),
        };
        self.start(path, &message, wanted, output);
    }

    fn read(&mut self, input: &[u8], output: &mut Vec<u8>) -> Result<Option<Message>> {
        let Some(&[a, b, c, kind, flags, ..]) = input.first_chunk::<HEAD_BYTES>() else { return Ok(None) };
        let length = u32::from_be_bytes([0, a, b, c]) as usize;
        let Some(payload) = input.get(HEAD_BYTES..HEAD_BYTES + length) else { return Ok(None) };
        match kind {
            DATA => self.received += length,
            SETTINGS if flags & END == 0 => frame(output, (SETTINGS, END), 0, &[]),
            PING if flags & END == 0 => frame(output, (PING, END), 0, payload),
            RESET | GO_AWAY => bail!("the server ended a call or its connection"),
            _ => {}
        }
        let is_answer = kind == HEADERS && flags & END != 0;
        // A call that fails has no message, and a key without a value has a short one.
        let has_failed = is_answer && self.received < self.wanted;
        let error = has_failed.then(|| "a call failed, or a key has no value".to_owned());
        Ok(Some(Message { bytes: HEAD_BYTES + length, is_answer, error }))
    }
}

/// A connection on which each operation appends several entries to an audit log.
pub(crate) struct Appends {
    calls: Calls,
    log: &'static str,
    entries: usize,
}

impl Appends {
    pub(crate) fn begin(log: &'static str, entries: usize, stream: &mut TcpStream) -> Result<Self> {
        const LOGS: Service =
            Service { get: "/slipring.v1.Logs/Read", set: "/slipring.v1.Logs/Append", bucket: None };
        Ok(Self { calls: Calls::begin(&LOGS, stream)?, log, entries })
    }
}

impl Dialect for Appends {
    fn ask(&mut self, _: Operation, _: u32, output: &mut Vec<u8>) {
        let mut message = Vec::new();
        add_bytes(&mut message, 1, self.log.as_bytes());
        (0..self.entries).for_each(|_| add_bytes(&mut message, 2, &random_value()));
        self.calls.start(self.calls.service.set, &message, PREFIX_BYTES, output);
    }

    fn read(&mut self, input: &[u8], output: &mut Vec<u8>) -> Result<Option<Message>> {
        self.calls.read(input, output)
    }
}

/// Adds a text with a byte before it and its length, which is below 127.
fn push(output: &mut Vec<u8>, before: u8, text: &[u8]) {
    output.extend_from_slice(&[before, text.len() as u8]);
    output.extend_from_slice(text);
}

fn frame(output: &mut Vec<u8>, (kind, flags): (u8, u8), stream: u32, payload: &[u8]) {
    output.extend_from_slice(&(payload.len() as u32).to_be_bytes()[1..]);
    output.extend_from_slice(&[kind, flags]);
    output.extend_from_slice(&stream.to_be_bytes());
    output.extend_from_slice(payload);
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVICE: Service = Service { get: "/get", set: "/set", bucket: Some("b") };

    #[test]
    fn calls_end_with_trailers_and_fail_without_a_message() {
        let mut calls = Calls { service: &SERVICE, stream: 1, received: 0, wanted: 0 };
        let mut output = Vec::new();
        calls.ask(Operation::Set, 1, &mut output);
        assert_eq!(output[output.len() - VALUE_BYTES - 2..][..2], [3 << 3 | 2, VALUE_BYTES as u8]);
        output.clear();
        let mut trailers = Vec::new();
        frame(&mut trailers, (HEADERS, END | END_HEADERS), 1, b"status");
        assert!(calls.read(&trailers, &mut output).unwrap().unwrap().error.is_some());
        let mut data = Vec::new();
        frame(&mut data, (DATA, 0), 1, &[0; 5]);
        assert_eq!(calls.read(&data, &mut output).unwrap().map(|one| one.is_answer), Some(false));
        assert_eq!(calls.read(&trailers, &mut output).unwrap().map(|one| one.is_answer), Some(true));
        assert!(output.is_empty());
        frame(&mut data, (SETTINGS, 0), 0, &[]);
        calls.read(&data[14..], &mut output).unwrap();
        assert_eq!(output, [0, 0, 0, SETTINGS, END, 0, 0, 0, 0]);
    }
}
