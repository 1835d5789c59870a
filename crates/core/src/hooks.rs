//! The calls that a node makes to the process around it.

use slipring_model::{ClusterId, Error};
use slipring_storage::DataDir;

use crate::settings::Settings;

/// What a process can do at the steps of its node. By default, messages go to the log.
pub trait Hooks: Send + Sync + 'static {
    /// Tells the operator something that needs attention.
    fn note(&self, text: &str) {
        tracing::warn!("{text}");
    }

    /// Locks the data directory, and migrates it if it has an earlier format.
    ///
    /// # Errors
    /// Those of [`DataDir::claim_with`], and of the disk key.
    fn claim(&self, settings: &Settings) -> anyhow::Result<DataDir> {
        let disk_key = settings.disk_key()?;
        #[cfg(feature = "old-formats")]
        let directory = slipring_migrate::claim(&settings.data, disk_key.as_ref(), &mut |_| {})?;
        #[cfg(not(feature = "old-formats"))]
        let directory = DataDir::claim_with(&settings.data, disk_key.as_ref())?;
        Ok(directory)
    }

    /// The node begins to look for other nodes. `cluster` is the one to which its data directory belongs.
    fn searching(&self, _settings: &Settings, _cluster: Option<ClusterId>) {}

    /// The node has read its configuration file again.
    ///
    /// # Errors
    /// The process refuses the new settings, so that the node keeps the old ones.
    fn reloaded(&self, _settings: &Settings) -> anyhow::Result<()> {
        Ok(())
    }

    /// The node begins to hand over its data, because of `leave_on_stop`.
    fn leaving(&self) {}

    /// The node has left its cluster, or stays a member for this reason.
    fn left(&self, result: &Result<(), Error>) {
        if let Err(error) = result {
            self.note(&error.message);
        }
    }

    /// The node begins to close its ports.
    fn stopping(&self) {}
}

/// The hooks of a node inside a program.
pub(crate) struct Embedded;

impl Hooks for Embedded {}
