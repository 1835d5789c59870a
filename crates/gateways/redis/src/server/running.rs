//! The long scripts of this process, for `SCRIPT KILL` and `FUNCTION KILL`.
//!
//! Invariant: a kill and the end of a script both remove its entry, under one lock. So a script that counts as killed has no effect.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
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

/// The part of a request that outlasts its runs. A transaction across shards runs it again after a conflict, and a kill must still hold.
#[derive(Clone, Default)]
pub(crate) struct KillSwitch(OnceLock<Arc<LongScript>>);

/// One run of a script. A short one touches no shared state.
pub(crate) struct Running<'r> {
    switch: &'r KillSwitch,
    first_tick: Option<Instant>,
    is_registered: bool,
}

impl<'r> Running<'r> {
    pub(crate) fn new(switch: &'r KillSwitch) -> Self {
        Self { switch, first_tick: None, is_registered: false }
    }

    /// Fails once the script is killed.
    pub(crate) fn tick(&mut self, owner: impl FnOnce() -> Owner) -> Result<(), Error> {
        self.check()?;
        if !self.is_registered && self.first_tick.get_or_insert_with(Instant::now).elapsed() >= LONG_AFTER {
            let long = self
                .switch
                .0
                .get_or_init(|| Arc::new(LongScript { owner: owner(), is_killed: AtomicBool::new(false) }));
            LONG_SCRIPTS.lock().push(Arc::clone(long));
            self.is_registered = true;
        }
        Ok(())
    }

    /// Fails if the script was killed. No later kill finds it.
    pub(crate) fn end(&self) -> Result<(), Error> {
        self.unregister();
        self.check()
    }

    /// Whether the script has run for so long that it can be killed.
    pub(crate) fn is_long(&self) -> bool {
        self.is_registered
    }

    fn unregister(&self) {
        if let Some(own) = self.switch.0.get().filter(|_| self.is_registered) {
            LONG_SCRIPTS.lock().retain(|long| !Arc::ptr_eq(long, own));
        }
    }

    fn check(&self) -> Result<(), Error> {
        let Some(long) = self.switch.0.get().filter(|long| long.is_killed.load(Ordering::Relaxed)) else {
            return Ok(());
        };
        let command = if long.owner.is_function { "FUNCTION" } else { "SCRIPT" };
        Err(Error::new(
            ErrorKind::Invalid,
            format!("the script was killed by {command} KILL; nothing was done"),
        ))
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.unregister();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn killed_script_stays_killed_in_a_later_run() {
        let node = NodeId([7; 32]);
        let owner = || Owner { node, is_function: false, permissions: None, database: 0 };
        let switch = KillSwitch::default();
        let mut first = Running::new(&switch);
        first.tick(owner).unwrap();
        tokio::time::advance(LONG_AFTER).await;
        first.tick(owner).unwrap();
        assert!(Kill { is_function: false, permissions: None, database: 0 }.apply(node));
        assert!(first.tick(owner).is_err());
        drop(first);

        let mut second = Running::new(&switch);
        assert!(second.tick(owner).is_err() && second.end().is_err());
    }
}
