//! The long scripts of this process, for `SCRIPT KILL` and `FUNCTION KILL`.
//!
//! Invariant: a kill and the end of a script both remove its entry, under one lock. So a script that counts as killed has no effect.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use slipring_model::{Error, ErrorKind, NodeId};
use tokio::time::Instant;

/// A shorter script cannot be killed, so a kill spares the ordinary scripts of other shards.
const LONG_AFTER: Duration = Duration::from_millis(100);

/// Each entry has a thread, which bounds their number.
static LONG_SCRIPTS: Mutex<Vec<Arc<LongScript>>> = Mutex::new(Vec::new());

/// The facts by which a kill selects a script.
pub(crate) struct Owner {
    pub(crate) node: NodeId,
    pub(crate) is_function: bool,
    pub(crate) permissions: Option<String>,
    pub(crate) database: u32,
}

struct LongScript {
    owner: Owner,
    is_killed: AtomicBool,
}

/// Selects the scripts to kill.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Kill {
    pub(crate) is_function: bool,
    /// A user with limited permissions kills only the scripts that run with the same ones in its database.
    pub(crate) permissions: Option<String>,
    pub(crate) database: u32,
}

impl Kill {
    /// Returns whether the node ran such a script.
    pub(crate) fn apply(&self, node: NodeId) -> bool {
        let is_selected = |owner: &Owner| {
            let is_own = owner.permissions == self.permissions && owner.database == self.database;
            owner.node == node
                && owner.is_function == self.is_function
                && (self.permissions.is_none() || is_own)
        };
        let mut has_killed = false;
        for long in LONG_SCRIPTS.lock().extract_if(.., |long| is_selected(&long.owner)) {
            long.is_killed.store(true, Ordering::Relaxed);
            has_killed = true;
        }
        has_killed
    }
}

/// One run of a script. A short one touches no shared state.
#[derive(Default)]
pub(crate) struct Running {
    first_tick: Option<Instant>,
    long: Option<Arc<LongScript>>,
}

impl Running {
    /// Fails once the script is killed.
    pub(crate) fn tick(&mut self, owner: impl FnOnce() -> Owner) -> Result<(), Error> {
        if self.long.is_none() && self.first_tick.get_or_insert_with(Instant::now).elapsed() >= LONG_AFTER {
            let long = Arc::new(LongScript { owner: owner(), is_killed: AtomicBool::new(false) });
            LONG_SCRIPTS.lock().push(Arc::clone(&long));
            self.long = Some(long);
        }
        self.check()
    }

    /// Fails if the script was killed. No later kill finds it.
    pub(crate) fn end(&self) -> Result<(), Error> {
        self.unregister();
        self.check()
    }

    /// Whether the script has run for so long that it can be killed.
    pub(crate) fn is_long(&self) -> bool {
        self.long.is_some()
    }

    fn unregister(&self) {
        if let Some(own) = &self.long {
            LONG_SCRIPTS.lock().retain(|long| !Arc::ptr_eq(long, own));
        }
    }

    fn check(&self) -> Result<(), Error> {
        let Some(long) = self.long.as_ref().filter(|long| long.is_killed.load(Ordering::Relaxed)) else {
            return Ok(());
        };
        let command = if long.owner.is_function { "FUNCTION" } else { "SCRIPT" };
        Err(Error::new(
            ErrorKind::Invalid,
            format!("the script was killed by {command} KILL; nothing was done"),
        ))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.unregister();
    }
}
