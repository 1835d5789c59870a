//! The reply to `TIME` in a script.
//!
//! As in Redis, the time stands still during a script, and rises from one script to the next. Programs use it as a unique name.

use parking_lot::Mutex;
use slipring_service::Context;

/// The time of one script.
#[derive(Default)]
pub(crate) struct ScriptTime(Mutex<Option<Reading>>);

struct Reading {
    /// The time and the random number of the transaction.
    run: (u64, u64),
    now_us: u64,
}

/// A clone is another call of the script.
impl Clone for ScriptTime {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl ScriptTime {
    /// The time in Unix microseconds. `draw` makes it from the millisecond of the transaction.
    ///
    /// A transaction across shards runs its script again until it has all keys. So all those runs get one time, which may name a key.
    pub(super) fn now_us(&self, context: Context, draw: impl FnOnce(u64) -> u64) -> u64 {
        let run = (context.now_ms, context.random);
        let mut reading = self.0.lock();
        reading.take_if(|reading| reading.run != run);
        reading.get_or_insert_with(|| Reading { run, now_us: draw(context.now_ms) }).now_us
    }
}
