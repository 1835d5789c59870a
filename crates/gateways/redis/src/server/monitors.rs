//! MONITOR: clients that receive a line for each command of the node.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_node::ClientMemory;

use super::listeners::Listener;

/// The most bytes of arguments that a line shows.
const SHOWN_BYTES_MAX: usize = 16 * 1024;

#[derive(Default)]
pub(crate) struct Monitors {
    /// The number of listeners. While it is 0, commands need no lock.
    count: AtomicUsize,
    listeners: Mutex<Vec<Listener>>,
}

impl Monitors {
    pub(crate) fn add(&self, listener: Listener) {
        self.change(|listeners| {
            if !listeners.iter().any(|other| other.client.id == listener.client.id) {
                listeners.push(listener);
            }
        });
    }

    pub(crate) fn remove(&self, client: u64) {
        self.change(|listeners| listeners.retain(|listener| listener.client.id != client));
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.count.load(Relaxed) == 0
    }

    pub(crate) fn send(&self, line: &Bytes, memory: &ClientMemory) {
        self.change(|listeners| listeners.retain(|listener| listener.send(line, memory)));
    }

    fn change(&self, change: impl FnOnce(&mut Vec<Listener>)) {
        let mut listeners = self.listeners.lock();
        change(&mut listeners);
        self.count.store(listeners.len(), Relaxed);
    }
}

/// The line for a command: the time, the database and the address of its client, and the arguments.
pub(crate) fn line(wall_ms: u64, database: u32, address: &str, command: &[Bytes]) -> Bytes {
    let (seconds, micros) = (wall_ms / 1000, wall_ms % 1000 * 1000);
    let mut line = format!("+{seconds}.{micros:06} [{database} {address}]").into_bytes();
    let mut room = SHOWN_BYTES_MAX;
    for argument in command {
        let shown = argument.get(..room).unwrap_or(argument);
        line.extend_from_slice(b" \"");
        shown.iter().for_each(|byte| add_escaped(&mut line, *byte));
        line.push(b'"');
        room -= shown.len();
        if room == 0 {
            line.extend_from_slice(b" ...");
            break;
        }
    }
    line.extend_from_slice(b"\r\n");
    line.into()
}

/// `AUTH` or `HELLO` without its credentials. Whatever follows a malformed option may be a password too.
pub(crate) fn redact(words: &[Bytes]) -> Vec<Bytes> {
    let is = |at: usize, word: &[u8]| words.get(at).is_some_and(|given| given.eq_ignore_ascii_case(word));
    let has_options = is(0, b"hello") && words.get(1).is_some_and(|version| version.len() == 1);
    let hidden = Bytes::from_static(b"(redacted)");
    let mut shown: Vec<Bytes> = words.iter().take(if has_options { 2 } else { 1 }).cloned().collect();
    while has_options && let Some(rest) = words.get(shown.len()..) {
        match rest {
            [option, name, ..] if is(shown.len(), b"setname") => shown.extend([option.clone(), name.clone()]),
            [option, _, _, ..] if is(shown.len(), b"auth") => {
                shown.extend([option.clone(), hidden.clone(), hidden.clone()])
            }
            _ => break,
        }
    }
    shown.resize(words.len(), hidden);
    shown
}

/// Appends a byte with the escapes of redis-cli.
fn add_escaped(line: &mut Vec<u8>, byte: u8) {
    match byte {
        b'"' | b'\\' => line.extend([b'\\', byte]),
        b'\n' => line.extend(b"\\n"),
        b'\r' => line.extend(b"\\r"),
        b'\t' => line.extend(b"\\t"),
        0x07 => line.extend(b"\\a"),
        0x08 => line.extend(b"\\b"),
        b' '..=b'~' => line.push(byte),
        _ => line.extend(format!("\\x{byte:02x}").bytes()),
    }
}

#[cfg(test)]
mod tests {
    use slipring_formats::resp::Command;

    use super::*;

    #[test]
    fn line_shows_every_byte_of_a_command() {
        let command: Command = ["SET", "a\"b\\\r\n\x07", "\u{e9} x"].map(Bytes::from).into_iter().collect();
        let line = line(1_700_000_000_123, 3, "127.0.0.1:5", &command);
        let expected =
            "+1700000000.123000 [3 127.0.0.1:5] \"SET\" \"a\\\"b\\\\\\r\\n\\a\" \"\\xc3\\xa9 x\"\r\n";
        assert_eq!(String::from_utf8_lossy(&line), expected);
    }

    #[test]
    fn no_password_is_shown() {
        for (command, expected) in [
            ("AUTH setname secret", "AUTH ? ?"),
            ("HELLO 3 AUTH ada secret SETNAME app", "HELLO 3 AUTH ? ? SETNAME app"),
            ("HELLO 3 AUTH secret", "HELLO 3 ? ?"),
            ("HELLO AUTH ada secret", "HELLO ? ? ?"),
        ] {
            let words: Vec<Bytes> = command.split(' ').map(Bytes::from).collect();
            assert_eq!(redact(&words).join(&b' '), expected.replace('?', "(redacted)").as_bytes());
        }
    }

    #[test]
    fn long_arguments_are_truncated() {
        let length = |bytes: usize| {
            let command: Command = [vec![b'a'; bytes], b"b".to_vec()].map(Bytes::from).into_iter().collect();
            let line = line(0, 0, "", &command);
            (line.len(), line.ends_with(b" ...\r\n"))
        };
        let most = length(SHOWN_BYTES_MAX);
        assert!(most.1 && length(SHOWN_BYTES_MAX + 1) == most && length(usize::from(u16::MAX)) == most);
        assert!(!length(SHOWN_BYTES_MAX - 2).1);
    }
}
