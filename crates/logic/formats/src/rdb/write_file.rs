//! Writes a file in the version of Redis 7.0. Only Redis 7.4 and later know the type of a hash with fields that expire. Valkey
//! has another type for that, which needs a file in its own version.
//!
//! A collection has its count before its elements. So the pieces of a large key wait in a spool until the last one has come.

use std::io::{self, Read, Seek, Write};

use super::code;
use super::payload::{dump, restore, unseal};
use super::record::Piece;
use super::source::{CHECKSUM, Checksum};
use super::value::Value;
use super::write_value::{self, Outline};
use super::writer::Writer;

/// A file under construction. It is valid after [`FileWriter::finish`].
pub struct FileWriter<W, S> {
    output: W,
    checksum: Checksum,
    /// The bytes that have not reached the output.
    writer: Writer,
    database: Option<u32>,
    /// The earlier pieces of the current key: their payloads, the length of each, and their sum.
    spool: S,
    spooled: Vec<usize>,
    outline: Outline,
}

impl<W: Write, S: Read + Write + Seek> FileWriter<W, S> {
    /// Begins a file. `spool` is empty, and grows to the size of the largest key.
    pub fn new(output: W, spool: S) -> Self {
        let writer = Writer(format!("REDIS{:04}", code::REDIS_7_0).into_bytes());
        let (checksum, outline) = (CHECKSUM.digest(), Outline::default());
        Self { output, checksum, writer, database: None, spool, spooled: Vec::new(), outline }
    }

    /// As [`Self::new`], for a file that only Valkey 9 and later load. It takes no [`Self::dumped`] keys.
    pub fn for_valkey(output: W, spool: S) -> Self {
        let writer = Writer(format!("VALKEY{:03}", code::VALKEY_9_0).into_bytes());
        Self { writer, outline: Outline::for_valkey(), ..Self::new(output, spool) }
    }

    /// Adds the code of a library of functions.
    pub fn library(&mut self, library: &[u8]) -> io::Result<()> {
        self.writer.raw(&[code::LIBRARY]);
        self.writer.string(library);
        self.pass_on()
    }

    /// Adds a piece. Keys must be distinct, and so must the members of all pieces of a key.
    ///
    /// A first piece discards the pieces of a key that has not ended.
    pub fn piece(&mut self, piece: &Piece) -> io::Result<()> {
        if piece.is_first {
            self.outline.clear();
            if !std::mem::take(&mut self.spooled).is_empty() {
                self.spool.rewind()?;
            }
        }
        self.outline.add(&piece.value);
        if !piece.is_last {
            let payload = dump(&piece.value);
            self.spooled.push(payload.len());
            return self.spool.write_all(&payload);
        }
        self.begin_key(piece.database, &piece.key, piece.expires_at, self.outline.kind(&piece.value));
        write_value::head(&mut self.writer, &self.outline, &piece.value);
        if !self.spooled.is_empty() {
            self.empty_spool()?;
        }
        self.body(&piece.value)?;
        write_value::tail(&mut self.writer, &self.outline, &piece.value);
        self.pass_on()
    }

    /// Adds all pieces of a key without the spool. It reads them twice if there are several.
    pub fn key<E: From<io::Error>>(
        &mut self,
        mut pieces: impl Iterator<Item = Result<Piece, E>> + Clone,
    ) -> Result<(), E> {
        let Some(first) = pieces.next().transpose()? else { return Ok(()) };
        self.outline.clear();
        self.outline.add(&first.value);
        for piece in pieces.clone() {
            self.outline.add(&piece?.value);
        }
        self.begin_key(first.database, &first.key, first.expires_at, self.outline.kind(&first.value));
        write_value::head(&mut self.writer, &self.outline, &first.value);
        for piece in std::iter::once(Ok(first)).chain(pieces) {
            let piece = piece?;
            self.body(&piece.value)?;
            if piece.is_last {
                write_value::tail(&mut self.writer, &self.outline, &piece.value);
            }
        }
        Ok(self.pass_on()?)
    }

    /// Adds a whole key from its payload, which [`dump`] has made.
    pub fn dumped(
        &mut self,
        database: u32,
        key: &[u8],
        expires_at: Option<u64>,
        payload: &[u8],
    ) -> io::Result<()> {
        let Ok(([kind, value @ ..], _)) = unseal(payload) else {
            return Err(io::Error::other("the payload of a key is invalid"));
        };
        self.begin_key(database, key, expires_at, *kind);
        self.pass_on()?;
        self.checksum.update(value);
        self.output.write_all(value)
    }

    /// Ends the file, and returns its output.
    pub fn finish(mut self) -> io::Result<W> {
        self.writer.raw(&[code::END]);
        self.pass_on()?;
        self.output.write_all(&self.checksum.finalize().to_le_bytes())?;
        Ok(self.output)
    }

    fn begin_key(&mut self, database: u32, key: &[u8], expires_at: Option<u64>, kind: u8) {
        let writer = &mut self.writer;
        if self.database.replace(database) != Some(database) {
            writer.raw(&[code::DATABASE]);
            writer.number(database.into());
        }
        if let Some(ms) = expires_at {
            writer.raw(&[code::EXPIRY_MS]);
            writer.time(ms);
        }
        writer.raw(&[kind]);
        writer.string(key);
    }

    fn empty_spool(&mut self) -> io::Result<()> {
        self.spool.rewind()?;
        for length in std::mem::take(&mut self.spooled) {
            let mut payload = vec![0; length];
            self.spool.read_exact(&mut payload)?;
            let value = restore(&payload, usize::MAX);
            self.body(&value.map_err(|_| io::Error::other("a piece of a large key is invalid"))?)?;
        }
        self.spool.rewind()
    }

    fn body(&mut self, value: &Value) -> io::Result<()> {
        write_value::body(&mut self.writer, &self.outline, value);
        self.pass_on()
    }

    fn pass_on(&mut self) -> io::Result<()> {
        self.checksum.update(&self.writer.0);
        self.output.write_all(&self.writer.0)?;
        self.writer.0.clear();
        Ok(())
    }
}
