//! Locks by name. A lock exists only while tasks hold it or wait for it, and they get it in the order of their arrival.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Mutex as Gate, OwnedMutexGuard};

/// Each lock, and the number of its passes.
#[derive(Default)]
pub(crate) struct Gates(Mutex<BTreeMap<String, (Arc<Gate<()>>, usize)>>);

/// The place of one task at a lock. Dropping it lets the next task in.
pub(crate) struct Pass<'g> {
    gates: &'g Gates,
    name: &'g str,
    held: Option<OwnedMutexGuard<()>>,
}

impl Gates {
    /// Waits for the lock with this name.
    pub(crate) async fn enter<'g>(&'g self, name: &'g str) -> Pass<'g> {
        let gate = {
            let mut gates = self.0.lock();
            let (gate, passes) = gates.entry(name.to_owned()).or_default();
            *passes += 1;
            Arc::clone(gate)
        };
        // The pass exists during the wait, so that a task that gives up leaves no entry.
        let mut pass = Pass { gates: self, name, held: None };
        pass.held.replace(gate.lock_owned().await);
        pass
    }
}

impl Drop for Pass<'_> {
    fn drop(&mut self) {
        let mut gates = self.gates.0.lock();
        let Some((_, passes)) = gates.get_mut(self.name) else { return };
        *passes -= 1;
        if *passes == 0 {
            gates.remove(self.name);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn gate_admits_one_task_and_leaves_no_entry() {
        let gates = Gates::default();
        let passes = (gates.enter("a").await, gates.enter("b").await);
        assert!(tokio::time::timeout(Duration::from_secs(1), gates.enter("a")).await.is_err());
        drop(passes);
        assert!(gates.0.lock().is_empty());
    }
}
