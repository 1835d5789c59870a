//! The bytes that a reader takes: those of a payload in memory, or those of a file.
//!
//! Invariant: memory grows with the bytes that arrive, not with the length that a file announces.

use std::borrow::Cow;
use std::io::{self, BufRead};

use crc::{CRC_64_REDIS, Crc, Digest, Table};

use super::cursor::Cursor;
use super::value::Invalid;

pub(super) static CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

pub(super) type Checksum = Digest<'static, u64, Table<16>>;

/// If the bytes end too early, each method returns `Invalid::Value`.
pub(super) enum Source<'d> {
    Payload(Cursor<'d>),
    File(FileSource<'d>),
}

pub(super) struct FileSource<'d> {
    input: &'d mut dyn BufRead,
    /// The sum and the number of the bytes so far.
    pub(super) checksum: Checksum,
    pub(super) offset: u64,
    /// The reason why the input gave no more bytes.
    pub(super) failure: Option<io::Error>,
}

impl<'d> Source<'d> {
    pub(super) fn file(input: &'d mut dyn BufRead) -> Self {
        Self::File(FileSource { input, checksum: CHECKSUM.digest(), offset: 0, failure: None })
    }

    pub(super) fn take(&mut self, length: usize) -> Result<Cow<'d, [u8]>, Invalid> {
        match self {
            Self::Payload(cursor) => cursor.take(length).map(Cow::Borrowed),
            Self::File(file) => {
                let mut bytes = Vec::new();
                file.pass(length, |part| bytes.extend_from_slice(part)).map(|()| bytes.into())
            }
        }
    }

    pub(super) fn skip(&mut self, length: usize) -> Result<(), Invalid> {
        match self {
            Self::Payload(cursor) => cursor.take(length).map(drop),
            Self::File(file) => file.pass(length, |_| {}),
        }
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], Invalid> {
        match self {
            Self::Payload(cursor) => cursor.array(),
            Self::File(file) => {
                let mut array = [0; N];
                let mut places = array.iter_mut();
                file.pass(N, |part| part.iter().zip(&mut places).for_each(|(byte, place)| *place = *byte))?;
                Ok(array)
            }
        }
    }

    pub(super) fn byte(&mut self) -> Result<u8, Invalid> {
        self.array().map(u8::from_le_bytes)
    }
}

impl FileSource<'_> {
    /// Gives the next bytes to `each`, in parts.
    fn pass(&mut self, mut length: usize, mut each: impl FnMut(&[u8])) -> Result<(), Invalid> {
        while length > 0 {
            let part = match self.input.fill_buf() {
                Ok([]) => Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(bytes) => Ok(bytes.get(..length).unwrap_or(bytes)),
                Err(error) => Err(error),
            };
            let part = part.map_err(|error| {
                self.failure = Some(error);
                Invalid::Value
            })?;
            self.checksum.update(part);
            each(part);
            let taken = part.len();
            self.input.consume(taken);
            self.offset += taken as u64;
            length -= taken;
        }
        Ok(())
    }
}
