//! A file with the changes of the cluster that clients ask this node for.

use std::fs::{File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use slipring_client::output::note;
use slipring_tasks::LogLimit;
use tracing_subscriber::fmt::MakeWriter;

/// The size from which on a new file begins. The last one is kept.
const BYTES_MAX: u64 = 16 << 20;
/// Only the user of the node may read the names and addresses of its users.
const MODE: u32 = 0o600;

/// Appends lines to `audit.log` in the data directory. Such lines are rare, so each one opens the file.
pub(crate) struct AuditLog(PathBuf);

impl AuditLog {
    pub(crate) fn new(data: &Path) -> Self {
        let path = data.join("audit.log");
        for file in [&path, &path.with_extension("log.1")] {
            if !file.is_symlink() {
                // Earlier releases let others read these files. They may not exist.
                let _ = std::fs::set_permissions(file, Permissions::from_mode(MODE));
            }
        }
        Self(path)
    }

    fn open(&self) -> io::Result<File> {
        if self.0.metadata().is_ok_and(|file| file.len() >= BYTES_MAX) {
            std::fs::rename(&self.0, self.0.with_extension("log.1"))?;
        }
        OpenOptions::new().append(true).create(true).mode(MODE).open(&self.0)
    }
}

impl<'w> MakeWriter<'w> for AuditLog {
    type Writer = Box<dyn Write>;

    fn make_writer(&'w self) -> Self::Writer {
        match self.open() {
            Ok(file) => Box::new(file),
            Err(error) => {
                // This code runs within the log, so it cannot write to it.
                static LIMIT: LogLimit = LogLimit::new();
                if LIMIT.admit().is_some() {
                    note!(
                        "slipring: cannot write {}: {error}; only this log has the change",
                        self.0.display()
                    );
                }
                Box::new(io::sink())
            }
        }
    }
}
