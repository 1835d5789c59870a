//! Spreads the steps of an import over connections to the cluster, in the order that costs a node least.
//!
//! Invariant: the steps of one key use one connection, and keep their order.

mod window;

use std::collections::HashSet;

use bytes::Bytes;
use slipring_interchange::{Step, StepKind};
use slipring_model::Slot;

use crate::transfer::server::Server;
use window::Window;

/// A node runs one batch of a connection at a time. With several connections, it works while a batch waits for the disk or for
/// other nodes.
const CONNECTIONS_MAX: usize = 4;
/// The limits of the deferred collections.
const DEFERRED_STEPS_MAX: usize = 1000;
const DEFERRED_BYTES_MAX: usize = 512 << 10;

/// The writes to the cluster.
pub(crate) struct Pipeline {
    windows: Vec<Window>,
    /// The bucket of the deferred steps.
    bucket: u32,
    /// Small collections. A node ends a batch at each change between strings and collections, so they wait for each other.
    deferred: Vec<Step>,
    deferred_keys: HashSet<Bytes>,
    deferred_bytes: usize,
}

impl Pipeline {
    /// A pipeline with one connection, for any steps.
    pub(crate) fn new(server: Server) -> Self {
        Self {
            windows: vec![Window::new(server)],
            bucket: 0,
            deferred: Vec::new(),
            deferred_keys: HashSet::new(),
            deferred_bytes: 0,
        }
    }

    /// A pipeline for steps that use only their own key. It has as many connections as the node allows this user.
    pub(crate) fn parallel(server: &Server) -> Self {
        let accepted = (0..CONNECTIONS_MAX).map_while(|_| server.another_if_accepted());
        let windows: Vec<Window> = accepted.map(Window::new).collect();
        let single = Self::new(server.another());
        if windows.is_empty() { single } else { Self { windows, ..single } }
    }

    /// Adds a step. An error may belong to an earlier one.
    pub(crate) fn push(&mut self, bucket: u32, step: Step) -> anyhow::Result<()> {
        let may_overtake = step.kind == StepKind::Replacing && !self.deferred_keys.contains(&step.key);
        let is_full = self.deferred.len() >= DEFERRED_STEPS_MAX || self.deferred_bytes >= DEFERRED_BYTES_MAX;
        if bucket != self.bucket || !may_overtake || is_full {
            self.send_deferred()?;
        }
        self.bucket = bucket;
        if !is_whole_collection(&step) {
            return self.send(step);
        }
        self.deferred_bytes += window::size(&step);
        self.deferred_keys.insert(step.key.clone());
        self.deferred.push(step);
        Ok(())
    }

    /// Waits until the cluster has acknowledged all steps.
    pub(crate) fn flush(&mut self) -> anyhow::Result<()> {
        self.send_deferred()?;
        self.windows.iter_mut().try_for_each(Window::flush)
    }

    fn send_deferred(&mut self) -> anyhow::Result<()> {
        self.deferred_keys.clear();
        self.deferred_bytes = 0;
        std::mem::take(&mut self.deferred).into_iter().try_for_each(|step| self.send(step))
    }

    fn send(&mut self, step: Step) -> anyhow::Result<()> {
        // Each connection has a range of the ring, so their batches do not wait for the same partitions.
        let index = Slot::of(&step.key).start().shard(self.windows.len() as u8);
        // A small node has room for only one large value at a time, so the connections share one limit.
        let queued_bytes: usize = self.windows.iter().map(Window::queued_bytes).sum();
        if self.windows.len() > 1 && queued_bytes + window::size(&step) > window::BYTES_MAX {
            self.windows.iter_mut().try_for_each(Window::flush)?;
        }
        let window = self.windows.get_mut(usize::from(index)).expect("each range has a connection");
        window.push(self.bucket, step)
    }
}

fn is_whole_collection(step: &Step) -> bool {
    let name = step.commands.first().and_then(|words| words.first());
    step.kind == StepKind::Replacing && name.is_some_and(|name| name == "RESTORE")
}
