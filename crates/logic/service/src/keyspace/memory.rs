//! Counts the memory of a transaction in the budget of its node: its keys, its changes, and the command or script that runs.
//!
//! Invariant: a transaction without room fails before any of its changes is stored.

use std::cell::Cell;

use slipring_model::{Error, limits};

use super::{HELD_BYTES_MAX, Keyspace, STEPS_PER_CHECK, State};

/// The reservation grows in steps of this size. The first step needs none.
const STEP_BYTES: usize = 64 * 1024;
/// A change exists here, as a record, and in the batch for the store.
const COPIES_OF_CHANGE: usize = 3;
/// A script begins with the available memory divided by this. On a large machine, that is all that a script may use.
const FIRST_GRANT_SHARE: usize = 32;
/// A script that runs again asks for this many times its last grant.
const RESTART_GROWTH: usize = 8;
/// The least grant of such a script.
const RESTART_BYTES_MIN: usize = 1024 * 1024;

/// The memory of a transaction besides its keys and changes, in bytes.
#[derive(Default)]
pub(super) struct Usage {
    reserved: Cell<usize>,
    command: Cell<usize>,
    script: Cell<usize>,
    /// A grant that was too small for a script in an earlier run.
    outgrown: Cell<Option<usize>>,
    must_restart: Cell<bool>,
}

impl Keyspace<'_> {
    /// Forgets the memory of the last command.
    pub fn begin_command(&self) {
        self.memory.command.set(0);
    }

    /// Counts bytes that the current command is about to allocate.
    #[inline]
    pub fn hold_for_command(&self, bytes: usize) -> Result<(), Error> {
        self.memory.command.set(self.memory.command.get() + bytes);
        self.cover(&self.state.borrow())
    }

    /// Reserves the memory for changes of the given size, before a command builds them. They count only once when they arrive.
    pub fn prepare_changes(&self, bytes: usize) -> Result<(), Error> {
        self.cover_with(&self.state.borrow(), COPIES_OF_CHANGE * bytes.min(limits::TRANSACTION_BYTES_MAX))
    }

    /// The number of keys in memory.
    #[inline]
    pub fn loaded_keys(&self) -> usize {
        self.state.borrow().keys.all.len()
    }

    /// If memory is short, unloads the string that a read has just loaded. Before the read, `loaded_before` keys were in memory.
    ///
    /// So `EXISTS` can look at more bytes than the node has. Earlier keys stay, because they may differ from the stored ones.
    #[inline]
    pub fn unload_string(&self, loaded_before: usize) {
        let state = &mut *self.state.borrow_mut();
        if state.held_bytes > STEP_BYTES {
            self.unload_if_short(state, loaded_before);
        }
    }

    fn unload_if_short(&self, state: &mut State, loaded_before: usize) {
        let is_short = state.held_bytes > self.source.available_bytes().min(HELD_BYTES_MAX / 8);
        if is_short
            && let Some([(_, entry)]) = state.keys.all.get(loaded_before..)
            && let Some(header) = entry.header.as_ref().filter(|header| header.kind.is_string())
            && !entry.is_changed
        {
            state.held_bytes -=
                header.value.len() + entry.string.as_ref().map_or(0, |string| string.held_bytes());
            state.keys.pop();
        }
    }

    /// Counts bytes until the transaction ends.
    pub fn hold(&self, bytes: usize) -> Result<(), Error> {
        let state = &mut *self.state.borrow_mut();
        state.held_bytes += bytes;
        self.cover(state)
    }

    /// Returns the bytes that the current script may use: at least `needed`, and `wanted` if the node can spare them.
    pub fn grant_script(
        &self,
        mut needed: usize,
        mut wanted: usize,
        bytes_max: usize,
    ) -> Result<usize, Error> {
        if let Some(outgrown) = self.memory.outgrown.get() {
            needed = needed.max(outgrown + outgrown / 2).max(RESTART_BYTES_MIN);
            wanted = wanted.max(outgrown * RESTART_GROWTH);
        }
        let granted = self.memory.script.get();
        let available = self.source.available_bytes();
        let needed = needed.max(granted).min(bytes_max);
        // The other half stays for the commands of the script, and for other requests.
        let wanted = wanted.max(available / FIRST_GRANT_SHARE).min(granted + available / 2);
        let grant = |bytes| {
            self.memory.script.set(bytes);
            self.cover(&self.state.borrow()).map(|()| bytes)
        };
        grant(wanted.clamp(needed, bytes_max)).or_else(|_| grant(needed))
    }

    /// Notes that one allocation of a script has exceeded its grant. Lua cannot continue after that, so the transaction must run again.
    pub fn outgrow_grant(&self) {
        self.memory.outgrown.set(Some(self.memory.script.get()));
        self.memory.must_restart.set(true);
    }

    /// After a failure: if a larger grant may help, drops all changes and returns `true`.
    pub fn restart(&self) -> bool {
        let must_restart = self.memory.must_restart.take();
        if must_restart {
            self.state.take();
            self.table().roll_back();
            self.saved_page_bytes.set(0);
            self.steps.set(0);
            self.next_check.set(STEPS_PER_CHECK);
            self.random.set(self.context.random);
            self.begin_command();
        }
        must_restart
    }

    /// Gives back the memory of the commands and scripts that have ended.
    pub fn end_request(&self) -> Result<(), Error> {
        self.memory.command.set(0);
        self.memory.script.set(0);
        if self.memory.reserved.get() == 0 {
            return Ok(());
        }
        self.reserve(self.used_bytes(&self.state.borrow()))
    }

    #[inline]
    pub(super) fn cover(&self, state: &State) -> Result<(), Error> {
        self.cover_with(state, 0)
    }

    /// Grows the reservation to the memory in use, and `more` bytes.
    #[inline]
    pub(super) fn cover_with(&self, state: &State, more: usize) -> Result<(), Error> {
        let bytes = self.used_bytes(state) + more;
        if bytes <= self.memory.reserved.get() + STEP_BYTES { Ok(()) } else { self.reserve(bytes) }
    }

    fn reserve(&self, bytes: usize) -> Result<(), Error> {
        self.source.reserve(bytes)?;
        self.memory.reserved.set(bytes);
        Ok(())
    }

    #[inline]
    fn used_bytes(&self, state: &State) -> usize {
        let changed_bytes = state.changed_bytes + self.saved_page_bytes.get();
        let keys = state.held_bytes + COPIES_OF_CHANGE * changed_bytes;
        keys + self.memory.command.get() + self.memory.script.get()
    }
}
