//! Shards as files in a folder: `GROUP/BUCKET-STREAM-INDEX-TAG`.
//!
//! In a sealed data directory, each file has a key of its own for AES-256-CTR. That keeps sizes and offsets, and the hashes in the
//! sealed records find every change. No byte of a file is ever written with another value, so no key stream is used twice.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use aws_lc_rs::cipher::{AES_256, EncryptingKey, EncryptionContext, UnboundCipherKey};
use bytes::Bytes;
use parking_lot::Mutex;
use rustix::io::Errno;
use slipring_catalog::ExtentId;
use slipring_model::BucketId;
use slipring_node::security::Secret;

use crate::files::{FileId, ShardFiles};
use crate::metrics::Incident;
use crate::mount;

const BLOCK_BYTES: u64 = 16;

/// The folder `blobs` of a data directory. The first shard creates it.
pub struct Folder {
    directory: PathBuf,
    key: Option<Secret>,
    /// Whether the name of each group's folder is known to be on the disk.
    synced: Mutex<[bool; 256]>,
    is_mount_noted: AtomicBool,
}

impl Folder {
    /// The folder in a data directory. With a key, its files are encrypted.
    #[must_use]
    pub fn within(directory: &Path, key: Option<Secret>) -> Self {
        Self {
            directory: directory.to_owned(),
            key,
            synced: Mutex::new([false; 256]),
            is_mount_noted: AtomicBool::new(false),
        }
    }

    fn root(&self) -> PathBuf {
        self.directory.join("blobs")
    }

    /// The folder of a group stays after its last file, so only a new disk has none.
    fn has_groups(&self) -> io::Result<bool> {
        let root = self.root();
        let entries = match std::fs::read_dir(&root) {
            Ok(entries) => entries,
            Err(error) if error.kind() == ErrorKind::NotFound && !root.is_symlink() => return Ok(false),
            Err(error) => return Err(io::Error::other(format!("cannot open {}: {error}", root.display()))),
        };
        for entry in entries {
            let is_group = |name: &str| name.len() == 2 && u8::from_str_radix(name, 16).is_ok();
            if entry?.file_name().to_str().is_some_and(is_group) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn note_mount(&self) {
        if !self.is_mount_noted.swap(true, Ordering::Relaxed)
            && let Err(error) = mount::remember(&self.directory, &self.root())
        {
            self.is_mount_noted.store(false, Ordering::Relaxed);
            Incident::BackgroundTask.note(format_args!("note of the mount point: {error}"));
        }
    }

    fn group(&self, group: u8) -> PathBuf {
        self.directory.join(format!("blobs/{group:02x}"))
    }

    fn path(&self, file: FileId) -> PathBuf {
        self.group(file.group()).join(name_of(file))
    }

    /// Encrypts or decrypts the bytes at an offset.
    fn cipher(key: &Secret, file: FileId, offset: u64, bytes: &[u8]) -> io::Result<Bytes> {
        let skipped = (offset % BLOCK_BYTES) as usize;
        let mut buffer = [&vec![0; skipped], bytes].concat();
        let counter = EncryptionContext::Iv128(u128::from(offset / BLOCK_BYTES).to_be_bytes().into());
        UnboundCipherKey::new(&AES_256, &key.derive(&name_of(file)).0)
            .and_then(EncryptingKey::ctr)
            .and_then(|key| key.less_safe_encrypt(&mut buffer, counter))
            .map_err(|_| io::Error::other("the cipher has failed"))?;
        Ok(Bytes::from(buffer).slice(skipped..))
    }
}

impl ShardFiles for Folder {
    fn write(&self, file: FileId, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let open = || {
            OpenOptions::new()
                .write(true)
                .create(offset == 0)
                .truncate(false)
                .mode(0o600)
                .open(self.path(file))
        };
        let opened = match open() {
            Err(error) if error.kind() == ErrorKind::NotFound && offset == 0 => {
                DirBuilder::new().recursive(true).mode(0o700).create(self.group(file.group()))?;
                self.synced.lock().fill(false);
                self.note_mount();
                open()?
            }
            opened => opened?,
        };
        match &self.key {
            Some(key) => opened.write_all_at(&Self::cipher(key, file, offset, bytes)?, offset),
            None => opened.write_all_at(bytes, offset),
        }
    }

    fn sync(&self, file: FileId) -> io::Result<()> {
        let (sync, group) = (|path: &Path| File::open(path)?.sync_all(), usize::from(file.group()));
        sync(&self.path(file))?;
        sync(&self.group(file.group()))?;
        if self.synced.lock().get(group) != Some(&true) {
            sync(&self.root())?;
            sync(&self.directory)?;
            self.synced.lock().iter_mut().skip(group).take(1).for_each(|is_synced| *is_synced = true);
        }
        Ok(())
    }

    fn read(&self, file: FileId, offset: u64, bytes: usize, buffer: &mut Vec<u8>) -> io::Result<()> {
        let mut opened = File::open(self.path(file))?;
        opened.seek(SeekFrom::Start(offset))?;
        opened.take(bytes as u64).read_to_end(buffer)?;
        if let Some(key) = &self.key {
            let plain = Self::cipher(key, file, offset, buffer)?;
            buffer.copy_from_slice(&plain);
        }
        Ok(())
    }

    fn size(&self, file: FileId) -> io::Result<u64> {
        Ok(self.path(file).metadata()?.len())
    }

    fn remove(&self, file: FileId) -> io::Result<()> {
        std::fs::remove_file(self.path(file))
    }

    fn list(&self, group: u8) -> io::Result<Vec<(FileId, u64)>> {
        let entries = match std::fs::read_dir(self.group(group)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut files = Vec::new();
        for entry in entries {
            let entry = entry?;
            // Files of other programs stay, and a file may go during the list.
            let file = entry.file_name().to_str().and_then(file_of).filter(|file| file.group() == group);
            files.extend(file.zip(entry.metadata().ok().map(|found| found.len())));
        }
        Ok(files)
    }

    fn free(&self) -> u64 {
        // The folder may be a link to another disk.
        let told = rustix::fs::statvfs(self.root()).or_else(|_| rustix::fs::statvfs(&self.directory));
        told.map_or(u64::MAX, |told| told.f_bavail.saturating_mul(told.f_frsize))
    }

    fn is_blank(&self) -> io::Result<bool> {
        if self.has_groups()? {
            self.note_mount();
            return Ok(false);
        }
        self.is_mount_noted.store(false, Ordering::Relaxed);
        mount::check(&self.directory).map(|()| true)
    }

    fn check_writable(&self) -> io::Result<()> {
        match rustix::fs::access(self.root(), rustix::fs::Access::WRITE_OK) {
            Err(error @ (Errno::ROFS | Errno::ACCESS | Errno::PERM)) => Err(error.into()),
            _ => Ok(()),
        }
    }
}

fn name_of(FileId { bucket, extent, tag }: FileId) -> String {
    format!("{}-{}-{}-{tag:016x}", bucket.0, extent.stream, extent.index)
}

fn file_of(name: &str) -> Option<FileId> {
    let [bucket, stream, index, tag] = name.split('-').collect::<Vec<_>>().try_into().ok()?;
    let extent = ExtentId { stream: stream.parse().ok()?, index: index.parse().ok()? };
    let file =
        FileId { bucket: BucketId(bucket.parse().ok()?), extent, tag: u64::from_str_radix(tag, 16).ok()? };
    (name_of(file) == name).then_some(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_range_reads_back_and_a_key_hides_it() {
        let file = FileId { bucket: BucketId(2), extent: ExtentId::default(), tag: 0x1234 };
        let text = b"a secret of some length, written in two steps";
        for key in [None, Some(Secret([7; 32]))] {
            let directory = tempfile::tempdir().expect("a folder");
            let folder = Folder::within(directory.path(), key.clone());
            assert_eq!(folder.write(file, 21, text).map_err(|error| error.kind()), Err(ErrorKind::NotFound));
            folder
                .write(file, 0, &text[..21])
                .and_then(|()| folder.write(file, 21, &text[21..]))
                .expect("written");
            folder.sync(file).expect("synced");
            for start in 0..text.len() {
                let mut read = Vec::new();
                folder.read(file, start as u64, 99, &mut read).expect("read");
                assert_eq!(read, text[start..]);
            }
            assert_eq!(std::fs::read(folder.path(file)).expect("a file") == text, key.is_none());
            std::fs::write(folder.group(0x34).join("notes.txt"), "").expect("a stranger");
            assert_eq!(folder.list(0x34).expect("a list"), [(file, text.len() as u64)]);
        }
    }
}
