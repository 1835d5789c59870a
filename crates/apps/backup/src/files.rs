//! The files with records: compressed, encrypted if there is a key, and named by the hash of their bytes.

use std::collections::BTreeMap;
use std::io::{Read, Write};

use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::key::{Key, sha256};
use crate::target::{Listed, Target};
use crate::transfers::{Downloads, READ_AHEAD_BYTES, Uploads};

/// The size of the content at which a file ends.
pub(crate) const FILE_BYTES: usize = 4 * 1024 * 1024;
/// Its last item may be the largest cell.
const FILE_BYTES_MAX: u64 = slipring_model::limits::CELL_FRAME_BYTES_MAX as u64;
/// The digits of SHA-256 that name a file.
const NAME_DIGITS: usize = 32;

/// One file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct FileName {
    pub(crate) hash: String,
    pub(crate) bytes: u64,
}

/// The files of a full backup and its increments.
#[derive(Clone, Copy)]
pub(crate) struct Files<'f> {
    pub(crate) target: &'f Target,
    pub(crate) key: Option<&'f Key>,
    /// The id of the backup that has begun them.
    pub(crate) chain: &'f str,
    pub(crate) file_bytes: usize,
    /// With these, a write returns before its file is stored.
    pub(crate) uploads: Option<&'f Uploads>,
}

/// Writes items to files.
#[derive(Default)]
pub(crate) struct Writer {
    content: Vec<u8>,
    pub(crate) written: Vec<FileName>,
}

/// Reads the items of some files, with one file unpacked in memory.
pub(crate) struct Reader<'f> {
    files: Files<'f>,
    rest: std::slice::Iter<'f, FileName>,
    downloads: Downloads<'f>,
    /// The path of the present file, its content, and the place of the next item.
    open: (String, Vec<u8>, usize),
}

pub(crate) fn folder_of(chain: &str) -> String {
    format!("data/{chain}")
}

impl<'f> Files<'f> {
    pub(crate) fn reader(self, names: &'f [FileName]) -> Reader<'f> {
        self.reader_within(names, READ_AHEAD_BYTES)
    }

    /// As [`Self::reader`], with a limit for the bytes that it reads before their use.
    pub(crate) fn reader_within(self, names: &'f [FileName], ahead_bytes: u64) -> Reader<'f> {
        let mut downloads = Downloads::new(self, ahead_bytes);
        downloads.expect(names);
        Reader { files: self, rest: names.iter(), downloads, open: Default::default() }
    }

    /// Turns work on the stored bytes of these files into a call that borrows nothing, for another thread.
    pub(crate) fn detached<R, W: FnOnce(Files<'_>) -> R>(self, work: W) -> impl FnOnce() -> R + use<R, W> {
        let target = self.target.clone();
        let chain = self.chain.to_owned();
        let file_bytes = self.file_bytes;
        move || work(Files { target: &target, key: None, chain: &chain, file_bytes, uploads: None })
    }

    /// Checks that the target lists each file with its size. Reads none.
    pub(crate) fn check_listed<'n>(self, mut names: impl Iterator<Item = &'n FileName>) -> Result<(), Error> {
        let listed = self.listed()?;
        names.try_for_each(|name| self.check_in(&listed, name))
    }

    /// The files in the target, by their hashes.
    pub(crate) fn listed(self) -> Result<BTreeMap<String, Listed>, Error> {
        self.target.list(&folder_of(self.chain))
    }

    pub(crate) fn check_in(self, listed: &BTreeMap<String, Listed>, name: &FileName) -> Result<(), Error> {
        match listed.get(&name.hash) {
            None => Err(self.target.damaged(&self.path(name), "is missing")),
            Some(file) => self.check_size(name, file.bytes),
        }
    }

    pub(crate) fn write(self, content: &[u8]) -> Result<FileName, Error> {
        self.write_with(content, Compression::fast())
    }

    pub(crate) fn write_with(self, content: &[u8], level: Compression) -> Result<FileName, Error> {
        let mut encoder = GzEncoder::new(Vec::new(), level);
        let packed =
            encoder.write_all(content).and_then(|()| encoder.finish()).expect("memory takes any bytes");
        let stored = match self.key {
            Some(key) => key.seal(packed, &[]),
            None => packed,
        };
        let name = FileName { hash: hash(&stored), bytes: stored.len() as u64 };
        match self.uploads {
            Some(uploads) => uploads.begin(self, &name, stored.into())?,
            None => self.store(&name, stored.into())?,
        }
        Ok(name)
    }

    fn store(self, name: &FileName, stored: Bytes) -> Result<(), Error> {
        match self.target.put_shared(&self.path(name), stored) {
            // Equal content has one name, and a target may forbid the replacement of files.
            Err(error) if self.stored(name).is_err() => Err(error),
            _ => Ok(()),
        }
    }

    /// Writes a file, and reads it back.
    pub(crate) fn store_and_compare(self, name: &FileName, stored: Bytes) -> Result<(), Error> {
        self.store(name, stored.clone())?;
        match self.fetch(name)? == stored {
            true => Ok(()),
            false => Err(self.target.damaged(&self.path(name), "has a wrong checksum")),
        }
    }

    pub(crate) fn read(self, name: &FileName) -> Result<Vec<u8>, Error> {
        self.unpack(name, self.fetch(name)?)
    }

    /// The content of a file that was fetched, after a check of its sum.
    pub(crate) fn unpack(self, name: &FileName, stored: Vec<u8>) -> Result<Vec<u8>, Error> {
        self.check_sum(name, &sha256(&stored))?;
        let path = self.path(name);
        let damaged = |problem| self.target.damaged(&path, problem);
        let packed = match self.key {
            Some(key) => key.open(&stored, &[]).ok_or_else(|| damaged("was not encrypted with this key"))?,
            None => stored,
        };
        let mut content = Vec::new();
        match GzDecoder::new(&packed[..]).take(FILE_BYTES_MAX).read_to_end(&mut content) {
            Ok(length) if (length as u64) < FILE_BYTES_MAX => Ok(content),
            _ => Err(damaged("cannot be decompressed")),
        }
    }

    /// The bytes of a file as the target has them, after a check of their sum.
    pub(crate) fn stored(self, name: &FileName) -> Result<Vec<u8>, Error> {
        let stored = self.fetch(name)?;
        self.check_sum(name, &sha256(&stored)).map(|()| stored)
    }

    /// The bytes of a file, for a caller that checks their sum.
    pub(crate) fn fetch(self, name: &FileName) -> Result<Vec<u8>, Error> {
        let stored = self.target.get(&self.path(name), name.bytes.min(FILE_BYTES_MAX))?;
        self.check_size(name, stored.len() as u64).map(|()| stored)
    }

    /// Checks that the target serves a file, without reading all of it.
    pub(crate) fn check_served(self, name: &FileName) -> Result<(), Error> {
        let path = self.path(name);
        if self.target.has(&path)? { Ok(()) } else { Err(self.target.damaged(&path, "is missing")) }
    }

    /// Checks that the content of a file consists of items of one type.
    pub(crate) fn check_items<T: DeserializeOwned>(
        self,
        name: &FileName,
        content: Vec<u8>,
    ) -> Result<(), Error> {
        let mut reader = Reader { open: (self.path(name), content, 0), ..self.reader(&[]) };
        while reader.next::<T>()?.is_some() {}
        Ok(())
    }

    pub(crate) fn check_sum(self, name: &FileName, sha256: &str) -> Result<(), Error> {
        match sha256.get(..NAME_DIGITS) == Some(&name.hash) {
            true => Ok(()),
            false => Err(self.target.damaged(&self.path(name), "has a wrong checksum")),
        }
    }

    fn check_size(self, name: &FileName, bytes: u64) -> Result<(), Error> {
        let problem = || format!("has {bytes} bytes, and was written with {}", name.bytes);
        (bytes == name.bytes).then_some(()).ok_or_else(|| self.target.damaged(&self.path(name), problem()))
    }

    fn path(self, name: &FileName) -> String {
        format!("{}/{}", folder_of(self.chain), name.hash)
    }
}

impl Writer {
    pub(crate) fn add(&mut self, files: Files<'_>, item: &impl Serialize) -> Result<(), Error> {
        postcard::to_extend(item, &mut self.content).expect("items are plain data");
        if self.content.len() >= files.file_bytes { self.flush(files) } else { Ok(()) }
    }

    /// As [`Self::add`], for a caller that writes the files. Returns the content of a file once that is full.
    pub(crate) fn buffer(&mut self, files: Files<'_>, item: &impl Serialize) -> Option<Vec<u8>> {
        postcard::to_extend(item, &mut self.content).expect("items are plain data");
        if self.content.len() >= files.file_bytes { self.take_content() } else { None }
    }

    /// The items that no file has yet. The writer keeps no memory.
    pub(crate) fn take_content(&mut self) -> Option<Vec<u8>> {
        Some(std::mem::take(&mut self.content)).filter(|content| !content.is_empty())
    }

    pub(crate) fn flush(&mut self, files: Files<'_>) -> Result<(), Error> {
        if !self.content.is_empty() {
            self.written.push(files.write(&self.content)?);
            self.content.clear();
        }
        Ok(())
    }
}

impl Reader<'_> {
    /// Begins to fetch the first files, so that several readers wait for the target together.
    pub(crate) fn begin(&mut self) -> Result<(), Error> {
        self.downloads.begin()
    }

    pub(crate) fn next<T: DeserializeOwned>(&mut self) -> Result<Option<T>, Error> {
        while self.open.2 == self.open.1.len() {
            self.open = Default::default();
            let Some(name) = self.rest.next() else { return Ok(None) };
            self.open = (self.files.path(name), self.files.unpack(name, self.downloads.next()?)?, 0);
        }
        let (_, content, at) = &self.open;
        let (item, rest) = postcard::take_from_bytes(content.split_at(*at).1)
            .map_err(|_| self.damaged("has an invalid record"))?;
        self.open.2 = content.len() - rest.len();
        Ok(Some(item))
    }

    /// A fault of the present file.
    pub(crate) fn damaged(&self, problem: &str) -> Error {
        self.files.target.damaged(&self.open.0, problem)
    }
}

pub(crate) fn hash(stored: &[u8]) -> String {
    sha256(stored).split_at(NAME_DIGITS).0.to_owned()
}
