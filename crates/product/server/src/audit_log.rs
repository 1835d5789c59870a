//! A file with the changes of the cluster that clients ask this node for.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::PathBuf;

use tracing_subscriber::fmt::MakeWriter;

/// The size from which on a new file begins. The last one is kept.
const BYTES_MAX: u64 = 16 << 20;

/// Appends lines to `audit.log` in the data directory. Such lines are rare, so each one opens the file.
pub(crate) struct AuditLog(PathBuf);

impl AuditLog {
    pub(crate) fn new(data: PathBuf) -> Self {
        Self(data.join("audit.log"))
    }

    fn open(&self) -> io::Result<File> {
        if self.0.metadata().is_ok_and(|file| file.len() >= BYTES_MAX) {
            std::fs::rename(&self.0, self.0.with_extension("log.1"))?;
        }
        OpenOptions::new().append(true).create(true).open(&self.0)
    }
}

impl<'w> MakeWriter<'w> for AuditLog {
    type Writer = Box<dyn Write>;

    fn make_writer(&'w self) -> Self::Writer {
        match self.open() {
            Ok(file) => Box::new(file),
            // The same line is in the ordinary log.
            Err(_) => Box::new(io::sink()),
        }
    }
}
