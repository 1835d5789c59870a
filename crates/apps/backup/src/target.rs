//! The place of backups: files with names, which are written whole or not at all.

mod folder;
#[cfg(any(test, feature = "fuzzing"))]
mod memory;
pub(crate) mod s3;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::error::Error;
use crate::watchdog::Pulse;
use folder::Folder;
use s3::S3;

/// A folder, or a prefix in a bucket of S3.
#[derive(Clone)]
pub struct Target {
    address: String,
    store: Arc<dyn Store>,
    pulse: Option<Pulse>,
}

/// A name is a path with `/`. Requests may overlap.
trait Store: Send + Sync {
    fn put(&self, name: &str, bytes: &[u8]) -> Result<(), String>;
    /// `None` if the file is missing. Fails, or returns a longer beginning, if the file has more than `bytes_max`.
    fn get(&self, name: &str, bytes_max: u64) -> Result<Option<Vec<u8>>, String>;
    /// The sizes of the files in a folder, by their names within it.
    fn list(&self, folder: &str) -> Result<BTreeMap<String, u64>, String>;
    /// A missing file is no error.
    fn delete(&self, name: &str) -> Result<(), String>;
    /// As [`Target::notice`].
    fn notice(&self) -> Option<String> {
        None
    }
}

impl Target {
    /// The target at a path, or at `s3://BUCKET/PREFIX`. `patience` is the time limit of each request to S3.
    ///
    /// # Errors
    /// The address is invalid, or the environment has no access key.
    pub fn at(address: &str, patience: Duration) -> Result<Self, Error> {
        let refused = |problem| Error::Refused(format!("the target {address} {problem}"));
        match address.split_once("://") {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("s3") => {
                let rest = rest.trim_end_matches('/');
                Ok(Self {
                    address: format!("s3://{rest}"),
                    store: Arc::new(S3::at(rest, patience).map_err(refused)?),
                    pulse: None,
                })
            }
            Some(_) => Err(refused("must be a folder, or s3://BUCKET/PREFIX".to_owned())),
            None => Self::folder(address.as_ref()),
        }
    }

    pub(crate) fn folder(path: &std::path::Path) -> Result<Self, Error> {
        let path = std::path::absolute(path)
            .map_err(|error| Error::Refused(format!("the target is no path: {error}")))?;
        let path: std::path::PathBuf = path.components().collect();
        Ok(Self { address: path.display().to_string(), store: Arc::new(Folder(path)), pulse: None })
    }

    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn in_memory() -> Self {
        Self::in_memory_with(|_, _| Ok(()))
    }

    /// `before` gets the verb and the name of each request, and may delay it or let it fail.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn in_memory_with(
        before: impl Fn(&str, &str) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        let store = Arc::new(memory::Memory { files: Default::default(), before });
        Self { address: "memory".to_owned(), store, pulse: None }
    }

    /// The same target, on which each request counts as progress. After the work was given up, no request begins.
    pub(crate) fn watched(self, pulse: Pulse) -> Self {
        Self { pulse: Some(pulse), ..self }
    }

    /// The address, with an absolute path.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// A sentence that names the identity in use, if other credentials or settings of AWS were passed over for it.
    #[must_use]
    pub fn notice(&self) -> Option<String> {
        self.store.notice()
    }

    /// Checks that a folder exists. A prefix in S3 has no existence of its own, and each request checks its bucket.
    ///
    /// # Errors
    /// The folder is missing.
    pub fn check_exists(&self) -> Result<(), Error> {
        let path = std::path::Path::new(&self.address);
        if path.is_absolute() && !path.is_dir() {
            return Err(Error::Refused(format!(
                "the folder {} is missing; check the path, and that its volume is mounted",
                self.address
            )));
        }
        Ok(())
    }

    pub(crate) fn put(&self, name: &str, bytes: &[u8]) -> Result<(), Error> {
        self.store()?.put(name, bytes).map_err(|cause| self.failed("write", name, &cause))
    }

    pub(crate) fn get(&self, name: &str, bytes_max: u64) -> Result<Vec<u8>, Error> {
        match self.store()?.get(name, bytes_max).map_err(|cause| self.failed("read", name, &cause))? {
            None => Err(self.damaged(name, "is missing")),
            Some(bytes) if bytes.len() as u64 > bytes_max => {
                Err(self.damaged(name, "is longer than it was written"))
            }
            Some(bytes) => Ok(bytes),
        }
    }

    /// Whether an empty file exists.
    pub(crate) fn has(&self, name: &str) -> Result<bool, Error> {
        Ok(self.store()?.get(name, 0).map_err(|cause| self.failed("read", name, &cause))?.is_some())
    }

    pub(crate) fn list(&self, folder: &str) -> Result<BTreeMap<String, u64>, Error> {
        self.store()?.list(folder).map_err(|cause| self.failed("list", folder, &cause))
    }

    pub(crate) fn delete(&self, name: &str) -> Result<(), Error> {
        self.store()?.delete(name).map_err(|cause| self.failed("delete", name, &cause))
    }

    pub(crate) fn damaged(&self, name: &str, problem: impl Into<String>) -> Error {
        Error::Damaged { place: format!("{}/{name}", self.address), problem: problem.into() }
    }

    fn store(&self) -> Result<&dyn Store, Error> {
        self.pulse.iter().try_for_each(Pulse::beat).map(|()| &*self.store)
    }

    fn failed(&self, verb: &str, name: &str, cause: &str) -> Error {
        Error::Target(format!("cannot {verb} {}/{name}: {cause}", self.address))
    }
}
