//! The file of an export.
//!
//! Invariant: a file has its name only when it is written to its end and on the disk. It replaces only an earlier export, and only
//! if it lacks nothing.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};

/// The bytes that tell an export from another file. They include the longest key with all its escapes.
const BEGINNING_BYTES: u64 = 64 << 10;
/// The headers of the RDB files that an export writes.
const RDB_HEADERS: [&[u8]; 2] = [b"REDIS0010", b"VALKEY080"];
/// Begins the field in which Redis and Valkey name their version, right after the header. An export has no such field.
const RDB_AUX: u8 = 0xfa;
/// The links to the open files of a process. Their owner has chosen how they are written.
const DESCRIPTORS: [&str; 4] = ["/dev/stdout", "/dev/stderr", "/dev/fd", "/proc"];

/// An open file. Without [`Destination::finish`], a regular one vanishes.
pub(crate) struct Destination {
    pub(crate) file: File,
    /// Absent for a pipe or a device.
    staged: Option<Staged>,
}

struct Staged {
    partial: PathBuf,
    path: PathBuf,
}

impl Destination {
    /// Only the owner may read a new file.
    pub(crate) fn open(path: &Path) -> anyhow::Result<Self> {
        let is_descriptor = DESCRIPTORS.iter().any(|folder| path.starts_with(folder));
        if is_descriptor || path.metadata().is_ok_and(|metadata| !metadata.is_file()) {
            return Ok(Self { file: OpenOptions::new().append(true).open(path)?, staged: None });
        }
        let path = if path.is_symlink() { path.canonicalize()? } else { path.to_owned() };
        has_earlier_export(&path)?;
        let partial = path.with_added_extension("partial");
        // An export that was killed has left it, or one that still runs holds its lock.
        if partial.is_file() && matches!(File::open(&partial)?.try_lock(), Err(TryLockError::WouldBlock)) {
            bail!("another export is writing it; wait for its end, or choose another name");
        }
        let _ = std::fs::remove_file(&partial);
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&partial)?;
        // Not every file system has locks.
        let _ = file.try_lock();
        Ok(Self { file, staged: Some(Staged { partial, path }) })
    }

    /// Gives the file its name. Returns `false` if an earlier export stays, because this one is not complete.
    pub(crate) fn finish(mut self, is_complete: bool) -> anyhow::Result<bool> {
        let Some(Staged { partial, path }) = &self.staged else { return Ok(true) };
        // A server may have saved its snapshot there meanwhile.
        if has_earlier_export(path)? && !is_complete {
            return Ok(false);
        }
        self.file.sync_all()?;
        std::fs::rename(partial, path)?;
        let folder = path.parent().filter(|folder| *folder != Path::new("")).unwrap_or(Path::new("."));
        // A folder may allow new files without being readable.
        if let Ok(folder) = File::open(folder) {
            folder.sync_all()?;
        }
        self.staged = None;
        Ok(true)
    }
}

impl Drop for Destination {
    fn drop(&mut self) {
        if let Some(Staged { partial, .. }) = &self.staged {
            let _ = std::fs::remove_file(partial);
        }
    }
}

/// Fails if the path has any other content.
fn has_earlier_export(path: &Path) -> anyhow::Result<bool> {
    let mut beginning = Vec::new();
    match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        file => file?.take(BEGINNING_BYTES).read_to_end(&mut beginning)?,
    };
    ensure!(
        beginning.is_empty() || is_export(&beginning),
        "the file exists, and no export has written it; choose another name, or remove it first"
    );
    Ok(!beginning.is_empty())
}

fn is_export(beginning: &[u8]) -> bool {
    if let Some(rest) = RDB_HEADERS.iter().find_map(|header| beginning.strip_prefix(*header)) {
        return rest.first() != Some(&RDB_AUX);
    }
    // An export writes no spaces, keeps the order of its fields, and always names the type.
    let line = beginning.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let line = String::from_utf8_lossy(line);
    let Some((head, _)) = line.split_once(r#"","value":"#) else { return false };
    let has_key = head.starts_with(r#"{"key":"#) || head.starts_with(r#"{"database":"#);
    head == r#"{"type":"function"# || has_key && head.contains(r#","type":""#)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    const LINE: &[u8] = br#"{"key":"a","type":"string","value":"1"}"#;

    #[test]
    fn export_is_told_from_other_files() {
        for own in [
            LINE,
            br#"{"database":3,"key":{"base64":"/w=="},"type":"list","value":["1"]}"#,
            br##"{"type":"function","value":"#!lua"}"##,
            b"REDIS0010\xfe\x00",
            b"VALKEY080\xff",
        ] {
            assert!(is_export(own), "{}", own.escape_ascii());
        }
        for foreign in [
            &b"REDIS0010\xfa\x09redis-ver"[..],
            b"REDIS0006\xfe\x00",
            br#"{"key": "a", "type": "string", "value": "1"}"#,
            br#"{"key":"a","value":"1"}"#,
            b"notes",
        ] {
            assert!(!is_export(foreign), "{}", foreign.escape_ascii());
        }
    }

    #[test]
    fn only_a_complete_export_replaces_an_earlier_one() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("keys.json");
        let link = folder.path().join("link.json");
        std::fs::write(&path, LINE).unwrap();
        std::os::unix::fs::symlink(&path, &link).unwrap();
        for is_complete in [false, true] {
            let mut destination = Destination::open(&link).unwrap();
            destination.file.write_all(b"new").unwrap();
            assert!(Destination::open(&path).is_err(), "two exports share a file");
            assert_eq!(std::fs::read(&path).unwrap(), LINE);
            assert_eq!(destination.finish(is_complete).unwrap(), is_complete);
            assert_eq!(folder.path().read_dir().unwrap().count(), 2);
        }
        assert!(link.is_symlink() && std::fs::read(&path).unwrap() == b"new");
    }
}
