//! The tasks of one node: background workers that stop the node when they panic, blocking work, and limits for log lines.

mod block_in_place;
mod boxed;
mod brief_wait;
mod coarse_sleep;
mod company;
mod incidents;
mod join;
mod let_others_run;
mod lock;
mod log_limit;
mod opaque;
mod tasks;

pub use block_in_place::{
    BLOCKED_MAX, DiskSeries, LARGE_BYTES, access_disk, block_in_place, is_crowded, limit_blocked,
    may_wait_in_place, run_for, wait_in_place,
};
pub use boxed::Boxed;
pub use brief_wait::{WaitTimes, note_spare_worker};
pub use coarse_sleep::{COARSE_TICK, coarse_sleep};
pub use company::Company;
pub use incidents::{IncidentCounts, Registry};
pub use join::{join_all, try_join_all};
pub use let_others_run::let_others_run;
pub use lock::{lock, lock_shared, lock_unless_crowded};
pub use log_limit::LogLimit;
pub use opaque::{Opaque, WeakOpaque};
pub use tasks::{Tasks, spawn};
