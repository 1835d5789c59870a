//! The state of the current run: its way to the host, its count of work and memory, and its stop.
//!
//! Library functions outlive a run, but the host is only borrowed. So they find it in a scoped thread-local.
//!
//! Invariant: after a stop, all work and all requests fail until the run ends.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use mlua::{HookTriggers, Lua, Value, VmState};
use scoped_tls_hkt::scoped_thread_local;

use crate::host::{Host, Interrupted, Stopped};
use crate::limits::{FREE_BYTES, MEMORY_BYTES_MAX, TICK_WORK};

/// The instructions between two calls of the hook.
const HOOK_STEPS: u32 = 64;
/// If a script may have a value of this size, a single instruction can take milliseconds.
const HUGE_BYTES: usize = 8 << 20;
const HOOK_STEPS_HUGE: u32 = 4;
/// A run asks for this many times the memory that it uses, because a table or a string can double in one instruction.
const GRANT_GROWTH: usize = 4;

scoped_thread_local!(static mut HOST: for<'h> &'h mut (dyn Host + 'h));

/// Why a library function gives no result.
pub(crate) enum Fault {
    /// The run is stopped; `Run::stop` has the reason.
    Stop,
    /// An error that gets the position of the caller.
    Message(String),
    /// A bad argument, counted from 1.
    Argument(usize, String),
    /// An error that is raised as it is.
    Value(Value),
    Engine(Box<mlua::Error>),
}

pub(crate) type Outcome<T> = Result<T, Fault>;

impl From<mlua::Error> for Fault {
    fn from(error: mlua::Error) -> Self {
        Self::Engine(Box::new(error))
    }
}

impl From<&str> for Fault {
    fn from(text: &str) -> Self {
        Self::Message(text.to_owned())
    }
}

#[derive(Default)]
pub(crate) struct Run {
    pub(crate) stop: Cell<Option<Stopped>>,
    /// Whether the script has called `redis.setresp(3)`.
    pub(crate) is_resp3: Cell<bool>,
    pub(crate) random: Cell<u64>,
    /// The value of the error that a library function is raising. `mlua` itself can only raise userdata.
    pub(crate) raised: RefCell<Option<Value>>,
    /// The source and line of an error that the script did not catch.
    pub(crate) error_place: RefCell<Option<String>>,
    /// The chunk name and the last line of the source.
    pub(crate) source_end: Cell<(&'static str, usize)>,
    /// The work that is left, if the run has such a limit.
    pub(crate) fuel: Cell<Option<usize>>,
    /// The buffers for the words of a command and for its reply, between two commands.
    pub(crate) words: Cell<Vec<Bytes>>,
    pub(crate) reply: Cell<Vec<u8>>,
    work: Cell<usize>,
    held_bytes: Cell<usize>,
    /// The memory that needs no grant: the state before the run, and a little more.
    free_bytes: Cell<usize>,
    granted_bytes: Cell<usize>,
    /// The memory limit of the Lua state, and whether [`Run::convert`] has lifted it.
    limit_bytes: Cell<usize>,
    is_converting: Cell<bool>,
    /// The run asks for a larger grant once it uses more.
    ask_above_bytes: Cell<usize>,
    seen_bytes: Cell<usize>,
    /// The largest step by which memory has grown: an estimate of the largest string or table.
    value_bytes_max: Cell<usize>,
}

impl Run {
    /// Makes the engine count its instructions. Coroutines inherit the hook.
    pub(crate) fn watch(self: &Rc<Self>, lua: &Lua) -> mlua::Result<()> {
        self.set_hook(lua, HOOK_STEPS)
    }

    /// Forgets the previous run. `value_bytes_max` is the longest string that the script starts with.
    pub(crate) fn begin(&self, lua: &Lua, value_bytes_max: usize) {
        self.is_resp3.set(false);
        self.raised.take();
        self.error_place.take();
        self.work.set(0);
        self.held_bytes.set(0);
        self.seen_bytes.set(lua.used_memory());
        self.value_bytes_max.set(value_bytes_max);
    }

    /// Limits a run that has just begun to the first grant of its host.
    pub(crate) fn limit(&self, lua: &Lua, host: &mut dyn Host) -> Outcome<()> {
        let granted = host.grant(0, 0).map_err(|Interrupted| self.halt(Stopped::Interrupted))?;
        let used = self.seen_bytes.get();
        self.free_bytes.set(used + FREE_BYTES);
        self.granted_bytes.set(granted);
        self.apply_grant(lua, used)
    }

    /// Makes sure that the grant covers the memory in use, and `more` bytes.
    #[inline]
    pub(crate) fn cover(&self, lua: &Lua, more: usize) -> Outcome<()> {
        self.cover_bytes(lua, lua.used_memory() + self.held_bytes.get() + more)
    }

    #[inline]
    fn cover_bytes(&self, lua: &Lua, bytes: usize) -> Outcome<()> {
        if bytes <= self.ask_above_bytes.get() { Ok(()) } else { self.grow(lua, bytes) }
    }

    #[cold]
    fn grow(&self, lua: &Lua, bytes: usize) -> Outcome<()> {
        let needed = bytes.saturating_sub(self.free_bytes.get()).min(MEMORY_BYTES_MAX);
        self.granted_bytes.set(self.ask(|host| host.grant(needed, GRANT_GROWTH * bytes))?);
        self.apply_grant(lua, bytes)
    }

    fn apply_grant(&self, lua: &Lua, used: usize) -> Outcome<()> {
        let limit = MEMORY_BYTES_MAX.min(self.free_bytes.get() + self.granted_bytes.get());
        let is_final = self.granted_bytes.get() >= MEMORY_BYTES_MAX;
        self.ask_above_bytes.set(if is_final {
            usize::MAX
        } else {
            used + limit.saturating_sub(used) / GRANT_GROWTH
        });
        self.limit_bytes.set(limit);
        lua.set_memory_limit(limit)?;
        Ok(())
    }

    /// Runs `task`, which adds at most `bytes_max` to the Lua state and runs no code of a script.
    ///
    /// Under a memory limit, `mlua` makes a protected call for each string, table and element, which costs several times as much as
    /// the value. So the limit is lifted for a task that cannot reach it.
    #[inline]
    pub(crate) fn convert<T>(
        &self,
        lua: &Lua,
        bytes_max: usize,
        task: impl FnOnce() -> Outcome<T>,
    ) -> Outcome<T> {
        if self.is_converting.get() || lua.used_memory().saturating_add(bytes_max) > self.limit_bytes.get() {
            return task();
        }
        lua.set_memory_limit(0)?;
        self.is_converting.set(true);
        let result = task();
        self.is_converting.set(false);
        // The task may have raised the grant.
        lua.set_memory_limit(self.limit_bytes.get())?;
        result
    }

    /// Whether the hook has become so frequent that the state should not serve another run.
    pub(crate) fn has_huge_values(&self) -> bool {
        self.value_bytes_max.get() >= HUGE_BYTES
    }

    pub(crate) fn halt(&self, reason: Stopped) -> Fault {
        self.stop.set(self.stop.get().or(Some(reason)));
        Fault::Stop
    }

    /// Counts work, and ticks when enough is done.
    #[inline]
    pub(crate) fn work(&self, units: usize) -> Outcome<()> {
        self.work.set(self.work.get().saturating_add(units));
        if self.work.get() < TICK_WORK && self.stop.get().is_none() { Ok(()) } else { self.tick() }
    }

    /// Counts instructions. Any of them may copy or compare the largest value, and the hook cannot see which did.
    pub(crate) fn step(self: &Rc<Self>, lua: &Lua) -> Outcome<()> {
        let used = lua.used_memory();
        self.cover_bytes(lua, used + self.held_bytes.get())?;
        let growth = used.saturating_sub(self.seen_bytes.replace(used));
        let largest = self.value_bytes_max.get().max(growth);
        self.value_bytes_max.set(largest);
        if self.has_huge_values() {
            // Each coroutine has its own interval, so this is repeated.
            self.set_hook(lua, HOOK_STEPS_HUGE)?;
        }
        // Without a host that measures time, the count must be nearer to the worst case.
        let bytes_per_unit = if self.fuel.get().is_some() { 8 } else { 256 };
        self.work(HOOK_STEPS as usize + largest / bytes_per_unit + used / TICK_WORK)
    }

    /// Counts memory outside the Lua state. The caller releases it also after a failure.
    pub(crate) fn hold(&self, lua: &Lua, bytes: usize) -> Outcome<()> {
        self.held_bytes.set(self.held_bytes.get().saturating_add(bytes));
        let used = self.held_bytes.get().saturating_add(lua.used_memory());
        if used > MEMORY_BYTES_MAX {
            return Err(self.halt(Stopped::Memory));
        }
        // Most of these bytes are about to be copied into the Lua state.
        self.cover_bytes(lua, used + self.held_bytes.get())
    }

    pub(crate) fn release(&self, bytes: usize) {
        self.held_bytes.set(self.held_bytes.get().saturating_sub(bytes));
    }

    /// Lends the host to the library functions while `task` runs.
    pub(crate) fn with_host<T>(host: &mut dyn Host, task: impl FnOnce() -> T) -> T {
        HOST.set(host, task)
    }

    /// Calls the host, unless the run is stopped.
    pub(crate) fn ask<T>(&self, request: impl FnOnce(&mut dyn Host) -> Result<T, Interrupted>) -> Outcome<T> {
        if self.stop.get().is_some() || !HOST.is_set() {
            return Err(Fault::Stop);
        }
        HOST.with(|host| request(host)).map_err(|Interrupted| self.halt(Stopped::Interrupted))
    }

    #[cold]
    fn tick(&self) -> Outcome<()> {
        let work = self.work.take();
        if let Some(fuel) = self.fuel.get() {
            self.fuel.set(Some(fuel.checked_sub(work).ok_or_else(|| self.halt(Stopped::Interrupted))?));
        }
        self.ask(|host| host.tick())
    }

    fn set_hook(self: &Rc<Self>, lua: &Lua, steps: u32) -> mlua::Result<()> {
        let run = Rc::clone(self);
        lua.set_global_hook(HookTriggers::new().every_nth_instruction(steps), move |lua, _| {
            // Lua runs the handler of `xpcall` without the hook if the hook has raised the error. So each error
            // here must be a stop, for which no handler of the script runs.
            run.step(lua).map(|()| VmState::Continue).map_err(|_| {
                run.halt(Stopped::Memory);
                mlua::Error::StackError
            })
        })
    }
}
