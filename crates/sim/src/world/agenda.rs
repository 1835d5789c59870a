//! The agenda of a run: events that are still to come, by their time.

use std::collections::BTreeMap;

use slipring_model::AuthorityId;

use crate::plan::{Crash, Fault, Harm, Part};

/// One event.
#[derive(Clone, Copy)]
pub(crate) enum Event {
    /// A fault begins.
    Begin(Fault),
    /// The effect of a fault ends.
    End(Fault),
    /// A host's process starts, if the host may be a member.
    Start { host: usize },
    /// A host's process starts although the members must keep it out.
    Return { host: usize },
    /// A paused process continues, unless another one has replaced it.
    Resume { host: usize, life: u64 },
    /// A disk with little room gets full.
    FillUp { host: usize },
    /// A flapping way is cut or healed.
    Flip(Flapping),
    /// A node dies soon if it has a part in moving data; if none has, the search goes on.
    Aim(Aim),
    /// A node dies that had a part in moving data a moment ago.
    KillMover { host: usize, aim: Aim },
    /// A fault strikes the leader of a shard; if there is none, the search goes on.
    Harm { shard: u8, harm: Harm, for_ms: u64 },
    /// The operator looks at a replacement of the authority.
    Rotate(Rotation),
}

/// A replacement of the authority that the operator wants.
#[derive(Clone, Copy)]
pub(crate) struct Rotation {
    /// The authority to replace. `None` until a node has shown it.
    pub(crate) former: Option<AuthorityId>,
    /// When the operator gives the order again, if the replacement has not begun.
    pub(crate) order_at_ms: u64,
    pub(crate) crash: Option<Crash>,
}

/// A way that is cut and healed in turn.
#[derive(Clone, Copy)]
pub(crate) struct Flapping {
    pub(crate) from: usize,
    pub(crate) to: usize,
    /// Whether the way is open until the next flip.
    pub(crate) is_open: bool,
    pub(crate) every_ms: u64,
    pub(crate) until_ms: u64,
}

/// A fault that waits for a node with a part in moving data.
#[derive(Clone, Copy)]
pub(crate) struct Aim {
    pub(crate) part: Part,
    pub(crate) after_ms: u64,
    pub(crate) down_ms: u64,
}

/// Events by their time. Those of one millisecond happen in the order in which they were added.
#[derive(Default)]
pub(crate) struct Agenda {
    events: BTreeMap<(u64, u64), Event>,
    added: u64,
}

impl Agenda {
    pub(crate) fn add(&mut self, at_ms: u64, event: Event) {
        self.added += 1;
        self.events.insert((at_ms, self.added), event);
    }

    /// How many events were added so far.
    pub(crate) fn added(&self) -> u64 {
        self.added
    }

    /// Removes the next event if its time has come.
    pub(crate) fn take_due(&mut self, now_ms: u64) -> Option<Event> {
        let first = self.events.first_entry().filter(|event| event.key().0 <= now_ms)?;
        Some(first.remove())
    }

    pub(crate) fn clear(&mut self) {
        self.events.clear();
    }
}
