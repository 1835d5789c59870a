//! The steps of `MOVE` and `COPY` between databases. Each is one transaction on one key.
//!
//! A step recognizes an unchanged key by the fingerprint of its dump and its expiry, because quorum buckets have no revisions.
//! The *receipt* of a copy adds the time of its write in a strong bucket, which tells it from an equal value of another client.

use bytes::Bytes;
use slipring_formats::resp::{Command, decimal};
use slipring_model::{Error, ErrorKind};
use slipring_service::keyspace::Keyspace;
use slipring_types::{Client, Effects};

use super::message::Step;
use super::table::Table;
use crate::digest::sha1_hex;

/// The reply of [`Step::Remove`] if it has removed the key.
pub(crate) const REMOVED: &[u8] = b":1\r\n";
/// Its reply if the key was gone.
pub(crate) const ABSENT: &[u8] = b":0\r\n";
/// A dump would lack those cells.
const HAS_CELLS: &str = "-ERR the key is a queue, or has other data of a service; nothing was done: copy it with `slipring export` \
                         and `slipring import`\r\n";

/// Whether a key is a queue, even an empty one, or has cells of another service.
fn belongs_to_service(keys: &Keyspace<'_>, key: &Bytes) -> Result<bool, Error> {
    Ok(keys.get(key)?.is_some() && (keys.is_queue(key)? || keys.has_service_cells(key)?))
}

impl Step {
    /// Appends the reply. Returns the expiry of a key that it has read.
    pub(super) fn run(
        &self,
        table: &Table,
        keys: &Keyspace<'_>,
        words: &[Bytes],
        reply: &mut Vec<u8>,
    ) -> Result<Option<u64>, Error> {
        let malformed = || Error::new(ErrorKind::Invalid, "the request is malformed");
        let key = words.first().ok_or_else(malformed)?;
        // A dump of the whole database must not make all its keys hot.
        let client = Client { is_no_touch: true, ..Client::default() };
        keys.set_using(false);
        let call = |name: &'static str, arguments: &[Bytes], reply: &mut Vec<u8>| {
            let words = [&[Bytes::from(name)], arguments].concat();
            let command = table.on_keys(&words).ok_or_else(malformed)?;
            command.run(keys, &words, &client, &mut Effects::default(), reply)
        };
        let read = |reply: &mut Vec<u8>| -> Result<Option<u64>, Error> {
            call("dump", std::slice::from_ref(key), reply)?;
            // The header of a hash may have the expiry of its last field instead of its own.
            let mut time = Vec::new();
            call("pexpiretime", std::slice::from_ref(key), &mut time)?;
            let at = time.trim_ascii_end().strip_prefix(b":").and_then(decimal);
            Ok(at.and_then(|at| u64::try_from(at).ok()))
        };
        let present = || {
            let mut dump = Vec::new();
            read(&mut dump).map(|expires_at| fingerprint(&dump, expires_at))
        };
        let receipt = |fingerprint: &[u8]| -> Result<Vec<u8>, Error> {
            // A quorum bucket stamps a write only after its transaction.
            let header = keys.get(key)?.filter(|_| !keys.merges);
            let written_at_ms = header.map_or(0, |header| header.written_at_ms);
            Ok([fingerprint, &written_at_ms.to_be_bytes()].concat())
        };
        let is_unchanged = |expected: &Bytes| -> Result<bool, Error> {
            let present = present()?;
            Ok((*expected == present || *expected == receipt(&present)?) && !keys.has_service_cells(key)?)
        };
        match self {
            Self::Read if belongs_to_service(keys, key)? => reply.extend_from_slice(HAS_CELLS.as_bytes()),
            Self::Read => return read(reply),
            Self::Copy => {
                call("restore", words, reply)?;
                keys.rename_events("restore", "copy_to");
            }
            Self::Move => {
                let mut restored = Vec::new();
                call("restore", words, &mut restored)?;
                keys.rename_events("restore", "move_to");
                if restored.starts_with(b"-") {
                    reply.extend_from_slice(&restored);
                } else {
                    let receipt = receipt(&present()?)?;
                    reply.extend_from_slice(format!("${}\r\n", receipt.len()).as_bytes());
                    reply.extend_from_slice(&receipt);
                    reply.extend_from_slice(b"\r\n");
                }
            }
            Self::Remove(expected) => {
                if keys.get(key)?.is_none() || is_unchanged(expected)? {
                    call("del", std::slice::from_ref(key), reply)?;
                    keys.rename_events("del", "move_from");
                }
            }
        }
        Ok(None)
    }
}

/// Identifies the state of a key by the result of [`Step::Read`].
pub(crate) fn fingerprint(reply: &[u8], expires_at: Option<u64>) -> Bytes {
    [&sha1_hex(reply)[..], &expires_at.unwrap_or(0).to_be_bytes()].concat().into()
}

/// The options of a `COPY` that names a database.
pub(crate) struct CopyOptions {
    pub(crate) database: Bytes,
    pub(crate) replaces: bool,
}

impl CopyOptions {
    /// `None` without `DB`, or for options that the key-value service rejects.
    pub(crate) fn with_database(words: &[Bytes]) -> Option<Self> {
        let mut database = None;
        let mut replaces = false;
        let mut options = words.iter().skip(3);
        while let Some(option) = options.next() {
            if option.eq_ignore_ascii_case(b"db") {
                database = Some(options.next().filter(|number| decimal(number).is_some())?);
            } else if option.eq_ignore_ascii_case(b"replace") {
                replaces = true;
            } else {
                return None;
            }
        }
        Some(Self { database: database?.clone(), replaces })
    }

    /// Whether the command names the selected database, as some clients always do.
    pub(crate) fn stays_in(&self, selected: u32) -> bool {
        decimal(&self.database) == Some(selected.into())
    }

    pub(crate) fn without_database(&self, words: &[Bytes]) -> Command {
        words.iter().take(3).cloned().chain(self.replaces.then(|| "REPLACE".into())).collect()
    }
}
